"""What `swarm node drain` says about tasks that no other node can take."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from cli.connection.transport import filters
from cli.errors import CommandError, DaemonError
from cli.program import Console
from proto.services.choices import VOLUME_STAY


def running_on(console: Console, node_id: str) -> list[Any]:
    """Return the running tasks of replicated services on a node."""
    wanted = filters({"node": [node_id], "desired-state": ["running"]})
    tasks = console.engine.get("/tasks", {"filters": wanted})
    return [task for task in tasks if task.get("Slot") and task["Status"]["State"] == "running"]


def warn_of_stranded(
    console: Console, node_id: str, tasks: Sequence[Any], *, refuses_stops: bool = False
) -> None:
    """Warn of those of `tasks` that would have no node once this node is drained.

    Raises:
        CommandError: with `refuses_stops`, one of them has volumes, and so would be stopped.
    """
    if not tasks:
        return
    try:
        forecast = console.engine.get("/doctor/v1/simulation", {"drain": node_id})
    except DaemonError as error:
        console.warn(f"cannot check whether other nodes can take the tasks: {error.message}")
        return
    names = _service_names(console, tasks) if forecast["Waiting"] else {}
    for waiting in forecast["Waiting"]:
        if waiting["Service"] in names.values():
            count = "1 task" if waiting["Tasks"] == 1 else f"{waiting['Tasks']} tasks"
            console.warn(f"service {waiting['Service']}: {count} cannot move: {waiting['Reason']}")
    bound = {names.get(task["ServiceID"]) for task in tasks if _has_local_volume(task)}
    stopped = sorted({row["Service"] for row in forecast["Waiting"]} & bound)
    if stopped and refuses_stops:
        raise CommandError(
            f"the node was not drained, since that would stop {', '.join(stopped)}: add "
            "--migrate-volumes to move the data first, or --force to let the tasks wait for it"
        )


def _has_local_volume(task: Any) -> bool:
    return any(
        mount.get("Type") == "volume"
        and mount.get("Source")
        and VOLUME_STAY.of(options.get("Labels") or {}) == "true"
        and not (options.get("DriverConfig") or {}).get("Options")
        for mount in task["Spec"]["ContainerSpec"].get("Mounts") or ()
        for options in [mount.get("VolumeOptions") or {}]
    )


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
