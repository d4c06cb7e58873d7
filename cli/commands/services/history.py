"""The command `swarm service history`."""

from __future__ import annotations

from cli.commands import common
from cli.commands.services.service import fetch
from cli.parsing.flags import Flags
from cli.program import Console, Spec


def _history(console: Console, flags: Flags, arguments: list[str]) -> None:
    from cli.formats.history import VIEW, history_rows  # noqa: PLC0415 -- only here

    service = fetch(console, arguments[0])
    versions = console.engine.get(f"/services/{service['ID']}/history")
    common.show(console, flags, VIEW, history_rows(versions, console.now))


HISTORY = Spec(
    _history,
    (common.FORMAT, common.QUIET_IDS._replace(help="Only display version numbers")),
    "[OPTIONS] SERVICE",
    least=1,
    most=1,
)
