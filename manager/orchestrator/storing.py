"""Reads what a pass needs from the store, and writes its plan there. Pure.

A plan was made for the objects of one view. It is written only if all of them are still the same;
otherwise it is discarded, and the service gets another pass. The orchestrator's loop and its
simulation use the same functions.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from functools import partial

import msgspec

from manager.allocator.endpoints import allocate_endpoint
from manager.orchestrator.plan import ServicePlan, ServiceState
from manager.orchestrator.updates.status import rollback_refused
from manager.store.images.missing import refuse_missing_image
from manager.store.services.privileges import refuse_disallowed
from manager.store.services.retiring import end_conflicting, forget_retired
from manager.store.tables import View
from manager.store.tasks.spec_versions import is_in_use, present_version, unused_specs
from manager.store.transaction import Transaction
from proto.errors import (
    ConflictError,
    InvalidError,
    NotFoundError,
    PortTakenError,
    PreconditionError,
    ResourceExhaustedError,
)
from proto.ids import NodeID, ServiceID
from proto.objects import (
    NodeState,
    Service,
    ServiceSpecVersion,
    Task,
    UpdateCause,
    spec_version_id,
)

# What keeps a service from going back to its former spec.
_ENDPOINT_REFUSED = (
    ConflictError,
    InvalidError,
    NotFoundError,
    PreconditionError,
    ResourceExhaustedError,
)

# How many changes of a plan go into one transaction, so that no log entry is huge.
CHANGES_MAX = 200
HISTORY_LIMIT_DEFAULT = 5


def state_of(
    view: View, service_id: ServiceID, tasks: Collection[Task] | None = None
) -> ServiceState:
    """Return a service with its tasks, which the caller may have at hand, and spec versions."""
    return ServiceState(
        service_id=service_id,
        service=view.services.get(service_id),
        tasks=tuple(view.tasks.find("service_id", service_id)) if tasks is None else tasks,
        specs={
            row.spec_version: row.spec
            for row in view.spec_versions.find("service_id", service_id)
            if is_in_use(view, row)
        },
    )


def split(plan: ServicePlan) -> Iterable[ServicePlan]:
    """Split a plan into parts of at most `CHANGES_MAX` changes, for a transaction each.

    Deletions of tasks come first, the change of the service last. If a part is discarded, the next
    pass goes on from the parts before it.
    """
    updated_at = len(plan.deleted)
    created_at = updated_at + len(plan.updated)
    service_at = created_at + len(plan.created)
    for start in range(0, service_at + (plan.service is not None), CHANGES_MAX):
        yield ServicePlan(
            deleted=_part(plan.deleted, start),
            updated=_part(plan.updated, start - updated_at),
            created=_part(plan.created, start - created_at),
            service=plan.service if service_at < start + CHANGES_MAX else None,
        )


def _part[T](changes: tuple[T, ...], start: int) -> tuple[T, ...]:
    """Return `CHANGES_MAX` changes from the position `start`; there are none before position 0."""
    return changes[max(start, 0) : max(start + CHANGES_MAX, 0)]


def write(tx: Transaction, plan: ServicePlan, down: Iterable[NodeID] = ()) -> bool:
    """Store a plan, unless one of its objects has changed since; tell whether it was stored.

    `down` are the nodes that were DOWN when the plan was made.
    """
    if not _is_current(tx, plan) or _has_returned(tx, plan, down):
        return False
    for task in plan.deleted:
        tx.delete(Task, task.id)
    for _, new in plan.updated:
        tx.update(new)
    for task in plan.created:
        tx.create(task)
    forget_retired(tx)
    if plan.service is not None:
        _write_service(tx, _with_endpoint(tx, plan.service))
    return True


def _is_current(tx: Transaction, plan: ServicePlan) -> bool:
    """Tell whether all objects of a plan are still those that the plan was made for."""
    for old in (*plan.deleted, *(old for old, _ in plan.updated)):
        stored = tx.tasks.get(old.id)
        if stored is None or stored.version != old.version:
            return False
    renewed = (new for old, new in plan.updated if old.spec_version != new.spec_version)
    if not all(map(partial(_has_its_version, tx), (*plan.created, *renewed))):
        return False
    if not all(
        map(partial(_has_own_addresses, tx), (*plan.created, *(t for _, t in plan.updated)))
    ):
        return False
    if plan.service is None:
        return True
    stored_service = tx.services.get(plan.service.id)
    return stored_service is not None and stored_service.version == plan.service.version


def _has_returned(tx: Transaction, plan: ServicePlan, down: Iterable[NodeID]) -> bool:
    """Tell whether a node with a task of the plan's service is back, and may have kept that."""
    back = [
        node.id
        for node in map(tx.nodes.get, down)
        if node is not None and node.status.state is not NodeState.DOWN
    ]
    if not back:
        return False
    services = {task.service_id for task in (*plan.created, *(new for _, new in plan.updated))}
    return any(
        task.service_id in services
        for node_id in back
        for task in tx.tasks.find("node_id", node_id)
    )


