"""Decides how far the rollout of a deployment has come, from the present state. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from enum import Enum, auto
from typing import NamedTuple

from msgspec.structs import replace

from manager.health.judge import (
    QUICK_CRASHES_MIN,
    ReplicaHealth,
    find_cut_off,
    is_meant_to_end,
    is_paused_by_failure,
    judge_replicas,
    list_updated,
)
from manager.health.probation import PROBATION_SECONDS, Moment, find_creation, find_fault
from manager.store import View
from manager.store.tasks.completion import (
    find_final_failure,
    has_completed,
    is_awaited,
    is_global_run_due,
)
from manager.store.tasks.slots import is_wanted, slot_of
from manager.store.tasks.spec_versions import is_up_to_date
from proto.deployments.outcomes import DeploymentOutcome, RolloutCause
from proto.objects import (
    ReplicatedMode,
    Rollout,
    RolloutFailure,
    Service,
    Task,
    UpdateCause,
    UpdateState,
    UpdateStatus,
    is_job,
)
from proto.routing.outcomes import Outcomes
from proto.services.causes import read_update_report
from proto.services.choices import UPDATE_TIMEOUT
from proto.services.restarts import is_ended_by_itself
from proto.services.schedules import schedule_of
from proto.states import TaskState
from proto.system.storedtimes import discard_future, has_elapsed
from proto.text import printable

FAILURES_KEPT_MAX = 20
TEXT_CHARACTERS_MAX = 1_000

_PLACED_SECONDS = 5.0
"""A global service that has no task after this time suits no node."""
_EXITS = (
    "its tasks exit with 0 and are restarted: for a one-off task, set the restart condition to "
    "on-failure"
)
_CAUSES = {
    UpdateCause.TASK_STUCK: RolloutCause.STUCK,
    UpdateCause.HELD_TOO_LONG: RolloutCause.STUCK,
    UpdateCause.REQUESTS_FAILED: RolloutCause.REQUESTS_FAILED,
    UpdateCause.SERVICE_FAILED: RolloutCause.MIGRATION_FAILED,
}


class Progress(Enum):
    """How far one service has come."""

    SETTLED = auto()
    WORKING = auto()
    """An update or a run is going, which has its own time limit."""
    STARTING = auto()
    PAUSED = auto()
    WITHDRAWN = auto()
    """A user has rolled it back."""
    FAILED = auto()


class Verdict(NamedTuple):
    """A service's progress, and with `FAILED` the evidence."""

    service: Service
    progress: Progress
    failure: RolloutFailure | None = None


def judge_service(view: View, service: Service, version: int, since: float, now: float) -> Verdict:
    """Judge a service that got a version of its spec at the time `since`."""
    status = service.update_status
    if status is not None and status.state.is_rollback and service.spec_version < version:
        if status.rollback_cause:
            return _judge_failed_update(view, service, status, version)
        return Verdict(service, Progress.WITHDRAWN)
    if service.is_one_off or is_job(service.spec.mode):
        return _judge_run(view, service, since, now)
    is_earlier = status is not None and (status.started_at or 0.0) < since and not status.failure
    if is_earlier and is_paused_by_failure(service) and list_updated(view, service, now):
        return Verdict(service, Progress.WORKING)  # It is about to recover, or to crash again.
    verdict = None if status is None else _judge_update(view, service, status, version)
    verdict = verdict or _judge_tasks(view, service, since, now)
    if verdict.progress is Progress.SETTLED and (task := find_cut_off(view, service)):
        message = "it runs only on nodes that container traffic does not reach; see swarm doctor"
        return fail(view, service, RolloutCause.STUCK, message, task)
    return verdict


def _judge_update(
    view: View, service: Service, status: UpdateStatus, version: int
) -> Verdict | None:
    cause = read_update_report(status).cause
    if status.state.is_paused:
        if cause.is_failure or cause is UpdateCause.HELD_TOO_LONG:
            return _judge_failed_update(view, service, status, version)
        return Verdict(service, Progress.PAUSED)
    if status.state.is_active:
        return Verdict(service, Progress.WORKING)
    return Verdict(service, Progress.SETTLED) if cause is UpdateCause.LEFT_PENDING else None


def _judge_run(view: View, service: Service, since: float, now: float) -> Verdict:
    if schedule_of(service.spec.labels) is not None or has_completed(view, service):
        return Verdict(service, Progress.SETTLED)
    task = find_final_failure(view, service)
    if task is None and not service.spec.task.restart.max_attempts:
        task = _find_loop(service, judge_replicas(view, service, now).values(), since, now)
    if task is not None:
        cause = RolloutCause.MIGRATION_FAILED if service.is_one_off else RolloutCause.TASK_FAILED
        return fail(view, service, cause, "its run has failed", task)
    tasks = list(view.tasks.find("service_id", service.id))
    is_replicated = isinstance(service.spec.mode, ReplicatedMode) or is_job(service.spec.mode)
    if not (tasks or is_replicated or is_global_run_due(view, service)):
        return Verdict(service, Progress.SETTLED)
    if not is_job(service.spec.mode) and not is_awaited(view, service):
        # With `restart: "no"`, it may well be a server.
        running = [row for row in judge_replicas(view, service, now).values() if row.is_running]
        if running and all(row.is_proven for row in running):
            return Verdict(service, Progress.SETTLED)
    is_running = any(task.status.state is TaskState.RUNNING for task in tasks)
    return Verdict(service, Progress.WORKING if is_running else Progress.STARTING)


