"""Writes the bindings of services to local volumes. Pure.

A slot has one binding for each name.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from manager.store.database_changes import is_helper
from manager.store.transaction import TRANSACTION_CHANGES_MAX, Transaction
from manager.store.volumes import missing, rows, unwritten
from manager.store.volumes.affinity import homing_for
from manager.store.volumes.hostnames import list_hostnames
from manager.store.volumes.slots import BoundVolume, has_run, list_implied, list_task_volumes
from proto.ids import NodeID
from proto.objects import (
    BackupSet,
    LocalVolume,
    ReplicatedMode,
    Service,
    Task,
    VolumeBinding,
    VolumeContent,
    is_job,
    ownership_of,
)
from proto.services.choices import RUN_LABEL
from proto.states import TaskState

FORMER_SERVICES_MAX = 16
"""How many removed services a volume remembers."""
JOB_SLOTS_MAX = 1000
"""How many slots of a job are bound to their volumes."""


def put_volume(tx: Transaction, row: LocalVolume) -> None:
    """Store a row that `rows.get_volume` has returned."""
    (tx.update if row.version else tx.create)(row)
    if row.content is VolumeContent.DATA:
        unwritten.note_data(tx, row)


def note_status(tx: Transaction, old: Task, new: Task) -> None:
    """Bind a task's slot to its volumes when it runs, and note their use when it ends."""
    is_first = has_run(new) and not has_run(old)
    is_last = has_run(new) and new.status.state.is_terminal and not old.status.state.is_terminal
    # A process writes before it is healthy, but takes no slot from the volume that it has had.
    is_started = bool(new.status.pid) and not old.status.pid and not has_run(new)
    spec = rows.find_spec(tx, new)
    if spec is None or not (is_started or is_first or is_last):
        return
    if is_job(spec.mode) and new.slot > JOB_SLOTS_MAX:
        return
    service = replace(tx.services.get(new.service_id) or Service(id=new.service_id), spec=spec)
    if len(spec.task.container.mounts) > TRANSACTION_CHANGES_MAX:
        tx.allow_parts()
    if is_first and new.desired_state > TaskState.RUNNING:
        _join_sharers(tx, service, new)
    for bound in list_task_volumes(tx, spec, new):
        places = {row.id for row in _list_held(tx, service, bound)}
        is_unbound_and_late = not places and new.desired_state > TaskState.RUNNING
        if (is_started and (places or _has_successor_elsewhere(tx, new))) or (
            is_unbound_and_late and _is_shared_elsewhere(tx, service, bound)
        ):
            continue
        # A node may report a task long after its successor has started elsewhere.
        if is_started or (is_first and (new.desired_state <= TaskState.RUNNING or not places)):
            bind_slot(tx, service, bound)
        elif bound.volume.id not in places:
            continue
        if new.slot:
            _note_use(tx, bound.volume)


def _has_successor_elsewhere(tx: Transaction, task: Task) -> bool:
    if not task.slot or task.desired_state <= TaskState.RUNNING:
        return False
    return any(
        other.desired_state <= TaskState.RUNNING
        and other.status.state >= TaskState.ASSIGNED
        and other.node_id != task.node_id
        for other in tx.tasks.find("slot", (task.service_id, task.slot))
    )


def _is_shared_elsewhere(tx: Transaction, service: Service, bound: BoundVolume) -> bool:
    """Tell whether other services use a name only on other nodes; replicas have a volume each."""
    mode = service.spec.mode
    if not bound.slot or (isinstance(mode, ReplicatedMode) and mode.replicas > 1):
        return False
    nodes = {
        row.node_id
        for row in rows.list_named(tx, bound.volume.name)
        if row.collection == bound.volume.collection
        for user in rows.list_volume_users(tx, row)
        if user.spec.name != service.spec.name and not is_job(user.spec.mode)
    }
    return bool(nodes) and bound.volume.node_id not in nodes


