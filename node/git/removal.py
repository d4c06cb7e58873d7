"""Removes a preview: the objects that have its label, and that its account can see."""

from __future__ import annotations

import time
from http import HTTPStatus

from cli.commands.common import POLL_SECONDS
from cli.commands.stacks.objects import remove_one, stack_filter
from cli.connection.transport import quoted
from cli.errors import CommandError, DaemonError
from cli.program import Console
from proto.objects.replication import REPLICATED_DRIVER

STOP_SECONDS_MAX = 120.0
"""How long a volume may stay in use by the preview's containers."""


def remove_stack(console: Console, stack: str) -> None:
    """Remove the services, secrets, configs, networks and volumes of a stack.

    Raises:
        SwarmError: some remain; another attempt goes on from there.
    """
    query = stack_filter(stack)
    for noun in ("service", "secret", "config", "network"):
        for found in console.engine.get(f"/{noun}s", query):
            identifier = found.get("ID") or found["Id"]
            remove_one(console, noun, identifier, identifier)
    deadline = console.monotonic + STOP_SECONDS_MAX
    # A task that is starting may still create a volume.
    while console.engine.get("/tasks", query) and console.monotonic < deadline:
        time.sleep(POLL_SECONDS)
    for volume in console.engine.get("/volumes", query)["Volumes"]:
        if volume["Driver"] == REPLICATED_DRIVER:  # The cluster then removes its copies.
            _remove_volume(console, volume["Name"], "")
    volumes = console.engine.get("/volumes", query | {"node": "*"})["Volumes"]
    unreachable = console.engine.unreachable_nodes
    for volume in volumes:
        while not _remove_volume(console, volume["Name"], volume["NodeID"]):
            if console.monotonic > deadline:
                raise CommandError(f"volume {volume['Name']} is still in use")
            time.sleep(POLL_SECONDS)
    if unreachable:
        raise CommandError(f"these nodes may still have volumes of it: {unreachable}")


def _remove_volume(console: Console, name: str, node_id: str) -> bool:
    try:
        query = {"node": node_id or None, "purge": "true"}
        console.engine.delete(f"/volumes/{quoted(name)}", query)
    except DaemonError as error:
        if error.status == HTTPStatus.CONFLICT:
            return False
        if not error.is_not_found:
            raise
    return True