def _judge_failed_update(
    view: View, service: Service, status: UpdateStatus, version: int
) -> Verdict:
    cause = _CAUSES.get(read_update_report(status).cause, RolloutCause.TASK_FAILED)
    tasks = (t for t in view.tasks.find("service_id", service.id) if t.spec_version >= version)
    task = None if cause is RolloutCause.MIGRATION_FAILED else _choose_evidence(tasks)
    verdict = fail(view, service, cause, status.rollback_cause or status.message, task)
    assert verdict.failure is not None
    is_back = service.spec_version < version and status.state is not UpdateState.ROLLBACK_PAUSED
    return verdict._replace(failure=replace(verdict.failure, is_rolled_back=is_back))


def _judge_tasks(view: View, service: Service, since: float, now: float) -> Verdict:
    """Judge a service that no update watches: it is new or scaled, or its update has completed."""
    spec, replicas = service.spec, judge_replicas(view, service, now)
    running = [row.newest for row in replicas.values() if row.is_running]
    proven = [row.newest for row in replicas.values() if row.is_proven]
    if proven and all(task.status.closed_ports for task in running):
        message = "no task listens on the port of its route"
        return fail(view, service, RolloutCause.REQUESTS_FAILED, message, proven[0])
    tasks = [t for t in view.tasks.find("service_id", service.id) if is_up_to_date(view, t)]
    done = set(map(slot_of, proven))
    if is_meant_to_end(service):
        done |= {slot_of(task) for task in tasks if task.status.state is TaskState.COMPLETE}
    if isinstance(spec.mode, ReplicatedMode):
        is_whole = len(done) >= spec.mode.replicas
    else:
        is_whole = bool(done) or (
            not tasks and has_elapsed(service.updated_at, _PLACED_SECONDS, now)
        )
        # Without a status, the tasks of the former version still await the start of the update.
        due = tasks if service.update_status else view.tasks.find("service_id", service.id)
        is_whole = is_whole and done >= {slot_of(task) for task in due if is_wanted(task)}
    if is_whole:
        return Verdict(service, Progress.SETTLED)
    unproven = (row for slot, row in replicas.items() if slot not in done)
    task = find_final_failure(view, service) or _find_loop(service, unproven, since, now)
    if task is None:
        return Verdict(service, Progress.STARTING)
    message = _EXITS if task.status.state is TaskState.COMPLETE else "its tasks keep ending"
    return fail(view, service, RolloutCause.TASK_FAILED, message, task)


def _find_loop(
    service: Service, replicas: Iterable[ReplicaHealth], since: float, now: float
) -> Task | None:
    """Return a task of a replica that keeps crashing, and has done so again `since`."""
    since = discard_future(since, now)
    for row in replicas:
        # Without a history, only the restarts of a new service show that its tasks exit with 0.
        restarts = row.newest.attempts.restarts if row.newest.attempts else 0
        is_new = service.created_at >= since > 0 and not is_meant_to_end(service)
        is_looping = row.is_looping or (is_new and restarts >= QUICK_CRASHES_MIN)
        last = row.crashes[-1] if row.crashes else row.newest
        if is_looping and last.status.timestamp >= since:
            return last
    return None


def judge_probation(
    view: View, rollout: Rollout, service: Service, outcomes: Outcomes, now: Moment
) -> Verdict:
    """Judge a service again whose rollout has succeeded."""
    version = rollout.versions[service.id]
    if service.spec_version < version:
        return judge_service(view, service, version, rollout.started_at, now.wall)
    is_new = service.spec_version == version and find_creation(view, service) >= rollout.started_at
    is_watched = is_new and is_on_probation(rollout, now.wall)
    if is_watched and service.is_one_off and (task := find_final_failure(view, service)):
        return fail(view, service, RolloutCause.MIGRATION_FAILED, "its run has failed", task)
    if is_watched and (fault := find_fault(view, service, outcomes, now)):
        cause = _CAUSES.get(fault.cause, RolloutCause.TASK_FAILED)
        return fail(view, service, cause, fault.detail, fault.task)
    return Verdict(service, Progress.SETTLED)


def is_on_probation(rollout: Rollout, now: float) -> bool:
    """Tell whether a rollout that has succeeded may still fail."""
    is_recent = not has_elapsed(rollout.ended_at, PROBATION_SECONDS, now)
    return is_recent and rollout.outcome is DeploymentOutcome.SUCCEEDED