def _has_its_version(tx: Transaction, task: Task) -> bool:
    """Tell whether the service of a new task still wants tasks of that version."""
    service = tx.services.get(task.service_id)
    if service is None or service.spec_version == task.spec_version:
        return service is not None
    return spec_version_id(service.id, task.spec_version) in tx.spec_versions


def _has_own_addresses(tx: Transaction, task: Task) -> bool:
    """Tell whether no other task or service has got one of a task's addresses meanwhile."""
    if task.status.state.is_terminal:
        return True  # Its row still names them, but they are free for others.
    for place in task.networks:
        for address in place.addresses:
            key = (place.network_id, address)
            others = [owner for owner in tx.tasks.find_ids("address", key) if owner != task.id]
            if others or tx.services.count("address", key):
                return False
    return True


def _with_endpoint(tx: Transaction, service: Service) -> Service:
    """Return a service that is rolled back with the ports and addresses that its former spec needs.

    If another service has one of the ports now, a network is full or gone, the image is missing, or
    the cluster does not allow the former privileges any more, the service is not rolled back: its
    update is paused, with the reason in its status.
    """
    stored = tx.services.get(service.id)
    assert stored is not None
    if service.spec is stored.spec or service.spec == stored.spec:
        return service
    try:
        refuse_disallowed(tx, service.spec, stored.spec)
        refuse_missing_image(tx, service.spec, stored.spec)
        if service.spec.endpoint != stored.spec.endpoint:
            from manager.orchestrator.updates.port_swaps import unblock_rollbacks  # noqa: PLC0415 -- rare

            # A trial first: if this rollback is refused, the others must stay as they are.
            trial = Transaction(tx.to_view(), tx.now)
            unblock_rollbacks(trial, stored, service.spec)
            allocate_endpoint(trial, service.id, service.spec, stored.endpoint)
            unblock_rollbacks(tx, stored, service.spec)
        endpoint = allocate_endpoint(tx, service.id, service.spec, stored.endpoint)
    except PortTakenError as error:
        return rollback_refused(stored, error.message, UpdateCause.PORT_TAKEN)
    except _ENDPOINT_REFUSED as error:
        return rollback_refused(stored, error.message)
    return msgspec.structs.replace(service, endpoint=endpoint)


def _write_service(tx: Transaction, service: Service) -> None:
    """Store a service, and its spec version if that was deleted before a rollback to it."""
    end_conflicting(tx, service, tx.services.get(service.id))
    tx.update(service)
    row_id = spec_version_id(service.id, service.spec_version)
    if tx.spec_versions.get(row_id) is None:
        tx.create(present_version(service))


def delete_unused_specs(tx: Transaction, service_id: ServiceID) -> None:
    """Delete the versions of a service's spec that are not needed any more."""
    for row in unused_specs(tx, service_id):
        tx.delete(ServiceSpecVersion, row.id)


def history_limit_of(view: View) -> int:
    """Return how many tasks each slot keeps."""
    cluster = view.cluster
    return cluster.spec.task_history_retention_limit if cluster else HISTORY_LIMIT_DEFAULT
