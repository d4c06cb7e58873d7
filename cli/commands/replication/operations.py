"""Asks for operations on volumes, which go on in the cluster whatever becomes of the command."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from cli.commands.backups.progress import JobFollower
from cli.errors import CommandError, DaemonError
from cli.program import Console
from proto.replication.wire import OPERATIONS_PATH, VOLUMES_PATH


def check_support(console: Console) -> None:
    """Refuse a daemon that has no replicated volumes."""
    try:
        console.engine.get(OPERATIONS_PATH, {"id": "none"})
    except DaemonError as error:
        if error.is_not_found:
            raise CommandError(
                "this daemon cannot replicate or move volumes: upgrade swarmd"
            ) from None
        raise


def send_change(console: Console, verb: str, body: Mapping[str, object]) -> Any:
    """Send a request about a volume, and return the answer."""
    try:
        return console.engine.post(f"{VOLUMES_PATH}/{verb}", body)
    except DaemonError as error:
        if error.is_not_found:
            check_support(console)
        raise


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