def _join_sharers(tx: Transaction, service: Service, late: Task) -> None:
    """Bind an unbound slot where it was replaced, if other services have its volume there."""
    for other in tx.tasks.find("slot", (late.service_id, late.slot)) if late.slot else ():
        is_elsewhere = other.node_id != late.node_id and other.node_id in tx.nodes
        if not is_elsewhere or other.created_at <= late.created_at:
            continue
        volumes = list(list_task_volumes(tx, service.spec, other))
        users = {user.id for bound in volumes for user in rows.list_volume_users(tx, bound.volume)}
        if users - {service.id} and not any(_list_held(tx, service, bound) for bound in volumes):
            for bound in volumes:
                bind_slot(tx, service, bound)


def _note_use(tx: Transaction, volume: LocalVolume) -> None:
    if (row := tx.table(LocalVolume).get(volume.id)) is not None:
        tx.update(replace(row, used_at=tx.now))


def _list_held(tx: Transaction, service: Service, bound: BoundVolume) -> list[LocalVolume]:
    """Return the volumes that a slot is bound to for the same mount."""
    name = rows.expand_for_slot(bound.source, service.spec, service.id, bound.slot)
    found: Iterable[LocalVolume]
    if name and not bound.slot:
        found = [rows.get_volume(tx, bound.volume.node_id, name)]
    elif not bound.slot:
        found = tx.table(LocalVolume).find("node_id", bound.volume.node_id)
    elif name:
        found = tx.table(LocalVolume).find("name", name)
    else:
        found = tx.table(LocalVolume).find("service", service.spec.name)
    return [
        row
        for row in sorted(found, key=lambda row: row.id)
        if any(
            bound.slot in binding.slots
            and (row.name == name if name else binding.template == bound.source)
            and rows.is_binding_of(service, row, binding)
            for binding in row.bindings
        )
    ]


def bind_slot(
    tx: Transaction, service: Service, bound: BoundVolume, *, is_planned: bool = False
) -> None:
    """Let a mount mean a volume from now on; `is_planned` if no task has run on it yet."""
    if is_helper(tx, service.id) or RUN_LABEL in service.spec.task.container.labels:
        return  # A run, or the helper of a restore or a drill, never comes back to its volumes.
    for former in _list_held(tx, service, bound):
        if former.id != bound.volume.id:
            _unbind_slot(tx, service, former, bound.slot)
    row = tx.table(LocalVolume).get(bound.volume.id) or bound.volume
    own = [binding for binding in row.bindings if rows.is_binding_of(service, row, binding)]
    binding = VolumeBinding(
        service_id=service.id,
        service_name=service.spec.name,
        collection=ownership_of(service.spec.task).collection,
        slots=tuple(sorted({bound.slot}.union(*(binding.slots for binding in own)))),
        template=bound.source if rows.is_template(bound.source) else "",
        has_run=not is_planned or any(binding.has_run and binding.slots for binding in own),
    )
    # A task's report may be older than the loss of its volume.
    if row.content is VolumeContent.MISSING and not missing.is_awaited(tx, row):
        row = replace(row, content=VolumeContent.UNKNOWN, volume_created_at=0.0)
        row = replace(row, is_unconfirmed=False, is_awaited=False, removal=None)
    if own != [binding]:
        others = [other for other in row.bindings if other not in own]
        removed = [other for other in others if not tx.services.count("name", other.service_name)]
        kept = (other for other in others if other not in removed[:-FORMER_SERVICES_MAX])
        row = replace(row, bindings=(*kept, binding))
    put_volume(tx, row)


