"""Decides whether a new version has failed after all, and whether that is its own fault. Pure.

Whatever else could explain a failure excuses the version. The alerts then still report it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import NamedTuple

from manager.health.judge import ReplicaHealth, is_meant_to_end, judge_replicas
from manager.health.related import list_dependencies, list_related
from manager.proxy.reports import find_rollout
from manager.store import View
from manager.store.tasks.slots import is_wanted
from manager.store.tasks.spec_versions import lasting_contents
from proto.containers.archives import parse_archives
from proto.objects import (
    NANOSECONDS,
    FailureCause,
    NodeState,
    Service,
    Task,
    UpdateCause,
    is_job,
    spec_version_id,
    with_contents,
)
from proto.routing.outcomes import FAILURES_MIN, Outcome, Outcomes
from proto.services.choices import MAX_ERROR_RISE
from proto.states import TaskState

PROBATION_SECONDS = 600.0
CRASHES_MIN = 3
"""How often each replica has to crash."""
_WARM_UP_SECONDS = 15.0
"""For how long a task that another service needs may still refuse it."""
_MARGIN_SECONDS = 3.0


class Fault(NamedTuple):
    """What is wrong with a version, and the crashed task that shows it."""

    cause: UpdateCause
    detail: str
    task: Task | None = None


class Moment(NamedTuple):
    """The leader's two clocks."""

    wall: float
    monotonic: float


def find_creation(view: View, service: Service) -> float:
    """Return when a service's present version was stored."""
    row = view.spec_versions.get(spec_version_id(service.id, service.spec_version))
    return service.updated_at if row is None else row.created_at


def find_fault(view: View, service: Service, outcomes: Outcomes, now: Moment) -> Fault | None:
    """Judge a version on probation. `outcomes` forgets the failed requests that are excused."""
    if is_job(service.spec.mode) or service.is_one_off:
        return None
    judged = judge_replicas(view, service, now.wall).values()
    replicas = [row for row in judged if row.newest.node_id or row.failures]
    if replicas and all(_count_own_crashes(row) >= CRASHES_MIN for row in replicas):
        crashes = [task for row in replicas for task in row.crashes[-CRASHES_MIN:]]
        since = min((task.status.running_at or task.created_at for task in crashes), default=0.0)
        if _has_other_cause(view, service, since or find_creation(view, service)):
            return None
        last = max(crashes, key=lambda task: task.status.timestamp, default=None)
        return Fault(UpdateCause.TASK_FAILED, "repeated failures of all its replicas", last)
    return _judge_requests(view, service, replicas, outcomes, now)


def _count_own_crashes(replica: ReplicaHealth) -> int:
    """Leave out what a node has done: its reboot, its lack of memory, a task that it rejects."""
    return replica.failures - sum(
        task.status.state is TaskState.REJECTED
        or task.status.failure in {FailureCause.UNMONITORED, FailureCause.NODE_MEMORY}
        for task in replica.crashes
    )


def _judge_requests(
    view: View,
    service: Service,
    replicas: Collection[ReplicaHealth],
    outcomes: Outcomes,
    now: Moment,
) -> Fault | None:
    outcome = outcomes.read(service.id, find_rollout(service), now.monotonic)
    status = service.update_status
    is_rolling_out = status is not None and status.state.is_active
    if not outcome.failed or is_rolling_out or not is_untried(view, service):
        return None
    if (
        clears(service, outcome)
        or not all(_is_heard(view, row.newest) for row in replicas)
        or _has_other_cause(view, service, now.wall - _WARM_UP_SECONDS)
    ):
        outcomes.excuse(service.id)
        return None
    # Requests fail before their node is found to be lost.
    spec = view.require_cluster().spec
    silence = spec.dispatcher_heartbeat_ns / NANOSECONDS * spec.dispatcher_heartbeats_missed_max
    if outcome.failed < FAILURES_MIN or outcome.failing_seconds < silence + _MARGIN_SECONDS:
        return None
    return Fault(UpdateCause.REQUESTS_FAILED, describe_unanswered(outcome.failed))


