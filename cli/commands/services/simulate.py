"""The command `swarm simulate`."""

from __future__ import annotations

from cli.commands import common
from cli.connection.transport import quoted
from cli.errors import CommandError
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec

_WHAT = ("kill", "drain", "scale", "image")


def _simulate(console: Console, flags: Flags, _arguments: list[str]) -> None:
    from cli.formats.simulation import VIEW, arrival_rows, summary  # noqa: PLC0415 -- only here

    pairs = [f"{name}={quoted(value)}" for name in _WHAT for value in flags.many(name)]
    if not pairs:
        raise CommandError("specify what to simulate: --kill, --drain, --scale or --image")
    forecast = console.engine.get(f"/doctor/v1/simulation?{'&'.join(pairs)}")
    if forecast["Tasks"] or flags.text("format"):
        common.show(console, flags, VIEW, arrival_rows(forecast["Tasks"]))
    if not flags.text("format"):
        console.line(summary(forecast))


SIMULATE = Spec(
    _simulate,
    (
        Flag("drain", "list", "Drain a node", many=True),
        common.FORMAT,
        Flag("image", "list", "Update a service to an image (SERVICE=IMAGE)", many=True),
        Flag("kill", "list", "Simulate the failure of a node", many=True),
        Flag("scale", "list", "Scale a service (SERVICE=REPLICAS)", many=True),
    ),
    "[OPTIONS]",
)
