"""Decides whether a service has to wait for another one before its first tasks start. Pure.

A service waits (`proto/services/dependencies.py`) until the first of its tasks has been given to a
node.
After that, restarts and further replicas do not wait, but for two cases in which the other service
has to have a condition, and not only comes first:

- None of the tasks runs, for example since the whole cluster was started again. Then they wait
  until the other service runs, for `ORDER_SECONDS_MAX` at most. The store still has the tasks of
  nodes that have not come back as running, so only those count whose nodes have reported.
- An update is about to begin. It waits until that of the other service has ended, or until a job
  has completed; `update` pauses it if that takes too long, or at once if the job has failed. The
  next run of a one-off service waits in the same way.

A service that takes over the volumes of a removed one waits for the end of that one's tasks.
After a restore from a backup target, a service waits for the restore of its volumes.

Nothing has to be stored about it, and a new leader comes to the same decision.

No service waits for ever for something that nobody is going to start:

- A service that is not there is waited for until `ORDER_SECONDS_MAX` after the creation of the one
  that waits. The client that deploys the stack may still be about to create it.
- A service without replicas is not waited for.
- A global service for which there is no node has no task. It is waited for until the same time,
  unless it is one-off and its nodes are only drained or down.
- Of services that wait for each other in a cycle, the first one goes on after that time.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from math import inf

import msgspec

from manager.orchestrator.plan import has_had_node, is_over
from manager.store import View
from manager.store.backup_sets import find_awaited_volume, find_restored_nodes, is_isolated
from manager.store.database_changes import await_change, list_changing
from manager.store.tasks.completion import (
    find_final_failure,
    has_completed,
    is_awaited,
    is_global_run_due,
    list_present_versions,
)
from manager.store.tasks.slots import is_wanted
from manager.store.volumes.replicated.rows import has_only_own_drivers, is_up
from proto.access.collections import ROOT
from proto.ids import NodeID, ServiceID
from proto.objects import (
    GlobalJobMode,
    GlobalMode,
    ReplicatedJobMode,
    ReplicatedMode,
    RestartCondition,
    RetiringService,
    Service,
    ServiceMode,
    Task,
    UpdateCause,
    WaitKind,
    is_job,
    ownership_of,
    spec_version_id,
)
from proto.parsing.names import NAMESPACE_LABEL
from proto.services.causes import (
    read_update_cause,
)
from proto.services.choices import UPDATE_TIMEOUT
from proto.services.dependencies import ORDER_SECONDS_MAX, Condition, dependencies_of, runs_once
from proto.services.waits import Awaited, Blocks, Wait, await_volume, make_wait
from proto.states import TaskState

_KINDS = {
    Condition.HEALTHY: WaitKind.SERVICE_HEALTH,
    Condition.COMPLETED: WaitKind.SERVICE_COMPLETION,
}
_TASKS = Blocks.PLACE | Blocks.START
_LIMIT = f", for at most {ORDER_SECONDS_MAX:.0f} s"

HEARD_SECONDS = 1.0
"""How often a waiting service looks again when no change of a task will tell it to."""


class HeardNodes:
    """Knows of which nodes the stored tasks are those that they have reported to this leader."""

    def __init__(self, has_session: Callable[[NodeID], bool]) -> None:
        """Ask `has_session` whether a node is connected."""
        self._has_session = has_session
        self._missed_at: dict[NodeID, float] = {}

    def has(self, node_id: NodeID, now: float) -> bool:
        """Tell whether a node is connected and has had the time to report; `now` is monotonic."""
        if not self._has_session(node_id):
            self._missed_at[node_id] = now
            return False
        if node_id in self._missed_at and now - self._missed_at[node_id] < 2 * HEARD_SECONDS:
            return False
        self._missed_at.pop(node_id, None)
        return True


def find_start_wait(
    view: View,
    service_id: ServiceID,
    now: float,
    is_heard: Callable[[NodeID], bool] = lambda _: True,
) -> Wait | None:
    """Return what a service's tasks have to wait for; None if they may start.

    `is_heard` tells whether the stored states of a node's tasks can be believed.
    """
    service = view.services.get(service_id)
    if service is None:
        return None
    if is_isolated(view) and (wait := _find_trial_wait(view, service, now)):
        return wait
    if view.services.keys("run_of") and (wait := _find_run_wait(view, service, now)):
        return wait
    other, volume = (
        _find_service_wait(view, service, now, is_heard),
        find_awaited_volume(view, service),
    )
    if holders := _list_removed_holders(view, service):
        # The volumes of a task that serves are bound, so its successor finds their node.
        may_prepare = has_only_own_drivers(service.spec.task)
        is_only_wait = other is None and volume is None
        is_early = (
            may_prepare
            and is_only_wait
            and all(key in view.table(RetiringService) for key in holders)
        )
        wait = make_wait(WaitKind.REMOVED_SERVICE, Blocks.START if is_early else _TASKS)
        return msgspec.structs.replace(wait, recheck_at=now + HEARD_SECONDS)
    if volume is not None:
        wait = make_wait(WaitKind.BACKUP_RESTORE, _TASKS, await_volume(volume.name))
        is_by_node = other is None and isinstance(service.spec.mode, GlobalMode)
        exempt = find_restored_nodes(view, service) if is_by_node else frozenset()
        return msgspec.structs.replace(wait, recheck_at=now + HEARD_SECONDS, exempt_nodes=exempt)
    return other


def _find_trial_wait(view: View, service: Service, now: float) -> Wait | None:
    from manager.store.services.trial_isolation import find_way_out  # noqa: PLC0415 -- only in a trial

    if reason := find_way_out(view, service.spec.task):
        wait = make_wait(WaitKind.TRIAL, _TASKS, detail=reason)
        return msgspec.structs.replace(wait, recheck_at=now + HEARD_SECONDS)
    return None


def _find_run_wait(view: View, service: Service, now: float) -> Wait | None:
    from manager.store.volumes.single_writer import find_held_mount  # noqa: PLC0415 -- only during `swarm run`

    if service.spec.task.container.mounts and (source := find_held_mount(view, service)):
        wait = make_wait(WaitKind.RUN, _TASKS, detail=source)
        return msgspec.structs.replace(wait, recheck_at=now + HEARD_SECONDS)
    return None


def _find_service_wait(
    view: View, service: Service, now: float, is_heard: Callable[[NodeID], bool]
) -> Wait | None:
    if not dependencies_of(service.spec.labels):
        return None
    if _has_begun(view, service.id) or is_paused_by_gate(service):
        return _find_restart_wait(view, service, now, is_heard)
    return next(list_first_waits(view, service, now), None)


def is_paused_by_gate(service: Service) -> bool:
    """Tell whether a service's update was paused because an awaited service has failed."""
    return read_update_cause(service.update_status) is UpdateCause.SERVICE_FAILED


