"""Asks for operations on volumes, which go on in the cluster whatever becomes of the command."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from cli.commands.backupjobs import JobFollower
from cli.errors import CommandError
from cli.program import Console
from proto.volumes.replication.wire import OPERATIONS_PATH, VOLUMES_PATH


def send_change(console: Console, verb: str, body: Mapping[str, object]) -> Any:
    """Send a request about a volume, and return the answer."""
    return console.engine.post(f"{VOLUMES_PATH}/{verb}", body)


def follow_operation(console: Console, operation: Any) -> None:
    """Print the steps of an operation until its end.

    Raises:
        CommandError: it has failed.
    """
    follower, shown = JobFollower(console), ""
    while True:
        line = f"{', '.join(operation['Volumes'])}: {operation['Message']}"
        if operation["State"] == "failed":
            raise CommandError(line)
        if line != shown:
            console.line(shown := line)
            console.flush()
        if operation["State"] == "done":
            return
        follower.wait()
        found = follower.fetch(f"{OPERATIONS_PATH}?id={operation['ID']}")
        if not found:
            raise CommandError("the result is not known any more: see swarm volume ls")
        operation = found[0]
