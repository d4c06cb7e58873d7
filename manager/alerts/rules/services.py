"""Rules about services and their routes.

A service may meet several rules for one reason. The first is the alert, and covers the rest.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from manager.access.places import collection_of_service
from manager.alerts.conditions import HOLD_SECONDS, PLANNED_SECONDS, Condition, Cover, choose_hold
from manager.alerts.health import FAILED_STATES, Health, is_away, is_in_maintenance
from manager.alerts.situation import Situation
from manager.orchestrator.plan import is_wanted
from manager.orchestrator.runs import windows_of
from proto.checks import some_of
from proto.names import NAMESPACE_LABEL
from proto.objects import NANOSECONDS, Node, RunOutcome, Service, Task, UpdateState, is_job
from proto.objects.alerts import CRITICAL, WARNING
from proto.restarts import STABLE_SECONDS, is_ended_by_itself, is_replaced, policy_of_job
from proto.states import MEMORY_LIMIT_REACHED, TaskState
from proto.updates import UPDATE_FAILED, UPDATE_HELD_TOO_LONG

QUICK_FAILURES_MIN = 4
"""So many failures in a row, each within a minute of the start, are a crash loop."""
SLOW_FAILURES_MIN = 3
"""So are this many later ones within `RECENT_SECONDS`."""
RECENT_SECONDS = 900.0
"""Also how long a task that was killed for memory is an alert."""
ROLLBACK_SECONDS = 86_400.0
"""How long a rollback or a failed job without a schedule is an alert, unless it is deployed."""
AFTERMATH_SECONDS = 120.0
"""For how long an event, such as a rollback, explains what else is wrong with its service."""
PENDING_SECONDS = 45.0

# These must not depend on whether a task happens to run, since a rise is another message.
_SEVERITIES = {
    "crash-loop": CRITICAL,
    "out-of-memory": CRITICAL,
    "update-rolled-back": WARNING,
    "job-failed": WARNING,
}
_REPORT_SECONDS = 5.0
_NO_NODE = "no suitable node"
_PAUSED_BY_FAILURE = (*UPDATE_FAILED, UPDATE_HELD_TOO_LONG)


class _Problem(NamedTuple):
    """A condition of a service.

    Attributes:
        happened_at: when it happened, if it is an event and not a state.
        causes: the absent nodes to which it is due.
        affects: replaces the description of the service's tasks.
        began_at: when it began, if it is a state and that is known.
    """

    rule: str
    summary: str
    advice: str
    happened_at: float = 0.0
    hold_seconds: float = 0.0
    causes: Sequence[Node] = ()
    affects: str = ""
    began_at: float = 0.0


def find_service_problems(situation: Situation) -> Iterator[Condition]:
    """Yield failed updates and jobs, tasks that crash or wait, and routes without a task."""
    unhealthy = {health.service.id: health for health in situation.unhealthy}
    stack_causes: dict[str, list[Node]] = {}
    for row in unhealthy.values():
        if len(row.lacking) == len(row.slots):
            stack_causes.setdefault(_get_stack(row.service), []).extend(row.absent_nodes)
    stack_causes.pop("", None)
    for service in situation.view.services:
        health = unhealthy.get(service.id)
        if is_job(service.spec.mode):
            failure = _find_failed_job(service, health, situation.now)
        else:
            failure = _find_failed_update(service, situation.now)
        if health is None and failure is None:
            continue
        found = [failure]
        if health is not None:
            found += [
                _find_memory_kill(health, situation.now),
                # An application often crashes because its database is on an absent node.
                _find_crash_loop(health, stack_causes.get(_get_stack(service), ()), situation.now),
                _find_pending_task(health),
                _find_dark_route(health),
            ]
        yield from _build_conditions(service, health, list(filter(None, found)), situation.now)


def _get_stack(service: Service) -> str:
    return service.spec.labels.get(NAMESPACE_LABEL, "")


def _build_conditions(
    service: Service, health: Health | None, problems: list[_Problem], now: float
) -> Iterator[Condition]:
    is_covered = False
    severity = CRITICAL if health is not None and _is_down(health, now) else WARNING
    for problem in problems:
        cover = Cover.NODE if any(map(is_away, problem.causes)) else Cover.NONE
        is_planned = bool(problem.causes) and all(map(is_in_maintenance, problem.causes))
        hold = choose_hold(is_planned=is_planned, seconds=problem.hold_seconds)
        yield Condition(
            rule=problem.rule,
            identity=service.id,
            subject=f"service/{service.spec.name}",
            collection=collection_of_service(service),
            severity=_SEVERITIES.get(problem.rule, severity),
            summary=problem.summary,
            affects=problem.affects or _describe_effects(health),
            advice=problem.advice,
            since=problem.happened_at,
            hold_seconds=hold,
            planned_at=problem.began_at if hold == PLANNED_SECONDS else 0.0,
            cover=Cover.OTHER if is_covered else cover,
        )
        is_covered |= not problem.happened_at or now - problem.happened_at < AFTERMATH_SECONDS


def _is_down(health: Health, now: float) -> bool:
    """Tell whether no task serves, apart from the moments between crashes."""
    return bool(health.dark_routes) or (
        bool(health.slots)
        and all(
            slot in health.lacking
            or (_count_failures(tasks[-1]) and not _is_stable(tasks[-1], now))
            for slot, tasks in health.slots.items()
        )
    )


def _count_failures(newest: Task) -> int:
    """Return how many tasks of a slot have failed in a row, soon after their start."""
    earlier = newest.attempts.failures if newest.attempts else 0
    return earlier + (newest.status.state in FAILED_STATES)


def _is_stable(task: Task, now: float) -> bool:
    return task.status.state is TaskState.RUNNING and now - task.status.running_at >= STABLE_SECONDS


def _describe_effects(health: Health | None) -> str:
    if health is None or not health.lacking:
        return "Its tasks run at the moment."
    text = f"{len(health.lacking)} of its tasks do not serve."
    if health.dark_routes:
        text += f" Requests to {some_of(health.dark_routes)} fail."
    if health.causes:
        text += " They were on a node that is down or drained."
    return text


def _find_failed_update(service: Service, now: float) -> _Problem | None:
    status, name = service.update_status, service.spec.name
    if status is None:
        return None
    advice = f"Run swarm service ps {name} and swarm service logs {name}, and deploy a fix."
    if status.state.is_paused and status.message.startswith(_PAUSED_BY_FAILURE):
        summary = f"Service {name}: {status.message}"
        if status.state is UpdateState.PAUSED:
            advice += f" Or run swarm service rollback {name}."
        return _Problem("update-paused", summary, advice)
    if status.rollback_cause and now - (since := status.started_at or 0.0) < ROLLBACK_SECONDS:
        return _Problem(
            "update-rolled-back", f"Service {name}: {status.rollback_cause}", advice, since
        )
    return None


def _find_failed_job(service: Service, health: Health | None, now: float) -> _Problem | None:
    name, failed = service.spec.name, [] if health is None else health.failed
    if service.job_schedule is not None:
        outcomes = (RunOutcome.COMPLETE, RunOutcome.FAILED)
        runs = [run for run in service.job_schedule.runs if run.outcome in outcomes]
        if not runs or runs[-1].outcome is RunOutcome.COMPLETE:
            return None
        reason, affects = runs[-1].reason, "Its work is not done until a run completes."
    else:
        policy, windows = policy_of_job(service.spec.task.restart), windows_of(service)
        failed = [
            task
            for *_, task in (() if health is None else health.slots.values())
            if task.status.state in FAILED_STATES
            and any(window.has_task(task) for window in windows)
            and not is_replaced(task, policy)
            and now - task.status.timestamp < ROLLBACK_SECONDS
        ]
        if not failed:
            return None
        reason, affects = "", "Its work is not done, and it is not tried again."
    if failed and not reason:
        reason = max(failed, key=lambda task: task.status.timestamp).status.err
    return _Problem(
        "job-failed",
        f"Job {name} has failed" + f": {reason}" * bool(reason),
        f"Run swarm service ps {name} and swarm service logs {name}. To run it again, run swarm "
        f"service update --force {name}.",
        hold_seconds=HOLD_SECONDS,
        affects=affects,
    )


def _find_memory_kill(health: Health, now: float) -> _Problem | None:
    killed = (task for task in health.failed if task.status.err.endswith(MEMORY_LIMIT_REACHED))
    times = [task.status.timestamp for task in killed]
    if not times or now - max(times) > RECENT_SECONDS:
        return None
    name = health.service.spec.name
    return _Problem(
        "out-of-memory",
        f"A task of service {name} was killed because it ran out of memory",
        f"Look for a leak, or raise the limit: swarm service update --limit-memory SIZE {name}.",
        max(times),
    )


def _find_crash_loop(health: Health, causes: Sequence[Node], now: float) -> _Problem | None:
    name = health.service.spec.name
    advice = f"Run swarm service ps {name} and swarm service logs {name}."
    for slot, tasks in sorted(health.slots.items()):
        failed = [task for task in tasks if task.status.state in FAILED_STATES]
        reason = f": {failed[-1].status.err}" if failed and failed[-1].status.err else ""
        is_lacking = slot in health.lacking
        if (is_lacking or is_wanted(tasks[-1])) and _is_looping(tasks, now):
            summary = f"Service {name} keeps failing{reason}"
            return _Problem("crash-loop", summary, advice, causes=causes)
        if _keeps_exiting(health.service, tasks, now):
            advice += " If it is meant to end, use --restart-condition on-failure, or a job."
            return _Problem("crash-loop", f"Service {name} keeps exiting", advice, causes=causes)
        if is_lacking and not is_wanted(tasks[-1]) and tasks[-1] in failed:
            summary = f"A task of service {name} has failed and was not replaced{reason}"
            hold = choose_hold(is_planned=health.is_updating)
            return _Problem(
                "crash-loop", summary, advice, 0.0, hold, health.causes.get(slot, causes)
            )
    return None


def _is_looping(tasks: Sequence[Task], now: float) -> bool:
    newest = tasks[-1]
    if newest.status.state is TaskState.COMPLETE:
        return False
    slow = sum(
        task.spec_version == newest.spec_version
        and task.status.state is TaskState.FAILED
        and 0 < task.status.running_at <= task.status.timestamp - STABLE_SECONDS
        and now - task.status.timestamp < RECENT_SECONDS
        for task in tasks
    )
    is_quick = _count_failures(newest) >= QUICK_FAILURES_MIN and not _is_stable(newest, now)
    return is_quick or slow >= SLOW_FAILURES_MIN


def _keeps_exiting(service: Service, tasks: Sequence[Task], now: float) -> bool:
    """Tell whether a slot's tasks end soon after their start, some with the exit code 0.

    With a long restart delay, that is how users run a command periodically.
    """
    newest, delay_seconds = tasks[-1], service.spec.task.restart.delay_ns / NANOSECONDS
    if is_job(service.spec.mode) or delay_seconds >= STABLE_SECONDS or not is_wanted(newest):
        return False
    earlier = tasks[:-1][-QUICK_FAILURES_MIN:]
    return (
        newest.attempts is not None
        and newest.attempts.restarts >= QUICK_FAILURES_MIN
        and not _is_stable(newest, now)
        and all(map(_has_ended_early, earlier))
        and any(task.status.state is TaskState.COMPLETE for task in earlier)
    )


def _has_ended_early(task: Task) -> bool:
    status = task.status
    seconds = status.timestamp - (status.running_at or status.timestamp)
    return is_ended_by_itself(task) and seconds < STABLE_SECONDS


def _find_pending_task(health: Health) -> _Problem | None:
    waiting = [
        slot
        for slot, (*_, task) in sorted(health.slots.items())
        if is_wanted(task) and task.status.state <= TaskState.PENDING and task.status.err
    ]
    if not waiting:
        return None
    slot = min(waiting, key=lambda slot: slot in health.causes)
    *earlier, task = health.slots[slot]
    name, reason = health.service.spec.name, task.status.err
    is_moving = any(map(is_wanted, earlier))  # As in a start-first drain.
    is_planned = health.is_updating or is_moving or not reason.startswith(_NO_NODE)
    return _Problem(
        "task-pending",
        f"A task of service {name} cannot be scheduled: {reason}",
        f"Run swarm service explain {name}.",
        hold_seconds=choose_hold(is_planned=is_planned, seconds=PENDING_SECONDS),
        causes=health.causes.get(slot, ()),
        began_at=task.created_at,
    )


def _find_dark_route(health: Health) -> _Problem | None:
    if not health.dark_routes:
        return None
    name = health.service.spec.name
    unexplained = [health.slots[slot] for slot in health.lacking if slot not in health.causes]
    is_planned = bool(unexplained) and (health.is_updating or all(map(_is_starting, unexplained)))
    return _Problem(
        "route-down",
        f"Service {name} has no healthy task for {some_of(health.dark_routes)}",
        f"Run swarm route ls and swarm service ps {name}.",
        hold_seconds=choose_hold(is_planned=is_planned),
        causes=() if unexplained else health.absent_nodes,
    )


def _is_starting(tasks: Sequence[Task]) -> bool:
    """Tell whether a slot's task has yet to serve, and does not follow one that has failed."""
    newest = tasks[-1]
    # The row of a running task changes when its ports open or close.
    has_served = 0 < newest.status.running_at < newest.updated_at - _REPORT_SECONDS
    return not has_served and not any(task.status.state in FAILED_STATES for task in tasks[-2:])