def _await_service(
    kind: WaitKind,
    service: Service,
    name: str,
    other: Service | None,
    *,
    blocks: Blocks = _TASKS,
    failure: str = "",
    until: float | None = None,
) -> Wait:
    """Return the wait of a service for the one that its label calls `name`."""
    awaited = Awaited("service", "" if other is None else other.id, name)
    detail = (failure and f", but service {failure}") + ("" if until is None else _LIMIT)
    wait = make_wait(kind, blocks, awaited, detail=detail, until=until)
    return msgspec.structs.replace(wait, names=_names(service, name), failure=failure)


def list_first_waits(view: View, service: Service, now: float) -> Iterator[Wait]:
    """Yield what a service waits for of which no task has been given to a node yet."""
    until = service.created_at + ORDER_SECONDS_MAX
    # After a change of the leader the clock may be behind the one that wrote the time of creation.
    is_early = service.created_at <= now < until
    for name, condition in dependencies_of(service.spec.labels).items():
        other, failure = _find(view, service, name), ""
        if other is None:
            kind, is_limited = WaitKind.SERVICE_CREATION, True
        elif _is_met(view, other, condition):
            continue
        else:
            kind = _KINDS.get(condition, WaitKind.SERVICE_START)
            if condition is Condition.COMPLETED:
                failure = _describe_failure(view, other)
            is_strict = condition is not Condition.ORDER
            is_limited = (
                not is_strict
                or (_is_nowhere(view, other) and not is_global_run_due(view, other))
                or _is_waiting_for(view, other, service.id)
            )
        if is_early or not is_limited:
            end = until if is_limited else None
            yield _await_service(kind, service, name, other, failure=failure, until=end)


def _list_removed_holders(view: View, service: Service) -> list[str]:
    kinds = {"volume", "bind"} if len(view.table(RetiringService)) else {"volume"}
    if not any(mount.type in kinds for mount in service.spec.task.container.mounts):
        return []
    from manager.store.volumes.holders import list_removed_holders  # noqa: PLC0415 -- only then

    return list(list_removed_holders(view, service))