def _unbind_slot(tx: Transaction, service: Service, row: LocalVolume, slot: int) -> None:
    """Take a slot off a volume, and with it the removed services that it has succeeded there."""
    own = [binding for binding in row.bindings if rows.is_binding_of(service, row, binding)]
    has_succeeded = any(binding.has_run for binding in own)
    bindings = (
        replace(binding, slots=tuple(other for other in binding.slots if other != slot))
        if binding in own or (has_succeeded and not tx.services.count("name", binding.service_name))
        else binding
        for binding in row.bindings
    )
    tx.update(replace(row, bindings=tuple(b for b in bindings if b.slots or b.has_run)))
    # The backups of a removed node keep their users, which a restore then gives their data back.
    sets = tx.table(BackupSet).find("volume", (row.node_id, row.name))
    for found in list(sets) if row.node_id in tx.nodes else ():
        users = (u for u in found.users if (u.service_id, u.slot) != (service.id, slot))
        tx.update(replace(found, users=tuple(users)))


def store_implied(tx: Transaction, service: Service) -> None:
    """Store the bindings that only the tasks of a service imply."""
    for bound in list_implied(tx, service, has_waiting=True):
        bind_slot(tx, service, bound)


def mark_idle_slots(tx: Transaction, service: Service) -> None:
    """Remember which slots a service has before it loses all, so that these come back first."""
    for found, binding in list(rows.list_bindings(tx, service)):
        row = rows.get_volume(tx, found.node_id, found.name)
        idle = set(binding.slots).difference(rows.list_active_slots(tx, row, binding))
        new = replace(binding, idle_slots=tuple(sorted(idle)))
        tx.update(replace(row, bindings=tuple(new if b == binding else b for b in row.bindings)))


def keep_bindings(tx: Transaction, service: Service) -> None:
    """Prepare the bindings of a service that is being removed for its successor."""
    tx.allow_parts()
    store_implied(tx, service)
    mark_idle_slots(tx, service)
    tasks = tx.tasks.find("service_id", service.id)
    running = {task.slot for task in tasks if task.status.state is TaskState.RUNNING} - {0}
    constraints = homing_for(service.spec.task).constraints
    for found, binding in list(rows.list_bindings(tx, service)):
        row = rows.get_volume(tx, found.node_id, found.name)
        if rows.find_user(tx, row, binding) and not running.isdisjoint(binding.slots):
            row = replace(row, used_at=tx.now)
        hostnames = list_hostnames(tx, service, binding.slots)
        kept = (
            [replace(binding, constraints=constraints, hostnames=hostnames)]
            if binding.has_run
            else []
        )
        tx.update(replace(row, bindings=(*(b for b in row.bindings if b != binding), *kept)))


def move_bindings(tx: Transaction, name: str, source: NodeID, destination: NodeID) -> None:
    """Give the services of a volume, removed ones too, its copy on another node."""
    old = rows.get_volume(tx, source, name)
    new = rows.get_volume(tx, destination, name, old.collection)
    if old.version and old.id != new.id:
        tx.update(replace(old, bindings=tuple(replace(b, slots=()) for b in old.bindings)))
        put_volume(tx, replace(new, bindings=_merge_bindings((*new.bindings, *old.bindings))))


def _merge_bindings(bindings: Iterable[VolumeBinding]) -> tuple[VolumeBinding, ...]:
    merged: dict[str, VolumeBinding] = {}
    for binding in bindings:
        slots = {*binding.slots, *merged.get(binding.service_id, binding).slots}
        merged[binding.service_id] = replace(binding, slots=tuple(sorted(slots)))
    return tuple(merged.values())


def record_content(tx: Transaction, volume: LocalVolume, created_at: float, origin: str) -> None:
    """Note that a restore or a move has just filled a volume, which makes it the current one."""
    bindings = tuple(binding for binding in volume.bindings if binding.slots)
    row = replace(volume, bindings=bindings, content=VolumeContent.DATA, used_at=tx.now)
    row = replace(row, removal=None, is_awaited=False, vanished_at=0.0, arrived_at=tx.now)
    put_volume(tx, replace(row, volume_created_at=created_at, origin=origin, is_unconfirmed=False))