def find_unanswered(rollout: Rollout, service: Service) -> Verdict | None:
    """Return the failure of a version whose tasks run, and that has answered no request."""
    is_same = rollout.versions.get(service.id) == service.spec_version
    if not is_same or rollout.outcome is not DeploymentOutcome.FAILED:
        return None
    for failure in rollout.failures:
        is_of_requests = failure.cause is RolloutCause.REQUESTS_FAILED and not failure.task_id
        if is_of_requests and failure.service_id == service.id:
            return Verdict(service, Progress.FAILED, failure)
    return None


def _choose_evidence(tasks: Iterable[Task]) -> Task | None:
    """Prefer a task that has failed, and then one that has run."""

    def rank(task: Task) -> tuple[bool, bool, float, str]:
        return is_ended_by_itself(task), bool(task.status.running_at), task.created_at, task.id

    return max(tasks, key=rank, default=None)


def fail(
    view: View, service: Service, cause: RolloutCause, message: str, task: Task | None
) -> Verdict:
    """Return the verdict on a service that has failed, with a task as its evidence."""
    failure = RolloutFailure(
        service.spec.name, service.id, cause, printable(message, TEXT_CHARACTERS_MAX)
    )
    if task is not None:
        node = view.nodes.get(task.node_id)
        failure = replace(
            failure,
            task_id=task.id,
            node="" if node is None else node.name,
            task_error=printable(task.status.err, TEXT_CHARACTERS_MAX),
            exit_code=task.status.exit_code,
        )
    return Verdict(service, Progress.FAILED, failure)


def find_stuck(view: View, verdicts: Sequence[Verdict], since: float, now: float) -> list[Verdict]:
    """Fail the services that have not started, once no task has changed for their timeout."""
    if any(found.progress not in {Progress.SETTLED, Progress.STARTING} for found in verdicts):
        return []
    starting = [found.service for found in verdicts if found.progress is Progress.STARTING]
    limits = [UPDATE_TIMEOUT.of(service.spec.labels) for service in starting]
    if not limits or not all(limits) or not has_elapsed(since, max(limits), now):
        return []
    tasks = (task for found in verdicts for task in view.tasks.find("service_id", found.service.id))
    if not all(has_elapsed(task.status.timestamp, max(limits), now) for task in tasks):
        return []
    message, stuck = f"it did not start within {max(limits):g} s", []
    for service in starting:
        own = filter(is_wanted, view.tasks.find("service_id", service.id))
        task = min(own, key=lambda row: (row.status.state, row.id), default=None)
        stuck.append(fail(view, service, RolloutCause.STUCK, message, task))
    return stuck


def advance_rollout(
    view: View, rollout: Rollout, verdicts: Sequence[Verdict], now: float
) -> Rollout:
    """Return a rollout with the verdicts on those of its services that still exist.

    A failed one succeeds if its services recover, and one that has succeeded may fail on probation.
    """
    failures = [found.failure for found in verdicts if found.failure]
    if not rollout.ended_at:
        stuck = find_stuck(view, verdicts, rollout.started_at, now)
        failures += [found.failure for found in stuck if found.failure]
    states = {found.progress for found in verdicts}
    present = {found.service.id for found in verdicts}
    is_given_up = any(f.is_rolled_back or f.service_id not in present for f in rollout.failures)
    if failures:
        outcome = DeploymentOutcome.FAILED
    elif states == {Progress.SETTLED} and not is_given_up:
        outcome = DeploymentOutcome.SUCCEEDED
    elif rollout.ended_at:
        outcome = rollout.outcome
    elif Progress.WITHDRAWN in states or not states:
        outcome = DeploymentOutcome.CANCELLED
    else:
        is_paused = Progress.PAUSED in states
        outcome = DeploymentOutcome.PAUSED if is_paused else DeploymentOutcome.ROLLING_OUT
    is_open = outcome in {DeploymentOutcome.ROLLING_OUT, DeploymentOutcome.PAUSED}
    is_over = outcome is DeploymentOutcome.CANCELLED or not states
    return replace(
        rollout,
        outcome=outcome,
        ended_at=rollout.ended_at if is_open or outcome is rollout.outcome else now,
        versions={} if is_over else rollout.versions,
        failures=_merge_failures(rollout.failures, failures),
    )


def _merge_failures(
    known: Iterable[RolloutFailure], found: Sequence[RolloutFailure]
) -> tuple[RolloutFailure, ...]:
    """Keep the first evidence of each service, and that of a migration's last run."""
    merged = {failure.service_id: failure for failure in known}
    for failure in found:
        first = merged.get(failure.service_id)
        if first is not None and first.task_id and first.cause is not RolloutCause.MIGRATION_FAILED:
            merged[failure.service_id] = replace(first, is_rolled_back=failure.is_rolled_back)
        else:
            merged[failure.service_id] = failure
    runs = [f for f in merged.values() if f.cause is RolloutCause.MIGRATION_FAILED]
    # The services that await a failed migration have nothing to add to it.
    waiting = {f.service_id for f in runs if not f.task_id and any(run.task_id for run in runs)}
    return tuple(f for f in merged.values() if f.service_id not in waiting)[:FAILURES_KEPT_MAX]