def _find_restart_wait(
    view: View, service: Service, now: float, is_heard: Callable[[NodeID], bool]
) -> Wait | None:
    """Return what a service that has run before waits for while none of its tasks is under way."""
    if is_job(service.spec.mode):
        return None
    created = []
    for task in filter(is_wanted, view.tasks.find("service_id", service.id)):
        if task.status.state.is_terminal:
            continue
        if is_over(task) or task.desired_state is TaskState.READY:
            created.append(task.created_at)
        elif is_heard(task.node_id):
            return None
    since = min(created, default=now)  # Without any, this pass may create one.
    until = since + ORDER_SECONDS_MAX
    if not since <= now < until:
        return None
    for name, other, condition in _conditions(view, service):
        if condition is not Condition.COMPLETED and not _is_up(view, other, condition, is_heard):
            wait = _await_service(WaitKind.SERVICE_RUNNING, service, name, other, until=until)
            if _is_up(view, other, condition):
                # No task changes if the node comes back and still has it.
                until = min(until, now + HEARD_SECONDS)
            return msgspec.structs.replace(wait, recheck_at=until)
    return None


def find_update_wait(view: View, service_id: ServiceID) -> Wait | None:
    """Return what an update of a service has to wait for before it replaces the first task."""
    service = view.services.get(service_id)
    if service is None:
        return None
    waits = list_update_waits(view, service)
    if not waits:
        return None
    since = waits[0].since
    if UPDATE_TIMEOUT.label not in service.spec.labels:
        since = max(since, _find_end_of_migrations(view, service))
    # Any of them may fail first.
    names = tuple(name for wait in waits for name in wait.names)
    return msgspec.structs.replace(waits[0], names=names, since=since)


def _find_end_of_migrations(view: View, start: Service) -> float:
    """Return when the last migration before a service has completed; infinity while one runs."""
    seen, rest, end = {start.id}, [start], 0.0
    while rest:
        for _, other, _ in _conditions(view, rest.pop()):
            if other.id in seen:
                continue
            seen.add(other.id)
            rest.append(other)
            is_migration = other.is_one_off and is_awaited(view, other)
            for task in view.tasks.find("service_id", other.id) if is_migration else ():
                if task.status.state is TaskState.COMPLETE:
                    end = max(end, task.status.timestamp)
                elif task.status.state is TaskState.RUNNING and is_up(view, task.node_id):
                    return inf
    return end


def list_update_waits(view: View, service: Service) -> list[Wait]:
    """Return all that its update waits for, beginning with databases, which have no timeout."""
    gates = (
        await_change(database, row, Blocks.UPDATE | Blocks.PLACE)
        for row in list_changing(view, service)
        if (database := view.services.get(row.service_id)) is not None
        if database.id == service.id or not _is_in_cycle(view, database, service.id)
        if service.is_one_off or not is_job(service.spec.mode)
    )
    unlimited = (msgspec.structs.replace(gate, since=inf) for gate in gates)
    return [*unlimited, *list_dependency_waits(view, service)]


def list_dependency_waits(view: View, service: Service) -> list[Wait]:
    """Return those for its dependencies, the failures and then the gates first."""
    found = (
        _find_wait_for(view, service, name, other, condition)
        for name, other, condition in _list_update_conditions(view, service)
        # In a cycle both updates would wait for each other.
        if not _is_in_cycle(view, other, service.id)
    )
    return sorted(filter(None, found), key=lambda wait: (not wait.failure, not wait.is_gate))


def _list_update_conditions(view: View, service: Service) -> list[tuple[str, Service, Condition]]:
    if service.is_one_off or not is_job(service.spec.mode):
        return list(_conditions(view, service))
    found = _conditions(view, service) if service.job_schedule is None else ()
    return [(name, other, condition) for name, other, condition in found if other.is_one_off]


def _find_wait_for(
    view: View, service: Service, name: str, other: Service, condition: Condition
) -> Wait | None:
    is_run = condition is Condition.COMPLETED
    failure = ""
    if is_run:
        failure = _describe_rollback(view, service, other) or _describe_failure(view, other)
    if _is_being_updated(view, other):
        kind = WaitKind.SERVICE_UPDATE
    elif failure or not _is_up(view, other, condition):
        kind = WaitKind.SERVICE_COMPLETION if is_run else WaitKind.SERVICE_RUNNING
    else:
        return None
    blocks = Blocks.UPDATE | Blocks.PLACE if is_run or service.is_one_off else Blocks.UPDATE
    wait = _await_service(kind, service, name, other, blocks=blocks, failure=failure)
    return msgspec.structs.replace(wait, since=_find_end_of_earlier_run(view, other))


