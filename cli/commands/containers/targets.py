"""Finds the container that a user means by a service, a slot of it, a task or a container."""

from __future__ import annotations

import contextlib
from typing import Any

from cli.commands import common
from cli.connection.transport import filters, quoted
from cli.errors import CommandError, DaemonError
from cli.plans.selection import container_id, running_task, split_place
from cli.program import Console

_TASK_LABEL = "com.docker.swarm.task.id"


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
        return _choose(console, reference, service)
    name, place = split_place(reference)
    if place and (service := _get(console, f"/services/{quoted(name)}")):
        return _choose(console, reference, service, place)
    return running_task(reference, [console.engine.get(f"/tasks/{quoted(reference)}")])


def _choose(console: Console, reference: str, service: Any, place: str = "") -> Any:
    """Choose a task of a service; during an update, one of its new version if that has started."""
    chosen = {"service": [service["ID"]]}
    nodes = common.node_names(console) if place and not place.isdigit() else {}
    if (service.get("UpdateStatus") or {}).get("State") in {"updating", "rollback_started"}:
        present = console.engine.get("/tasks", {"filters": filters(chosen | common.UP_TO_DATE)})
        with contextlib.suppress(CommandError):  # None has, so the old version is all there is.
            return running_task(reference, present, place, nodes)
    tasks = console.engine.get("/tasks", {"filters": filters(chosen)})
    return running_task(reference, tasks, place, nodes)


def _get(console: Console, path: str) -> Any:
    """Return an object of the API; None if it does not exist."""
    try:
        return console.engine.get(path)
    except DaemonError as error:
        if error.is_not_found:
            return None
        raise
