"""Turns what nodes say to another task into the text of `explain`. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from cli.formats.task import since, task_name
from cli.output.views import Listing, Row
from gotext.units import binary_size

_NANO = 1_000_000_000
_WAITING = frozenset({"new", "pending", "assigned", "accepted", "preparing", "ready", "starting"})
_WANTED = frozenset({"ready", "running", "complete"})
_FAILED = frozenset({"failed", "rejected"})

_HEADERS = {
    "ID": "ID",
    "Name": "NAME",
    "Turn": "CHOICE",
    "ServiceTasks": "ITS TASKS",
    "Tasks": "ALL TASKS",
    "FreeCPUs": "CPUS LEFT",
    "FreeMemory": "MEMORY LEFT",
    "Obstacle": "WHY NOT",
}
SERVICE_VIEW = Listing(
    headers={**_HEADERS, "Name": "NODE"},
    columns=("Name", "Turn", "ServiceTasks", "Tasks", "FreeCPUs", "FreeMemory", "Obstacle"),
)
NODE_VIEW = Listing(
    headers={**_HEADERS, "Name": "SERVICE", "Turn": "NEXT TASK"},
    columns=("Name", "ServiceTasks", "Turn", "Obstacle"),
)


def last_failed(tasks: Iterable[Mapping[str, Any]]) -> Mapping[str, Any] | None:
    """Return the task that has failed last; None if none has."""
    failed = [task for task in tasks if task["Status"]["State"] in _FAILED]
    return max(failed, key=lambda one: str(one["Status"].get("Timestamp", "")), default=None)


def summary(
    service: Mapping[str, Any],
    tasks: Sequence[Mapping[str, Any]],
    answers: Sequence[Mapping[str, Any]],
    *,
    output: Iterable[str] = (),
    scaling: str = "",
    now: float,
) -> str:
    """Say which tasks do not run and why, what an update waits for, and where a task would go.

    Args:
        service: the service.
        tasks: its tasks, also former ones.
        answers: what each node says to another task.
        output: the last lines of the task that has failed last.
        scaling: why it has as many tasks as it has, if it is scaled by itself.
        now: seconds since the epoch.
    """
    name = service["Spec"]["Name"]
    wanted = [task for task in tasks if task["DesiredState"] in _WANTED]
    wanted = [task for task in wanted if task["Status"]["State"] != "complete"]
    waiting = [task for task in wanted if task["Status"]["State"] in _WAITING]
    running = sum(task["Status"]["State"] == "running" for task in wanted)
    # A slot has no wanted task while it waits to try again, or when it has given up.
    replicas = ((service["Spec"].get("Mode") or {}).get("Replicated") or {}).get("Replicas", 0)
    lines = [f"{name}: {running} of {max(len(wanted), replicas)} tasks running"]
    names = {service["ID"]: name}
    for task in sorted(waiting, key=lambda one: one.get("Slot", 0)):
        status = task["Status"]
        reason = status.get("Err") or status.get("Message", "")
        state = f"{status['State']} for {since(status, now)}"
        lines.append(f"  {task_name(task, names)} is {state}: {reason}")
    failed = last_failed(tasks)
    if failed is not None:
        status = failed["Status"]
        lines.append(
            f"  {task_name(failed, names)} {status['State']} {since(status, now)} ago: "
            f"{status.get('Err', '')}"
        )
        lines += [f"    | {line}" for line in output]
    update = service.get("UpdateStatus") or {}
    if update.get("State", "completed") not in {"completed", "rollback_completed"}:
        lines.append(f"  update {update['State'].replace('_', ' ')}: {update.get('Message', '')}")
    if scaling:
        lines.append(f"  autoscaling: {scaling}")
    first = next((one["Name"] for one in answers if one["Turn"] == 1), "")
    # A task that waits for its data, or for anything else, would not go there.
    subject = "an additional replica" if any(map(_has_no_node, waiting)) else "the next task"
    lines.append(
        f"  {subject} would be scheduled on {first}" if first else "  no node can take another task"
    )
    return "\n".join(lines)


def _has_no_node(task: Mapping[str, Any]) -> bool:
    return str(task["Status"].get("Err", "")).startswith("no suitable node")


def node_rows(answers: Iterable[Mapping[str, Any]]) -> list[Row]:
    """Return a row for each node, in the order in which the scheduler would choose them."""
    return [_row(one) for one in answers]


def service_rows(answers: Iterable[Mapping[str, Any]]) -> list[Row]:
    """Return a row for each service, by their names."""
    return [{**_row(one), "Turn": "possible" if one["Turn"] else "no"} for one in answers]


def _row(one: Mapping[str, Any]) -> Row:
    return {
        "ID": one["ID"],
        "Name": one["Name"],
        "Turn": str(one["Turn"] or "-"),
        "ServiceTasks": str(one["ServiceTasks"]),
        "Tasks": str(one["Tasks"]),
        "FreeCPUs": f"{max(one['FreeNanoCpus'], 0) / _NANO:g}",
        "FreeMemory": binary_size(max(one["FreeMemoryBytes"], 0)),
        "Obstacle": one["Obstacle"],
    }