def _find_end_of_earlier_run(view: View, service: Service) -> float:
    """Return when the run before a migration's present one ended, which has its own timeout."""
    if not service.is_one_off:
        return 0.0
    versions = list_present_versions(view, service)
    earlier = (
        t for t in view.tasks.find("service_id", service.id) if t.spec_version not in versions
    )
    ends = (
        task.status.timestamp if is_over(task) or not is_up(view, task.node_id) else inf
        for task in earlier
    )
    return max(ends, default=0.0)


def _is_being_updated(view: View, service: Service) -> bool:
    """Tell whether a service has an unfinished update, perhaps one that its next pass begins."""
    if (status := service.update_status) is not None:
        return status.state.is_active or status.state.is_paused
    is_new = service.previous_spec is None and not service.served_version
    if is_new or service.is_one_off or is_job(service.spec.mode):
        return False
    versions, tasks = (
        list_present_versions(view, service),
        view.tasks.find("service_id", service.id),
    )
    return any(is_wanted(task) and task.spec_version not in versions for task in tasks)


def _describe_rollback(view: View, service: Service, other: Service) -> str:
    """Say so if an awaited service has gone back instead of completing."""
    own, status = service.update_status, other.update_status
    if status is None or not status.state.is_rollback:
        return ""
    if other.is_one_off:
        tasks = view.tasks.find(
            "spec_version", spec_version_id(other.id, other.previous_spec_version)
        )
        is_missed = not any(task.status.state is TaskState.COMPLETE for task in tasks)
    else:
        is_missed = own is not None and (status.started_at or 0.0) >= (own.started_at or 0.0)
    return f"{other.spec.name} was rolled back" if is_missed else ""


def _describe_failure(view: View, start: Service) -> str:
    """Name a service that has failed for good: this one, or one whose completion it awaits."""
    seen, rest = {start.id}, [start]
    while rest:
        service = rest.pop()
        if (task := find_final_failure(view, service)) is not None:
            cause = task.status.err or "it was stopped before it completed"
            return f"{service.spec.name} has failed (task {task.id}): {cause}"
        for _, other, condition in (
            () if has_completed(view, service) else _conditions(view, service)
        ):
            if condition is Condition.COMPLETED and other.id not in seen:
                seen.add(other.id)
                rest.append(other)
    return ""


def list_migrations(view: View, service: Service) -> list[Service]:
    """Return the services whose completion a service awaits."""
    return [other for _, other, kind in _conditions(view, service) if kind is Condition.COMPLETED]


def _conditions(view: View, service: Service) -> Iterator[tuple[str, Service, Condition]]:
    """Yield the services that have to have a condition, with the names that the label has."""
    for name, condition in dependencies_of(service.spec.labels).items():
        other = _find(view, service, name)
        if condition is not Condition.ORDER and other is not None and other.id != service.id:
            yield name, other, condition


def _is_up(
    view: View,
    other: Service,
    condition: Condition,
    is_heard: Callable[[NodeID], bool] = lambda _: True,
) -> bool:
    """Tell whether a service runs now, or has done its work."""
    if _is_empty(other.spec.mode) or other.is_skipped:
        return True
    if _is_nowhere(view, other):
        return not is_global_run_due(view, other)
    tasks = list(view.tasks.find("service_id", other.id))
    if condition is Condition.COMPLETED or is_job(other.spec.mode):
        return has_completed(view, other)
    if runs_once(other.spec.labels) and not any(map(is_wanted, tasks)):
        return _is_met(view, other, condition)  # It has ended, and nothing restarts it.
    return any(_is_healthy(task, is_for_ever=False) and is_heard(task.node_id) for task in tasks)


def _names(service: Service, name: str) -> tuple[str, ...]:
    """Return the names that a dependency may have: first the one in the service's own stack."""
    stack = service.spec.labels.get(NAMESPACE_LABEL)
    return (f"{stack}_{name}", name) if stack else (name,)


def _find(view: View, service: Service, name: str) -> Service | None:
    """Return a dependency. One of another collection counts as missing, to hide its state."""
    own = ownership_of(service.spec.task).collection
    found = (row for full in _names(service, name) for row in view.services.find("name", full))
    return next(
        (row for row in found if own in {ROOT, ownership_of(row.spec.task).collection}), None
    )


