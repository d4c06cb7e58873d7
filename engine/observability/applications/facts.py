"""Gathers what is known of a service, as the input of `decide_state`. Pure."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

from manager.control.specs.service_changes import status_of
from manager.health.judge import judge_replicas
from manager.store import View
from proto.objects import Alert, NodeState, ReplicatedMode, Service, Task, is_job
from proto.objects.alerts import CRITICAL, ERRORS_RULE
from proto.services.choices import is_stopped
from proto.services.restarts import STABLE_SECONDS, is_ended_by_itself
from proto.services.states import Cause, ServiceFacts
from proto.states import TaskState
from proto.text import printable


class Signals(NamedTuple):
    """What is known of a service besides its rows.

    Attributes:
        alerts: those about it whose problems are present.
        route_errors: why its routes are not served.
        route_failures: what is wrong with the requests of its routes.
        explain: adds the errors to a task that are not stored with it.
    """

    alerts: Sequence[Alert] = ()
    route_errors: Sequence[str] = ()
    route_failures: Sequence[str] = ()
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
    outage, cause = _find_outage(signals, has_tasks=status.running_tasks > 0)
    warnings = (_summarize(row, signals) for row in signals.alerts if row.severity != CRITICAL)
    has_replicas = isinstance(mode, ReplicatedMode) and mode.replicas > 0
    is_off = is_stopped(service.spec.labels) and not has_replicas
    facts = ServiceFacts(
        running=status.running_tasks,
        desired=status.desired_tasks,
        completed=status.completed_tasks,
        is_job=runs_once,
        is_scheduled=service.job_schedule is not None,
        is_stopped=is_off,
        is_stopping=is_off and _has_live_task(view, service),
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


def _has_live_task(view: View, service: Service) -> bool:
    """Tell whether a task was last seen running, on a node that is not marked down."""
    tasks = view.tasks.find("service_id", service.id)
    nodes = (view.nodes.get(t.node_id) for t in tasks if t.status.state is TaskState.RUNNING)
    return any(node is not None and node.status.state is not NodeState.DOWN for node in nodes)


def _summarize(alert: Alert, signals: Signals) -> str:
    return alert.summary if signals.shows_alerts else f"the alert {alert.rule} is open"


def _find_outage(signals: Signals, *, has_tasks: bool) -> tuple[str, Cause]:
    """Say what is wrong for clients. Failing requests count before their alert is raised."""
    # A route without tasks has an error too, but the tasks tell more.
    if signals.route_errors and has_tasks:
        return signals.route_errors[0], "route-unserved"
    for alert in signals.alerts:
        if alert.severity == CRITICAL:
            cause: Cause = "requests-failed" if alert.rule == ERRORS_RULE else "alert"
            return _summarize(alert, signals), cause
    return next(((text, "requests-failed") for text in signals.route_failures), ("", ""))


def _describe_failure(task: Task | None, signals: Signals) -> str:
    if task is None:
        return ""
    error = signals.explain(task).status.err if signals.shows_tasks else ""
    has_exited = task.status.state is TaskState.COMPLETE
    return printable(error) or ("a task has exited with 0" if has_exited else "a task has failed")


def _find_failures(view: View, service: Service, now: float) -> tuple[Task | None, Task | None]:
    """Return the last crash of a slot that has no running task, and of one just restarted."""
    if not any(map(is_ended_by_itself, view.tasks.find("service_id", service.id))):
        return None, None
    replicas = list(judge_replicas(view, service, now).values())
    if service.job_schedule:  # Each run has slots of its own, and only the last one counts.
        ended = (row for row in replicas if row.crashes or row.newest.status.state.is_terminal)
        is_running = any(row.is_running for row in replicas)
        replicas = [] if is_running else sorted(ended, key=lambda row: row.newest.created_at)[-1:]
    last = {
        row.is_running: crash
        for row in replicas
        for crash in row.crashes[-1:]
        if row.failures or now - crash.status.timestamp < STABLE_SECONDS
    }
    return last.get(False), last.get(True)
