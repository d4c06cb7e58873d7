"""Rules about services and their routes.

A service may meet several rules for one reason. `incidents.py` chooses the alert among them.
"""

from __future__ import annotations

from collections.abc import Iterator

from manager.alerts.conditions import HOLD_SECONDS, Condition, choose_hold
from manager.alerts.health import FAILED_STATES, Health
from manager.alerts.rules import routes
from manager.alerts.rules.problems import Incident, Kind, Problem
from manager.alerts.situation import Situation
from manager.health.judge import RECENT_SECONDS, judge_replica
from manager.orchestrator.jobs.runs import windows_of
from manager.orchestrator.reaper import list_failure_series
from manager.store import View
from manager.store.tasks.completion import find_final_failure, is_awaited
from manager.store.tasks.slots import is_wanted
from proto.objects import (
    Alert,
    FailureCause,
    RunOutcome,
    Service,
    UpdateCause,
    UpdateState,
    WaitKind,
    is_job,
)
from proto.services.causes import (
    is_out_of_memory,
    read_update_report,
)
from proto.services.restarts import is_replaced, policy_of_job
from proto.states import TaskState
from proto.system.storedtimes import has_elapsed

ROLLBACK_SECONDS = 86_400.0
"""How long a rollback or a failed job without a schedule is an alert, unless it is deployed."""
AFTERMATH_SECONDS = 120.0
"""For how long an event, such as a rollback, explains what else is wrong with its service."""
PENDING_SECONDS = 45.0
STUCK_SECONDS = 3600.0
"""A run that holds up others is stuck after so long, and after twice the time of earlier runs."""


def find_service_problems(situation: Situation) -> Iterator[Condition]:
    """Yield failed updates and jobs, tasks that crash or wait, and routes that fail."""
    unhealthy = {health.service.id: health for health in situation.unhealthy}
    suspects = {*unhealthy, *situation.failing, *situation.flapping}
    alerts: dict[str, dict[str, Alert]] = {}
    for key, alert in situation.open_alerts.items():
        alerts.setdefault(key.partition("/")[2], {})[alert.rule] = alert
    incidents = {}
    for service in situation.view.services:
        has_runs = service.job_schedule or service.is_one_off
        if service.id in suspects or has_runs or _has_failed_update(service):
            health = unhealthy.get(service.id)
            is_one_off = is_job(service.spec.mode) or service.is_one_off
            found = _list_problems(situation, service, health, is_one_off=is_one_off)
            is_down = service.id in situation.down and not is_one_off
            if found:
                own = alerts.get(service.id, {})
                incidents[service.id] = Incident(service, health, found, is_down, own)
    if incidents:
        from manager.alerts.rules.incidents import build_conditions  # noqa: PLC0415 -- only then

        yield from build_conditions(situation, incidents, AFTERMATH_SECONDS)


def _has_failed_update(service: Service) -> bool:
    status = service.update_status
    return status is not None and (status.state.is_paused or bool(status.rollback_cause))


def _list_problems(
    situation: Situation, service: Service, health: Health | None, *, is_one_off: bool
) -> list[Problem]:
    if service.is_skipped:
        return []
    now, outage = situation.now, None
    if is_job(service.spec.mode):
        failure = _find_failed_job(service, health, now)
    else:
        failure = _find_failed_migration(situation.view, service) if is_one_off else None
        failure = failure or _find_failed_update(service, now)
    found: list[Problem | None] = []
    if failure is not None:
        began_at = (service.update_status and service.update_status.started_at) or 0.0
        task_id = _find_first_failure(health, is_rolled_back=bool(failure.happened_at))
        found.append(failure._replace(kind=Kind.DEPLOYMENT, began_at=began_at, task_id=task_id))
    if health is not None:
        pending = _find_pending_task(health)
        is_bounded = (
            is_one_off and not is_job(service.spec.mode) and service.spec.task.restart.max_attempts
        )
        if not is_bounded:  # Otherwise a migration has failed only when its attempts are used up.
            found += [_find_memory_kill(health, now), _find_crash_loop(health, now)]
        found.append(pending)
        outage = None if is_one_off else routes.find_missing_tasks(health, pending)
    found.append(_find_stuck_run(situation.view, service, now) if is_one_off else None)
    found.append(routes.find_flapping_routes(situation, service))
    found.append(outage or routes.find_failing_requests(situation, service))
    return list(filter(None, found))


def _find_first_failure(health: Health | None, *, is_rolled_back: bool) -> str:
    """Return the ID of the task with which the failures of the last deployment or run began."""
    if health is None:
        return ""
    present = {task.id for task in health.failed}
    firsts = [
        task
        for tasks in health.slots.values()
        for task in list_failure_series([t for t in tasks if is_rolled_back or t.id in present])[:1]
    ]
    first = min(firsts, key=lambda task: (-task.spec_version, task.status.timestamp), default=None)
    return "" if first is None else first.id


def _find_failed_migration(view: View, service: Service) -> Problem | None:
    if (task := find_final_failure(view, service)) is None:
        return None
    name = service.spec.name
    return Problem(
        "job-failed",
        f"Service {name} has failed to complete: {task.status.err or 'it was stopped'}",
        f"Run swarm service logs {name}, and deploy a fix.",
        affects="The services that await it are not started or updated.",
    )


