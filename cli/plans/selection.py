"""Chooses the task that a user means by a service or by one of its slots. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from cli.errors import CommandError


def split_place(reference: str) -> tuple[str, str]:
    """Split `SERVICE.SLOT` into the service and the slot; the slot is "" without one.

    In place of a slot, the tasks of a global service have their node's ID or name.
    """
    service, _, place = reference.rpartition(".")
    return (service, place) if service else (reference, "")


def running_task(
    reference: str, tasks: Sequence[Any], place: str = "", nodes: Mapping[str, str] | None = None
) -> Any:
    """Return the running task of a service that has the lowest slot, and of its slot the newest.

    If there is none, a container whose health is still checked will do: whoever wants to know why
    it is not healthy has to look into it.

    Args:
        reference: what the user typed, for the message.
        tasks: the service's tasks, as the Engine API describes them.
        place: the slot, or the ID or name of the node; "" for any.
        nodes: the names of the nodes by ID.

    Raises:
        CommandError: no such task is running; the message has the reason.
    """
    names = nodes or {}
    there = [
        task
        for task in tasks
        if place in {"", str(task.get("Slot", 0) or "")}
        or (not task.get("Slot") and place in {task["NodeID"], names.get(task["NodeID"])})
    ]
    newest = sorted(there, key=lambda task: str(task["CreatedAt"]), reverse=True)
    running = [task for task in newest if _is_running(task)] or [
        task for task in newest if _is_checked(task)
    ]
    if running:
        # A task that was given up stays "running" while its node is down.
        wanted = [task for task in running if task.get("DesiredState") == "running"]
        return min(wanted or running, key=lambda task: int(task.get("Slot", 0)))
    if not newest:
        raise CommandError(f"{reference} has no tasks")
    status = newest[0]["Status"]
    reason = status.get("Err") or status.get("Message") or "reason unknown"
    raise CommandError(
        f"{reference} has no running task: the newest one is {status['State']} ({reason})"
    )


def _is_running(task: Any) -> bool:
    return bool(task["Status"]["State"] == "running" and container_id(task))


def _is_checked(task: Any) -> bool:
    """Tell whether the process of a task runs, and its health check has not succeeded yet."""
    container = task["Status"].get("ContainerStatus") or {}
    return bool(task["Status"]["State"] == "starting" and container.get("PID"))


def container_id(task: Any) -> str:
    """Return the ID of a task's container; "" if it has none."""
    return str((task["Status"].get("ContainerStatus") or {}).get("ContainerID", ""))