def is_untried(view: View, service: Service) -> bool:
    """Tell whether failed requests would count against a service's version, by what is stored."""
    row = view.spec_versions.get(spec_version_id(service.id, service.spec_version))
    # Without an update, a later version has only changed labels or the like.
    is_new = service.update_status is not None or service.previous_spec is None
    is_judged = MAX_ERROR_RISE.of(service.spec.labels) < 1
    return is_new and is_judged and row is not None and not row.is_cleared


def clears(service: Service, outcome: Outcome) -> bool:
    """Tell whether requests show that a version's failed ones cannot end its probation."""
    return outcome.has_answered or outcome.failing_predecessor == service.previous_spec_version > 0


def lacks_dependency(view: View, service: Service, moment: float) -> bool:
    """Tell whether a declared dependency or a database of its stack was down at or after a moment.

    This excuses failures during a rollout. Other services do not, or one that always crashes would
    let every broken version of its stack through.
    """
    declared = list_dependencies(view, service)
    since = max(moment - _WARM_UP_SECONDS, find_creation(view, service))
    for other in _list_needed(view, service):
        states = {task.status.state for task in view.tasks.find("service_id", other.id)}
        is_needed = other.spec.task.container.keeps_writes or (states and other.id in declared)
        is_run = is_job(other.spec.mode) or other.is_one_off
        is_done = is_run or (TaskState.COMPLETE in states and is_meant_to_end(other))
        if is_needed and not is_done and not _is_up(view, other, since):
            return True
    return False


def _is_up(view: View, service: Service, since: float) -> bool:
    return any(
        is_wanted(task)
        and task.status.state is TaskState.RUNNING
        and task.status.running_at <= since
        and _is_heard(view, task)
        for task in view.tasks.find("service_id", service.id)
    )


def describe_unanswered(failed: int) -> str:
    """Say that a version has only failed."""
    return f"the new version failed {failed} requests, and answered none"


def _is_heard(view: View, task: Task) -> bool:
    node = view.nodes.get(task.node_id)
    return node is not None and node.status.state is NodeState.READY and node.absence is None


def _has_other_cause(view: View, service: Service, since: float) -> bool:
    """Tell whether something that a service needs has changed after it, or was down `since`."""
    previous = service.previous_spec
    if previous is not None and with_contents(previous, _find_renewed(service)) != previous:
        return True
    created_at = find_creation(view, service)
    for other in _list_needed(view, service):
        has_data = other.spec.task.container.keeps_writes
        if (has_data or other.is_one_off) and other.spec_version > service.spec_version:
            return True
        if is_job(other.spec.mode) or other.is_one_off:
            continue
        tasks = list(view.tasks.find("service_id", other.id))
        has_ended = any(task.status.state is TaskState.COMPLETE for task in tasks)
        is_done = has_ended and is_meant_to_end(other) and not has_data
        is_unused = not (tasks or has_data) and other.updated_at < created_at
        if is_done or is_unused:
            continue
        # A database that was restarted may have been restored.
        is_earlier = has_data and other.spec_version < service.spec_version
        if not _is_up(view, other, created_at if is_earlier else since):
            return True
    return False


def _find_renewed(service: Service) -> dict[str, int]:
    """Return the lasting contents. A deployment's configs and project files are its version."""
    contents, container = lasting_contents(service), service.spec.task.container
    if service.reverting_version != service.spec_version:
        return contents
    parts = {name for archive in parse_archives(container.labels) for name in archive.parts}
    passwords = {ref.secret_id for ref in container.secrets if ref.secret_name not in parts}
    return {key: number for key, number in contents.items() if key in passwords}


def _list_needed(view: View, service: Service) -> Iterator[Service]:
    """Yield the services that one may need, although many files declare none.

    Those without data that were deployed with it are left out, or two with the same broken image
    would excuse each other.
    """
    declared = list_dependencies(view, service)
    for other in filter(None, map(view.services.get, sorted(list_related(view, service)))):
        is_twin = other.spec_version == service.spec_version
        is_twin = is_twin and not other.spec.task.container.keeps_writes
        is_client = service.id in list_dependencies(view, other)
        if other.id in declared or not (is_twin or is_client or other.run_of):
            yield other
