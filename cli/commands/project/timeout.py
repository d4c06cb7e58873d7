"""Compose's `--timeout` for stopping. A task always gets its service's `stop_grace_period`."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from cli.errors import CommandError
from cli.parsing.flags import Flag, Flags, signed
from cli.program import Console

TIMEOUT = Flag(
    "timeout", "int", "Seconds that tasks need to stop; at most stop_grace_period", "t", signed
)


def check_timeout(console: Console, flags: Flags, services: Iterable[Any]) -> None:
    """Refuse to stop tasks that would be killed sooner than the user has asked.

    Raises:
        CommandError: a service's grace period is shorter; a negative timeout means no limit.
    """
    if (seconds := flags.get(TIMEOUT.name)) is None:
        return
    for service in services:
        spec = console.engine.get(f"/services/{service['ID']}", {"insertDefaults": "true"})["Spec"]
        grace = spec["TaskTemplate"]["ContainerSpec"]["StopGracePeriod"] / 1e9
        if not 0 <= seconds <= grace:
            raise CommandError(
                f"nothing was stopped: the tasks of service {spec['Name']} are killed after "
                f"{grace:g} s; raise its stop_grace_period, or leave out --timeout"
            )