def _has_begun(view: View, service_id: ServiceID) -> bool:
    """Tell whether a task of the service has been given to a node."""
    tasks = view.tasks.find("service_id", service_id)
    return any(map(has_had_node, tasks))


def _is_met(view: View, other: Service, condition: Condition) -> bool:
    if _is_empty(other.spec.mode) or other.is_skipped:
        return True
    tasks = view.tasks.find("service_id", other.id)
    if condition is Condition.COMPLETED:
        return has_completed(view, other)
    if condition is not Condition.HEALTHY:
        return any(
            task.status.pid or task.status.running_at or task.status.state is TaskState.COMPLETE
            for task in tasks
        )
    is_for_ever = (
        not is_job(other.spec.mode) and other.spec.task.restart.condition is RestartCondition.ANY
    )
    return any(_is_healthy(task, is_for_ever=is_for_ever) for task in tasks)


def _is_empty(mode: ServiceMode) -> bool:
    match mode:
        case ReplicatedMode():
            return mode.replicas == 0
        case ReplicatedJobMode():
            return mode.total_completions == 0
        case _:
            return False


def _is_nowhere(view: View, other: Service) -> bool:
    """Tell whether a global service has no task: it is new, or no node is eligible."""
    is_global = isinstance(other.spec.mode, GlobalMode | GlobalJobMode)
    return is_global and not any(view.tasks.find("service_id", other.id))


def _is_healthy(task: Task, *, is_for_ever: bool) -> bool:
    """Tell whether a task serves. It is RUNNING only after its health check has succeeded.

    A task that is not to run for ever may have done its work before anybody saw it run.
    """
    if task.status.state is TaskState.COMPLETE:
        return not is_for_ever
    return task.status.state is TaskState.RUNNING and task.desired_state is TaskState.RUNNING


def _is_waiting_for(view: View, start: Service, service_id: ServiceID) -> bool:
    """Tell whether a service waits for another one, directly or through others."""

    def awaited(service: Service) -> Iterator[Service]:
        if not _has_begun(view, service.id):
            for name in dependencies_of(service.spec.labels):
                other = _find(view, service, name)
                if other is not None:
                    yield other

    return _leads_to(start, service_id, awaited)


def _is_in_cycle(view: View, start: Service, service_id: ServiceID) -> bool:
    """Tell whether an update of `start` waits for one of another service, perhaps through others.

    Jobs wait only for completions, unless they are one-off.
    """

    def awaited(service: Service) -> Iterator[Service]:
        return (other for _, other, _ in _list_update_conditions(view, service))

    return _leads_to(start, service_id, awaited)


def _leads_to(
    start: Service, service_id: ServiceID, awaited: Callable[[Service], Iterable[Service]]
) -> bool:
    """Tell whether the services that others await lead from one to another."""
    seen, rest = {start.id}, [start]
    while rest:
        service = rest.pop()
        if service.id == service_id:
            return True
        for other in awaited(service):
            if other.id not in seen:
                seen.add(other.id)
                rest.append(other)
    return False


class Dependents:
    """The services that wait for others, by the names of those."""

    def __init__(self) -> None:
        """Begin without any."""
        self._names: dict[ServiceID, tuple[str, ...]] = {}
        self._services: dict[str, dict[ServiceID, None]] = {}

    def set(self, service_id: ServiceID, obstacle: Wait | None) -> None:
        """Take down what a service waits for now."""
        for name in self._names.pop(service_id, ()):
            waiting = self._services[name]
            del waiting[service_id]
            if not waiting:
                del self._services[name]
        if obstacle is not None:
            names = tuple(dict.fromkeys(name.lower() for name in obstacle.names))
            self._names[service_id] = names
            for name in names:
                self._services.setdefault(name, {})[service_id] = None

    def __bool__(self) -> bool:
        """Tell whether any service waits."""
        return bool(self._names)

    def of(self, name: str) -> tuple[ServiceID, ...]:
        """Return the services that wait for the one with this name."""
        return tuple(self._services.get(name.lower(), ()))


def join_names(first: Wait | None, second: Wait | None) -> Wait | None:
    """Return a wait with the names of both, for `Dependents`."""
    if first is None or second is None:
        return first or second
    return msgspec.structs.replace(first, names=first.names + second.names)
