"""Gathers what is known of a service, as the input of `decide_state`. Pure."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from manager.alerts.messages import summarize_alert
from manager.control.specs.service_changes import is_up_to_date, status_of
from manager.store import View
from proto.objects import Alert, ReplicatedMode, Service, Task, is_job
from proto.objects.alerts import CRITICAL, ERRORS_RULE
from proto.routing.outcomes import FAILURES_MIN, Counts, RouteTask
from proto.services.choices import is_stopped
from proto.services.states import Cause, ServiceFacts
from proto.states import TaskState
from proto.text import printable

_RECENT_SECONDS = 60.0
_FAILED = frozenset({TaskState.FAILED, TaskState.REJECTED})
_ENDED = _FAILED | {TaskState.COMPLETE, TaskState.SHUTDOWN}


class Signals(NamedTuple):
    """What is known of a service besides its rows.

    Attributes:
        alerts: the open ones about it.
        route_errors: why its routes are not served.
        counts: what the clients of its routes have got lately.
        explain: adds the errors to a task that are not stored with it.
    """

    alerts: Sequence[Alert] = ()
    route_errors: Sequence[str] = ()
    counts: Mapping[RouteTask, Counts] = {}
    shows_alerts: bool = True
    shows_tasks: bool = True
    explain: Callable[[Task], Task] = lambda task: task


def collect_facts(
    view: View, service: Service, signals: Signals, now: float
) -> tuple[ServiceFacts, str]:
    """Return a service's facts but for its waits, and the ID of the task that may explain them."""
    status, update, mode = status_of(view, service), service.update_status, service.spec.mode
    runs_once = is_job(mode) or service.is_one_off
    failed, recent = _find_failures(view, service, now)
    is_changing = update is not None and (update.state.is_active or update.state.is_paused)
    if status.running_tasks >= status.desired_tasks > 0 and not (runs_once or is_changing):
        failed = None
    outage, cause = _find_outage(view, signals, has_tasks=status.running_tasks > 0)
    warnings = (_summarize(row, signals) for row in signals.alerts if _is_warning(row))
    has_replicas = isinstance(mode, ReplicatedMode) and mode.replicas > 0
    facts = ServiceFacts(
        running=status.running_tasks,
        desired=status.desired_tasks,
        completed=status.completed_tasks,
        is_job=runs_once,
        is_scheduled=service.job_schedule is not None,
        is_stopped=is_stopped(service.spec.labels) and not has_replicas,
        update=update.state if update is not None and is_changing else "",
        update_message="" if update is None else update.message,
        failure=_describe_failure(failed, signals),
        recent_failure=_describe_failure(recent, signals),
        outage=outage,
        outage_cause=cause,
        warning=next(warnings, ""),
    )
    named = (row.task_id for row in signals.alerts if row.task_id in view.tasks)
    task = failed or recent
    return facts, (task.id if task else next(named, "")) if signals.shows_tasks else ""


def _is_warning(alert: Alert) -> bool:
    """An outage that may return is a warning, and a warning whose problem is gone is nothing."""
    return alert.has_recovered if alert.severity == CRITICAL else not alert.has_recovered


def _summarize(alert: Alert, signals: Signals) -> str:
    return summarize_alert(alert) if signals.shows_alerts else f"the alert {alert.rule} is open"


def _find_outage(view: View, signals: Signals, *, has_tasks: bool) -> tuple[str, Cause]:
    """Say what is wrong for clients. Failing requests count before their alert is raised."""
    # A route without tasks has an error too, but the tasks tell more.
    if signals.route_errors and has_tasks:
        return signals.route_errors[0], "route-unserved"
    for alert in signals.alerts:
        if alert.severity == CRITICAL and not alert.has_recovered:
            cause: Cause = "requests-failed" if alert.rule == ERRORS_RULE else "alert"
            return _summarize(alert, signals), cause
    totals: dict[str, Counts] = {}
    for key, counts in signals.counts.items():
        task = view.tasks.get(key.task_id)
        if task is not None and task.desired_state is task.status.state is TaskState.RUNNING:
            totals[key.route] = counts.plus(totals.get(key.route, Counts()))
    for route, total in sorted(totals.items()):
        if total.failed >= FAILURES_MIN and total.failed > total.answered:
            return f"most requests to {route} get a 5xx status or no answer", "requests-failed"
    return "", ""


def _describe_failure(task: Task | None, signals: Signals) -> str:
    if task is None:
        return ""
    error = signals.explain(task).status.err if signals.shows_tasks else ""
    return printable(error) or "a task has failed"


def _find_failures(view: View, service: Service, now: float) -> tuple[Task | None, Task | None]:
    """Return the failed task of a slot that has not recovered, and that of one that just has."""
    tasks = list(view.tasks.find("service_id", service.id))
    if not any(task.status.state in _FAILED for task in tasks):
        return None, None
    slots: dict[object, list[Task]] = {}
    for task in sorted(tasks, key=lambda task: (task.created_at, task.id)):
        if task.desired_state is not TaskState.REMOVE and is_up_to_date(view, task):
            # Each run of a scheduled job has slots of its own, and only the last one counts.
            slot = 0 if service.job_schedule else task.slot or task.node_id
            slots.setdefault(slot, []).append(task)
    failed = recent = None
    for own in slots.values():
        ended = next((task for task in reversed(own) if task.status.state in _ENDED), None)
        if ended is None or ended.status.state not in _FAILED:
            continue
        if own[-1].status.state is not TaskState.RUNNING:
            failed = ended
        elif now - ended.status.timestamp < _RECENT_SECONDS:
            recent = ended
    return failed, recent
