"""Writes the rows of `swarm ps` from the Engine's JSON. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from cli.formats.service import ID_WIDTH, shown_image
from cli.output.views import Listing, Row
from cli.plans.projects import is_job, is_stopped
from gotext.durations import parse_instant
from proto.services.states import ServiceFacts, ServiceState

_RECENT_SECONDS = 60.0
_COLUMNS = ("Service", "State", "Replicas", "Address", "Reason")
VIEW = Listing(
    {name: name.upper() for name in (*_COLUMNS, "ID", "Name", "Image", "Tone")}, _COLUMNS
)


def collect_facts(
    service: Any, tasks: Iterable[Any], routes: Iterable[Any], alerts: Iterable[Any], now: float
) -> ServiceFacts:
    """Describe a service by its routes, and its share of the up-to-date tasks and the alerts."""
    status, update = service["ServiceStatus"], service.get("UpdateStatus") or {}
    subject = f"service/{service['Spec']['Name']}"
    summaries = {row["Severity"]: row["Summary"] for row in alerts if row["Object"] == subject}
    failure, recent = _find_failures([t for t in tasks if t["ServiceID"] == service["ID"]], now)
    # A route without tasks has an error too, but the tasks tell more.
    unserved = [route["Error"] for route in routes if route["Error"] and status["RunningTasks"]]
    is_whole = status["RunningTasks"] >= status["DesiredTasks"] > 0 and not is_job(service)
    state = update.get("State", "").replace("rollback_completed", "").replace("completed", "")
    return ServiceFacts(
        running=status["RunningTasks"],
        desired=status["DesiredTasks"],
        completed=status.get("CompletedTasks", 0),
        is_job=is_job(service),
        is_scheduled="NextExecution" in service.get("JobStatus", ()),
        is_stopped=is_stopped(service),
        update=state,
        update_message=update.get("Message", ""),
        failure="" if is_whole and not state else failure,
        recent_failure=recent,
        outage=summaries.get("critical") or next(iter(unserved), ""),
        warning=summaries.get("warning", ""),
    )


def _find_failures(tasks: Iterable[Any], now: float) -> tuple[str, str]:
    """Return the error of a slot that has not recovered, and that of one that just has."""
    slots: dict[object, list[Any]] = {}
    for task in sorted(tasks, key=lambda task: parse_instant(task["CreatedAt"]) or 0.0):
        if task["DesiredState"] != "remove":
            slots.setdefault(task.get("Slot") or task.get("NodeID"), []).append(task["Status"])
    failure = recent = ""
    for statuses in slots.values():
        ended = [
            s for s in statuses if s["State"] in {"failed", "rejected", "complete", "shutdown"}
        ]
        if not ended or ended[-1]["State"] not in {"failed", "rejected"}:
            continue
        error = ended[-1].get("Err") or f"a task has {ended[-1]['State']}"
        if statuses[-1]["State"] != "running":
            failure = error
        elif now - (parse_instant(ended[-1]["Timestamp"]) or 0.0) < _RECENT_SECONDS:
            recent = error
    return failure, recent


def format_row(name: str, service: Any, state: ServiceState, addresses: Sequence[str]) -> Row:
    """Return the row of a service with a short name."""
    status, task = service["ServiceStatus"], service["Spec"]["TaskTemplate"]
    return {
        "ID": service["ID"][:ID_WIDTH],
        "Name": service["Spec"]["Name"],
        "Service": name,
        "Image": shown_image((task.get("ContainerSpec") or {}).get("Image", "")),
        "State": state.label,
        "Tone": state.tone,
        "Replicas": f"{status['RunningTasks']}/{status['DesiredTasks']}",
        "Address": ", ".join(addresses),
        "Reason": state.reason,
    }
