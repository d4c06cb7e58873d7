"""Finds the container that a user means by a service, a slot of it, a task or a container."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from typing import Any

from cli.commands import common
from cli.connection.transport import Answer, filters, quoted
from cli.errors import CommandError, DaemonError
from cli.plans.selection import container_id, running_task, split_place
from cli.program import Console

_TASK_LABEL = "com.docker.swarm.task.id"
_UPDATING = frozenset({"updating", "rollback_started"})


def container_of(console: Console, reference: str) -> str:
    """Return the ID of the container that a user means.

    Raises:
        CommandError: there is none, or it does not run.
    """
    try:
        return container_id(_task(console, reference))
    except DaemonError as error:
        # A node that is no manager knows its own containers, and nothing of services.
        found = _get(console, f"/containers/{quoted(reference)}/json")
        if found is not None:
            if "node" not in console.engine.common_query and _TASK_LABEL not in (
                found["Config"]["Labels"] or ()
            ):
                console.require_own_node(f"container {reference}")
            return str(found["Id"])
        if error.is_not_found:
            raise CommandError(f"no such service, task or container: {reference}") from error
        raise


def _task(console: Console, reference: str) -> Any:
    """Return the task that a user means; it has a container."""
    if service := _get(console, f"/services/{quoted(reference)}"):
        return ask_for_task(console, reference, service)()
    name, place = split_place(reference)
    if place and (service := _get(console, f"/services/{quoted(name)}")):
        return ask_for_task(console, reference, service, place)()
    return running_task(reference, [console.engine.get(f"/tasks/{quoted(reference)}")])


def ask_for_task(
    console: Console, reference: str, service: Any, place: str = ""
) -> Callable[[], Any]:
    """Return what chooses a task of a service: in an update, a new one if that has started."""
    chosen = {"service": [service["ID"]]}
    is_updating = (service.get("UpdateStatus") or {}).get("State") in _UPDATING
    query = {"filters": filters(chosen | common.UP_TO_DATE)}
    present: Answer = console.engine.ask("/tasks", query) if is_updating else list
    tasks = console.engine.ask("/tasks", {"filters": filters(chosen)})

    def choose() -> Any:
        nodes = common.node_names(console) if place and not place.isdigit() else {}
        if new := present():
            with contextlib.suppress(CommandError):  # None has, so the old version is all there is.
                return running_task(reference, new, place, nodes)
        return running_task(reference, tasks(), place, nodes)

    return choose


def _get(console: Console, path: str) -> Any:
    """Return an object of the API; None if it does not exist."""
    try:
        return console.engine.get(path)
    except DaemonError as error:
        if error.is_not_found:
            return None
        raise
