"""Tells a waiting client whether a service has come as far as it has asked. Pure."""

from __future__ import annotations

from manager.control.stacks.verdicts import (
    Progress,
    Verdict,
    fail,
    find_stuck,
    find_unanswered,
    judge_service,
)
from manager.health.judge import judge_replicas
from manager.health.related import get_stack, list_dependencies
from manager.store import View
from manager.store.git_sources import list_all_deployments
from manager.store.tasks.slots import is_wanted, slot_of
from manager.store.tasks.spec_versions import is_up_to_date
from proto.deployments.outcomes import DeploymentOutcome, Goal, RolloutCause
from proto.objects import NodeState, ReplicatedMode, Service, Task, WaitKind, is_job
from proto.states import TaskState
from proto.system.storedtimes import has_elapsed

_NEEDS_HELP = frozenset(
    {
        WaitKind.NODE,
        WaitKind.ADDRESS,
        WaitKind.TRIAL,
        WaitKind.VOLUME_MISSING,
        WaitKind.VOLUMES_APART,
    }
)
_BLOCKED_SECONDS = 1.0
"""Freed capacity is offered at intervals."""


def judge_progress(view: View, service: Service, goal: Goal, since: float, now: float) -> Verdict:
    """Judge a service for a command that began at `since`; it is `SETTLED` at its goal."""
    verdict = _judge_alone(view, service, goal, since, now)
    if verdict.progress not in {Progress.STARTING, Progress.WORKING}:
        return verdict
    needed = sorted(list_dependencies(view, service)) if goal is Goal.STARTED else []
    for other in filter(None, map(view.services.get, needed)):
        found = _judge_alone(view, other, Goal.SERVING, since, now)
        if found.failure and _is_held(view, service):
            return found._replace(service=service)
    return next(iter(find_stuck(view, [verdict], max(since, service.updated_at), now)), verdict)


def is_settled(view: View, service: Service, now: float) -> bool:
    """Tell whether nobody has to wait for a service: its tasks have outlived their monitoring."""
    return judge_progress(view, service, Goal.SETTLED, now, now).progress is Progress.SETTLED


def _judge_alone(view: View, service: Service, goal: Goal, since: float, now: float) -> Verdict:
    status = service.update_status
    is_back = status is not None and status.state.is_rollback and (status.started_at or 0) > since
    verdict = judge_service(view, service, service.spec_version + is_back, since, now)
    if is_back:
        return verdict
    if goal is Goal.SETTLED:
        return _follow_record(view, verdict)
    tasks = list(view.tasks.find("service_id", service.id))
    own = [task for task in tasks if is_up_to_date(view, task)]
    if goal is Goal.STARTED:
        ready = {slot_of(task) for task in own if _has_started(task)}
    else:
        replicas = judge_replicas(view, service, now).items()
        ready = {s for s, row in replicas if row.is_running and not row.newest.status.closed_ports}
    is_run = is_job(service.spec.mode) or service.is_one_off
    if isinstance(service.spec.mode, ReplicatedMode):
        is_whole = len(ready) >= service.spec.mode.replicas
    else:
        is_whole = bool(ready) and ready >= set(map(slot_of, filter(is_wanted, tasks)))
    if is_whole and (goal is Goal.STARTED or not is_run):
        return Verdict(service, Progress.SETTLED)
    if goal is Goal.STARTED and verdict.progress in {Progress.STARTING, Progress.WORKING}:
        unstarted = [task for task in own if slot_of(task) not in ready]
        return _find_obstacle(view, service, unstarted, now) or verdict
    return verdict


def _has_started(task: Task) -> bool:
    status = task.status
    has_run = (
        status.state in {TaskState.COMPLETE, TaskState.FAILED} and status.exit_code is not None
    )
    return has_run or (is_wanted(task) and bool(status.running_at or status.pid))


def _is_held(view: View, service: Service) -> bool:
    status = service.update_status
    tasks = filter(is_wanted, view.tasks.find("service_id", service.id))
    is_held = status is not None and status.report is not None and bool(status.report.held_by)
    return is_held or any(task.status.wait for task in tasks)


def _find_obstacle(view: View, service: Service, tasks: list[Task], now: float) -> Verdict | None:
    """Return why tasks will not start without somebody's help."""
    for task in sorted(tasks, key=lambda task: task.id):
        status = task.status
        if status.state in {TaskState.REJECTED, TaskState.FAILED}:
            return fail(view, service, RolloutCause.TASK_FAILED, "a task has failed", task)
        is_lasting = has_elapsed(status.timestamp, _BLOCKED_SECONDS, now)
        if is_wanted(task) and status.wait in _NEEDS_HELP and is_lasting and not _has_stops(view):
            return fail(view, service, RolloutCause.STUCK, "a task has to wait", task)
    return None


def _has_stops(view: View) -> bool:
    """Tell whether a task is being stopped, which may free a port or capacity."""
    return any(
        task.desired_state > task.status.state is TaskState.RUNNING
        for node in view.nodes
        if node.status.state is NodeState.READY
        for task in view.tasks.find("node_id", node.id)
    )


def _follow_record(view: View, verdict: Verdict) -> Verdict:
    """Add what only the leader can tell, and has stored with the last deployment."""
    service = verdict.service
    rows = list_all_deployments(view, get_stack(service)) if get_stack(service) else []
    rollout = next((row.rollout for row in rows if row.rollout), None)
    if (
        rollout is None
        or verdict.progress is not Progress.SETTLED
        or rollout.versions.get(service.id) != service.spec_version
    ):
        return verdict
    if rollout.outcome is DeploymentOutcome.ROLLING_OUT:
        return Verdict(service, Progress.WORKING)
    return find_unanswered(rollout, service) or verdict
