"""The command `swarm service runs`."""

from __future__ import annotations

from cli.commands import common
from cli.commands.services.service import fetch
from cli.parsing.flags import Flags
from cli.program import Console, Spec


def _runs(console: Console, flags: Flags, arguments: list[str]) -> None:
    from cli.formats.runs import VIEW, run_rows  # noqa: PLC0415 -- only here

    service = fetch(console, arguments[0])
    common.show(console, flags, VIEW, run_rows(service, now=console.now))


RUNS = Spec(_runs, (common.FORMAT,), "[OPTIONS] SERVICE", least=1, most=1)