def _find_stuck_run(view: View, service: Service, now: float) -> Problem | None:
    name, limit = service.spec.name, STUCK_SECONDS
    if service.job_schedule is not None:
        runs = service.job_schedule.runs
        is_blocking = bool(runs) and runs[-1].outcome is RunOutcome.LEFT_OUT
        starts = [r.started_at for r in runs if r.outcome is RunOutcome.RUNNING and is_blocking]
        done = (r for r in runs if r.outcome is RunOutcome.COMPLETE and r.started_at)
        limit = max([limit, *(2 * (run.ended_at - run.started_at) for run in done)])
        affects = "Its later runs are skipped."
    else:
        tasks = view.tasks.find("service_id", service.id) if service.is_one_off else ()
        starts = [t.status.running_at for t in tasks if t.status.state is TaskState.RUNNING]
        affects = "The services that await it are not started or updated."
    if not starts or now - min(starts) < limit:
        return None
    if service.job_schedule is None and not is_awaited(view, service):
        return None
    return Problem(
        "job-stuck",
        f"A run of {name} has not ended in more than an hour",
        f"Run swarm service logs {name}. If it hangs, end it with swarm container stop --node.",
        affects=affects,
    )


def _find_failed_update(service: Service, now: float) -> Problem | None:
    status, name = service.update_status, service.spec.name
    if status is None:
        return None
    advice = f"Run swarm service ps {name} and swarm service logs {name}, and deploy a fix."
    cause = read_update_report(status).cause
    if status.state.is_paused and (cause.is_failure or cause is UpdateCause.HELD_TOO_LONG):
        summary = f"Service {name}: {status.message}"
        if status.state is UpdateState.PAUSED:
            advice += f" Or run swarm service rollback {name}."
        return Problem("update-paused", summary, advice)
    if status.rollback_cause and not has_elapsed(
        since := status.started_at or 0.0, ROLLBACK_SECONDS, now
    ):
        return Problem(
            "update-rolled-back", f"Service {name}: {status.rollback_cause}", advice, since
        )
    return None


def _find_failed_job(service: Service, health: Health | None, now: float) -> Problem | None:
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
    return Problem(
        "job-failed",
        f"Job {name} has failed" + f": {reason}" * bool(reason),
        f"Run swarm service ps {name} and swarm service logs {name}. To run it again, run swarm "
        f"service update --force {name}.",
        hold_seconds=HOLD_SECONDS,
        affects=affects,
    )


def _find_memory_kill(health: Health, now: float) -> Problem | None:
    killed = (task for task in health.failed if is_out_of_memory(task.status))
    last = max(killed, key=lambda task: task.status.timestamp, default=None)
    if last is None or now - last.status.timestamp > RECENT_SECONDS:
        return None
    name = health.service.spec.name
    remedy = (
        "raise the limit: swarm service update --limit-memory"
        if last.status.failure is FailureCause.MEMORY_LIMIT
        else "reserve memory on its node: swarm service update --reserve-memory"
    )
    return Problem(
        "out-of-memory",
        f"A task of service {name} was killed because it ran out of memory",
        f"Look for a leak, or {remedy} SIZE {name}.",
        last.status.timestamp,
        task_id=last.id,
    )


def _find_crash_loop(health: Health, now: float) -> Problem | None:
    name = health.service.spec.name
    advice = f"Run swarm service ps {name} and swarm service logs {name}."
    for slot, tasks in sorted(health.slots.items()):
        failed = list_failure_series(tasks)
        reason = f": {failed[-1].status.err}" if failed and failed[-1].status.err else ""
        is_lacking = slot in health.lacking
        problem = Problem(
            "crash-loop",
            f"Service {name} keeps failing{reason}",
            advice,
            task_id=(failed or tasks[-2:])[0].id,
            is_of_old_version=bool(failed) and failed[-1] not in health.failed,
        )
        replica = judge_replica(health.service, tasks, now)
        if (is_lacking or is_wanted(tasks[-1])) and replica.is_looping:
            if all(task.status.state is not TaskState.COMPLETE for task in replica.crashes):
                return problem
            advice += " If it is meant to end, use --restart-condition on-failure, or a job."
            return problem._replace(summary=f"Service {name} keeps exiting", advice=advice)
        if is_lacking and not is_wanted(tasks[-1]) and tasks[-1] in failed:
            return problem._replace(
                summary=f"A task of service {name} has failed and was not replaced{reason}",
                hold_seconds=choose_hold(is_planned=health.is_updating),
                causes=health.causes.get(slot, ()),
            )
    return None


def _find_pending_task(health: Health) -> Problem | None:
    waiting = [
        slot
        for slot, (*_, task) in sorted(health.slots.items())
        if is_wanted(task) and task.status.state <= TaskState.PENDING and task.status.wait
    ]
    if not waiting:
        return None
    slot = min(waiting, key=lambda slot: slot in health.causes)
    *earlier, task = health.slots[slot]
    name, reason = health.service.spec.name, task.status.err
    is_moving = any(map(is_wanted, earlier))  # As in a start-first drain.
    is_planned = health.is_updating or is_moving or task.status.wait is not WaitKind.NODE
    is_planned = is_planned and task.status.wait is not WaitKind.VOLUME_MISSING
    return Problem(
        "task-pending",
        f"A task of service {name} cannot be scheduled: {reason}",
        f"Run swarm service explain {name}.",
        hold_seconds=choose_hold(
            is_planned=is_planned, seconds=PENDING_SECONDS, is_site_down=health.is_site_down
        ),
        is_site_down=health.is_site_down,
        causes=health.causes.get(slot, ()),
        began_at=task.created_at,
    )
