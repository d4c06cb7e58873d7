"""What `swarm node drain` says about tasks that no other node can take."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from cli.connection.transport import filters
from cli.errors import CommandError, DaemonError
from cli.program import Console


def running_on(console: Console, node_id: str) -> list[Any]:
    """Return the running tasks of replicated services on a node."""
    wanted = filters({"node": [node_id], "desired-state": ["running"]})
    tasks = console.engine.get("/tasks", {"filters": wanted})
    return [task for task in tasks if task.get("Slot") and task["Status"]["State"] == "running"]


def warn_of_stranded(console: Console, node_id: str, tasks: Sequence[Any]) -> None:
    """Warn of those of `tasks` that would have no node once this node is drained."""
    if not tasks:
        return
    try:
        forecast = console.engine.get("/doctor/v1/simulation", {"drain": node_id})
    except DaemonError as error:
        console.warn(f"cannot check whether other nodes can take the tasks: {error.message}")
        return
    names = _service_names(console, tasks).values() if forecast["Waiting"] else ()
    for waiting in forecast["Waiting"]:
        if waiting["Service"] in names:
            count = "1 task" if waiting["Tasks"] == 1 else f"{waiting['Tasks']} tasks"
            console.warn(f"service {waiting['Service']}: {count} cannot move: {waiting['Reason']}")


def refuse_stranded(console: Console, stopped: Sequence[Any]) -> None:
    """Raise `CommandError` if the successor of a stopped task has no node."""
    if not stopped:
        return
    slots = {(task["ServiceID"], task["Slot"]) for task in stopped}
    wanted = filters({"desired-state": ["running", "ready"]})
    waiting = [
        task
        for task in console.engine.get("/tasks", {"filters": wanted})
        if (task["ServiceID"], task.get("Slot")) in slots
        and task["Status"]["State"] in {"new", "pending"}
        and task["Status"].get("Err")
    ]
    if not waiting:
        return
    names = _service_names(console, waiting)
    lines = sorted(
        f"{names.get(task['ServiceID'], task['ServiceID'])}.{task['Slot']}: {task['Status']['Err']}"
        for task in waiting
    )
    raise CommandError(
        "\n".join(
            (
                "these tasks were stopped, and their replacements cannot start:",
                *lines,
                "To run them again: swarm node update --availability active NODE",
            )
        )
    )


def _service_names(console: Console, tasks: Sequence[Any]) -> dict[str, str]:
    ids = {task["ServiceID"] for task in tasks}
    services = console.engine.get("/services")
    return {row["ID"]: row["Spec"]["Name"] for row in services if row["ID"] in ids}
