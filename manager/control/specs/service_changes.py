"""Computes a service after its creation, update or rollback, and counts its tasks. Pure.

A service's `spec_version` is the version of its spec that its tasks shall have. An update raises it
only if tasks may have to be replaced, because the task template or a published port changed;
`scheduler.replacement` decides that. After a change of replicas, labels or update settings it stays
the same, and so do the tasks.

An update that leaves `spec_version` as it is does not disturb an earlier one that is still
replacing tasks or is paused. That one goes on as before, keeps monitoring its tasks, and can still
be rolled back. In Docker Swarm all this is lost: there a paused update of a broken version resumes
when somebody scales the service.

New credentials for the registry raise `spec_version` without a change of the template. Tasks that
have their image stay, and those that were rejected are replaced at once. They also end the pause of
an update, which may have failed for want of them.

A new content of a secret or config does not end a pause, since it says nothing about the version
that has failed. Tasks that would be replaced because of it wait as well.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from typing import assert_never

import msgspec

from manager.allocator.endpoints import allocate_endpoint, with_network_ids
from manager.control.specs.file_references import with_file_ids
from manager.control.specs.registry_auth import AuthSource
from manager.health.judge import is_paused_by_failure
from manager.store import View
from manager.store.tasks.completion import has_completed
from manager.store.tasks.spec_versions import is_up_to_date, lasting_contents, present_version
from manager.store.volumes.locations import inherit_data
from proto.errors import NotImplementedYetError, PreconditionError
from proto.ids import ServiceID
from proto.objects import (
    GlobalJobMode,
    GlobalMode,
    NodeState,
    RegistryAuth,
    ReplicatedJobMode,
    ReplicatedMode,
    Service,
    ServiceSpec,
    ServiceSpecVersion,
    Task,
    UpdateCause,
    UpdateReport,
    UpdateState,
    UpdateStatus,
    contents_of,
    is_job,
    with_contents,
)
from proto.services.restarts import is_replaced, restart_delay_seconds
from proto.services.schedules import is_in_progress
from proto.services.updatereports import with_report
from proto.sessions.assignments import may_share_auth
from proto.states import TaskState
from scheduler import Difference, difference_of, differs_in_contents, eligible

_FAILED = frozenset({TaskState.FAILED, TaskState.REJECTED})


class ServiceStatus(msgspec.Struct, frozen=True, kw_only=True):
    """How many tasks of a service are running, are desired, and (of a job) have completed.

    Attributes:
        retry_at: when the next task starts in the place of one that has failed, in seconds since
            the epoch; 0 if none waits.
    """

    running_tasks: int = 0
    desired_tasks: int = 0
    completed_tasks: int = 0
    retry_at: float = 0.0


def created(
    view: View,
    service_id: ServiceID,
    spec: ServiceSpec,
    *,
    version: int,
    registry_auth: RegistryAuth | None = None,
) -> Service:
    """Return a new service with its ports and addresses.

    Args:
        view: the state of the cluster.
        service_id: the new service's ID.
        spec: its spec.
        version: the number of its first spec version.
        registry_auth: the credentials for the registry of its image.

    Raises:
        SwarmError: one of the errors of `with_network_ids`, `with_file_ids`, `allocate_endpoint`.
    """
    spec = with_file_ids(view, with_network_ids(view, spec))
    endpoint = allocate_endpoint(view, service_id, spec)
    service = Service(
        id=service_id,
        spec=spec,
        spec_version=version,
        endpoint=endpoint,
        registry_auth=registry_auth,
    )
    return inherit_data(view, service)


def refuse_identity_change(old: ServiceSpec, new: ServiceSpec) -> None:
    """Refuse an update that changes the name or the mode of a service.

    Raises:
        NotImplementedYetError: one of them would change. Docker answers with status 501 as well.
    """
    if new.name != old.name:
        raise NotImplementedYetError(
            f"renaming services is not supported: service {old.name} cannot become {new.name!r}"
        )
    if type(new.mode) is not type(old.mode):
        raise NotImplementedYetError(
            f"service mode change is not allowed: remove service {old.name} and create it again"
        )


def completed_spec(view: View, spec: ServiceSpec, former: ServiceSpec) -> ServiceSpec:
    """Return a service's new spec as it is stored, with the IDs of networks, secrets and configs.

    It keeps the former spelling of the default isolation, which the API always shows as `default`.
    """
    container, isolation = spec.task.container, former.task.container.isolation
    if container.isolation != isolation and {container.isolation, isolation} <= {"", "default"}:
        container = msgspec.structs.replace(container, isolation=isolation)
        task = msgspec.structs.replace(spec.task, container=container)
        spec = msgspec.structs.replace(spec, task=task)
    return with_file_ids(view, with_network_ids(view, spec), former)


def updated(
    view: View,
    service: Service,
    spec: ServiceSpec,
    *,
    version: int,
    registry_auth: RegistryAuth | AuthSource | None = AuthSource.SPEC,
) -> Service:
    """Return a service with a new spec; errors are as in `created`.

    Args:
        view: the state of the cluster.
        service: the service until now.
        spec: its new spec.
        version: the number of the new spec version, if there has to be one.
        registry_auth: the new credentials for the registry, or which of the stored ones to keep.

    Raises:
        PreconditionError: the credentials of the previous spec are wanted, and there is none.
    """
    spec = completed_spec(view, spec, service.spec)
    endpoint = allocate_endpoint(view, service.id, spec, service.endpoint)
    registry_auth = auth_after(service, registry_auth, spec)
    changed = msgspec.structs.replace(
        service, spec=spec, endpoint=endpoint, registry_auth=registry_auth
    )
    if is_job(spec.mode):
        return _run_again(changed, service, version)
    is_same_auth = registry_auth == service.registry_auth
    if spec == service.spec and is_same_auth:
        return changed
    is_same = difference_of(service.spec, spec) is Difference.NONE
    status = service.update_status
    is_paused = status is not None and status.state.is_paused
    if is_same and _is_being_updated(view, service) and (is_same_auth or not is_paused):
        return _with_way_back(changed, service)
    keeps_version = is_same and is_same_auth
    is_swap = difference_of(service.spec, spec) is Difference.CONTENTS
    has_new_contents = is_swap or differs_in_contents(service.spec, spec)
    is_active = status is not None and status.state.is_active
    # Swapped contents replace no task. So an update or a rollback goes on, and clients that wait
    # for it hear how it ends. A paused one stays paused, also if the contents are not swapped.
    keeps_status = (is_swap and is_active) or (has_new_contents and is_paused)
    changed = msgspec.structs.replace(
        changed,
        spec_version=service.spec_version if keeps_version else version,
        update_status=status if keeps_status and is_same_auth else None,
    )
    state = status.state if status is not None else None
    is_undecided = has_new_contents or (status is not None and status.is_first_batch)
    if service.previous_spec and (
        state is UpdateState.PAUSED or (is_undecided and state is UpdateState.UPDATING)
    ):
        # The present version has failed, or may still fail, so a rollback must lead to the one
        # before it.
        return changed
    if is_swap and not _keeps_tasks(service.previous_spec, service.spec):
        # Who rolls the service back wants the former image, not the former password.
        return changed
    return msgspec.structs.replace(
        changed,
        previous_spec=service.spec,
        previous_spec_version=service.spec_version,
        previous_registry_auth=service.registry_auth,
        deployed_contents={},
    )


def deployed(former: Service, service: Service) -> Service:
    """Return a service that a stack's deployment has `updated`, given the service before that.

    It remembers the contents that came with a new template, so that a rollback takes both back. A
    deployment also ends a pause after a failure if it changes only contents: they may be the fix.
    """
    before, known = contents_of(former.spec), service.deployed_contents
    has_new_template = not _keeps_tasks(former.spec, service.spec)
    contents = {
        file_id: number
        for file_id, number in contents_of(service.spec).items()
        if file_id in known or (has_new_template and before.get(file_id, number) != number)
    }
    status = service.update_status
    if is_paused_by_failure(service) and service.spec_version != former.spec_version:
        status = None
    return msgspec.structs.replace(service, deployed_contents=contents, update_status=status)


def _keeps_tasks(old: ServiceSpec | None, new: ServiceSpec) -> bool:
    """Tell whether two specs differ in the contents of secrets and configs at most."""
    if old is None or difference_of(old, new) is Difference.NONE:
        return True
    return differs_in_contents(old, new)


def _run_again(changed: Service, service: Service, version: int) -> Service:
    """Return a job with a new version of its spec, which runs it again, whatever has changed.

    Source: swarmkit manager/controlapi counts the `JobIteration` up with each update.
    """
    return msgspec.structs.replace(
        changed,
        spec_version=version,
        previous_spec=service.spec,
        previous_spec_version=service.spec_version,
        previous_registry_auth=service.registry_auth,
        update_status=None,
    )


def auth_after(
    service: Service | None, given: RegistryAuth | AuthSource | None, spec: ServiceSpec
) -> RegistryAuth | None:
    """Return the credentials that a service has with a new spec; `service` is None if it is new."""
    if not isinstance(given, AuthSource):
        return given
    return None if service is None else _stored_auth(service, spec, given)


def _stored_auth(service: Service, spec: ServiceSpec, source: AuthSource) -> RegistryAuth | None:
    """Return the stored credentials, unless the new image may not have them."""
    auth, former = service.registry_auth, service.spec
    if source is AuthSource.PREVIOUS_SPEC:
        if service.previous_spec is None:
            raise _no_previous_spec(service)
        auth, former = service.previous_registry_auth, service.previous_spec
    return auth if may_share_auth(former.task, spec.task) else None


def _no_previous_spec(service: Service) -> PreconditionError:
    return PreconditionError(f"service {service.spec.name} does not have a previous spec")


def _is_being_updated(view: View, service: Service) -> bool:
    """Tell whether an update is in progress or paused, or will begin because tasks are outdated."""
    status = service.update_status
    if status is not None:
        return status.state.is_active or status.state.is_paused
    return service.previous_spec_version != service.spec_version and any(
        task.desired_state <= TaskState.RUNNING and not is_up_to_date(view, task)
        for task in view.tasks.find("service_id", service.id)
    )


def _with_way_back(changed: Service, service: Service) -> Service:
    """Carry the changes that a user makes while an update is in progress over to the previous spec.

    For example, a user who scales a service during an update, and then rolls the update back, wants
    the former image but not the former number of replicas, nor a password that was replaced.

    Args:
        changed: the service with the new spec.
        service: the service until now.
    """
    previous, old, spec = service.previous_spec, service.spec, changed.spec
    if previous is None:
        return changed
    auth = service.previous_registry_auth
    if changed.registry_auth != service.registry_auth and may_share_auth(spec.task, previous.task):
        auth = changed.registry_auth
    way_back = msgspec.structs.replace(
        previous,
        labels=previous.labels if spec.labels == old.labels else spec.labels,
        mode=previous.mode if spec.mode == old.mode else spec.mode,
        update=previous.update if spec.update == old.update else spec.update,
        rollback=previous.rollback if spec.rollback == old.rollback else spec.rollback,
    )
    return msgspec.structs.replace(changed, previous_spec=way_back, previous_registry_auth=auth)


def rolled_back(view: View, service: Service, *, now: float, version: int) -> Service:
    """Return a service with its previous spec; the present one becomes the previous one.

    Args:
        view: the state of the cluster.
        service: the service until now.
        now: seconds since the epoch.
        version: the number of a new spec version. A job needs one to run again, and a service whose
            secrets and configs have other contents now, as it keeps these.

    Raises:
        PreconditionError: the service has no previous spec, or another service has published one of
            the spec's ports meanwhile.
        NotFoundError: one of the spec's networks was removed meanwhile.
        ResourceExhaustedError: one of the spec's networks has no free address.
    """
    previous = service.previous_spec
    if previous is None:
        raise _no_previous_spec(service)
    spec_version = service.previous_spec_version
    if not is_job(previous.mode) and not _keeps_tasks(previous, service.spec):
        # Who wants the former image back does not want the former password.
        present = with_contents(previous, lasting_contents(service))
        if present != previous:
            previous, spec_version = present, version
    auth = service.previous_registry_auth
    return returned(
        view, service, previous, auth, spec_version=spec_version, now=now, version=version
    )


def returned(
    view: View,
    service: Service,
    spec: ServiceSpec,
    registry_auth: RegistryAuth | None,
    *,
    spec_version: int,
    now: float,
    version: int,
) -> Service:
    """Return a service that begins its rollback to a spec; the present one becomes the previous.

    Args:
        view: the state of the cluster.
        service: the service until now.
        spec: the spec to which it goes back.
        registry_auth: the credentials for the registry of its image.
        spec_version: the version of that spec.
        now: seconds since the epoch.
        version: the number of a new spec version, which a job gets to run again.
    """
    endpoint = allocate_endpoint(view, service.id, spec, service.endpoint)
    if is_job(spec.mode):
        # Another count would begin a run of a job with a schedule.
        counter = service.spec.task.force_update
        task = msgspec.structs.replace(spec.task, force_update=counter)
        spec = msgspec.structs.replace(spec, task=task)
        changed = msgspec.structs.replace(
            service, spec=spec, registry_auth=registry_auth, endpoint=endpoint
        )
        return _run_again(changed, service, version)
    lasting = lasting_contents(service)
    status = with_report(
        UpdateStatus(state=UpdateState.ROLLBACK_STARTED, started_at=now, is_first_batch=True),
        UpdateReport(cause=UpdateCause.ROLLBACK_REQUESTED),
    )
    return msgspec.structs.replace(
        service,
        spec=spec,
        spec_version=spec_version,
        previous_spec=service.spec,
        previous_spec_version=service.spec_version,
        registry_auth=registry_auth,
        previous_registry_auth=service.registry_auth,
        endpoint=endpoint,
        update_status=status,
        deployed_contents={
            file_id: number
            for file_id, number in contents_of(spec).items()
            if file_id in service.deployed_contents and file_id not in lasting
        },
    )


def spec_version_of(service: Service, former: ServiceSpec | None = None) -> ServiceSpecVersion:
    """Return the row that stores the present version of a service's spec for its tasks.

    `former` is the spec until now; None if the service is new.
    """
    is_derived = former is not None and is_repeated(former, service.spec)
    return present_version(service, is_derived=is_derived)


def is_repeated(old: ServiceSpec, new: ServiceSpec) -> bool:
    """Tell whether a rollback from one version to the other would bring nothing back.

    They differ in the contents of secrets and configs at most, or one was a forced update.
    """
    return _keeps_tasks(_plain(old), _plain(new))


def _plain(spec: ServiceSpec) -> ServiceSpec:
    task = msgspec.structs.replace(spec.task, force_update=0)
    return msgspec.structs.replace(spec, task=task, mode=ReplicatedMode())


def status_of(view: View, service: Service) -> ServiceStatus:
    """Count a service's tasks.

    A task counts as running unless its node is down or the task is to be stopped.
    """
    tasks = list(view.tasks.find("service_id", service.id))
    running = sum(1 for task in tasks if _is_running(view, task))
    completed = _completed(service, tasks) if is_job(service.spec.mode) else 0
    match service.spec.mode:
        case ReplicatedMode(replicas=replicas):
            desired = replicas
        case GlobalMode():
            desired = sum(1 for task in tasks if task.desired_state is TaskState.RUNNING)
        case ReplicatedJobMode(at_once=concurrent, total_completions=total):
            desired = min(concurrent, max(total - completed, 0)) if is_in_progress(service) else 0
        case GlobalJobMode():
            desired = sum(task.desired_state <= TaskState.RUNNING for task in tasks)
        case mode:
            assert_never(mode)
    if _is_done(view, service, tasks):
        return ServiceStatus(completed_tasks=max(completed, _count_slots(service), 1))
    is_whole = isinstance(service.spec.mode, ReplicatedMode) and running >= desired
    return ServiceStatus(
        running_tasks=running,
        desired_tasks=desired,
        completed_tasks=completed,
        retry_at=0.0 if is_whole else _retry_at(view, service, tasks),
    )


def _is_done(view: View, service: Service, tasks: list[Task]) -> bool:
    """Tell whether a one-off service has completed, and needs no more tasks."""
    if not service.is_one_off or any(task.desired_state <= TaskState.RUNNING for task in tasks):
        return False
    return service.spec.mode != ReplicatedMode(replicas=0) and has_completed(view, service)


def _count_slots(service: Service) -> int:
    match service.spec.mode:
        case ReplicatedMode(replicas=count) | ReplicatedJobMode(total_completions=count):
            return count
        case _:
            return 0


def statuses_of(view: View) -> Iterator[tuple[Service, ServiceStatus]]:
    """Yield each service with what `status_of` returns, in a fraction of the time for all."""
    running = Counter(task.service_id for task in view.tasks if _is_running(view, task))
    for service in view.services:
        if isinstance(service.spec.mode, ReplicatedMode) and not service.is_one_off:
            count, desired = running[service.id], service.spec.mode.replicas
            # Only the tasks of services that lack some are looked at once more.
            retry_at = 0.0
            if count < desired:
                retry_at = _retry_at(view, service, view.tasks.find("service_id", service.id))
            yield (
                service,
                ServiceStatus(running_tasks=count, desired_tasks=desired, retry_at=retry_at),
            )
        else:
            yield service, status_of(view, service)


def _retry_at(view: View, service: Service, tasks: Iterable[Task]) -> float:
    """Return the earliest time at which a task follows one that has failed; 0 if none waits."""
    rows, ready = list(tasks), TaskState.READY
    numbers = {
        task.slot
        for task in rows
        if task.desired_state is ready
        or (task.status.state in _FAILED and not task.status.running_at)
    }
    newest: dict[tuple[int, str], Task] = {}
    for task in (one for one in rows if one.slot in numbers) if numbers else ():
        slot = (task.slot, "" if task.slot else task.node_id)
        newest[slot] = max(task, newest.get(slot, task), key=_number)
    times = (_next_try(view, service, task) for task in newest.values())
    return min(filter(None, times), default=0.0)


def _number(task: Task) -> int:
    return task.attempts.number if task.attempts is not None else 0


def _next_try(view: View, service: Service, newest: Task) -> float:
    """Return when a slot tries again after a failure; 0 if it does not wait for that.

    The successor of a task that has never run is not created before that time.
    """
    if newest.desired_state is TaskState.READY:
        return newest.not_before if newest.attempts and newest.attempts.failures else 0.0
    status, policy = newest.status, service.spec.task.restart
    if status.running_at or status.state not in _FAILED:
        return 0.0
    node = view.nodes.get(newest.node_id)
    has_slot = newest.slot or (node is not None and eligible(service.spec.task, [node]))
    if not has_slot or not is_replaced(newest, policy):
        return 0.0
    return status.timestamp + restart_delay_seconds(newest, policy)


def _is_running(view: View, task: Task) -> bool:
    if task.status.state is not TaskState.RUNNING or task.desired_state > TaskState.COMPLETE:
        return False
    node = view.nodes.get(task.node_id)
    return node is not None and node.status.state is not NodeState.DOWN


def _completed(service: Service, tasks: list[Task]) -> int:
    """Count the slots of a job that have completed in the present run.

    A node that was lost may come back with the completion of a task whose successor completes, too.
    """
    return len(
        {
            (task.slot, "" if task.slot else task.node_id)
            for task in tasks
            if task.status.state is TaskState.COMPLETE and task.spec_version == service.spec_version
        }
    )
