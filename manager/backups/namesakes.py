"""Tells apart the sets of volumes with one name, by the bindings of their services. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from manager.backups.sets import list_services
from manager.store import Transaction, View
from manager.store.volumes import rows
from manager.store.volumes.bindings import bind_slot
from manager.store.volumes.locations import move_homes
from manager.store.volumes.replicated.rows import find_volume, is_up
from manager.store.volumes.slots import BoundVolume, list_current_users
from proto.ids import NodeID
from proto.monitoring.checks import some_of
from proto.objects import BackupSet, LocalVolume, VolumeContent, VolumeUser


def is_bound_set(view: View, row: BackupSet) -> bool:
    """Tell whether a set's volume is the one that a service has, or had when it was removed."""
    volume = rows.get_volume(view, row.node_id, row.name)
    if (shared := find_volume(view, row.name)) is not None:
        return shared.volume_created_at == row.volume_created_at
    if not row.is_present and volume.volume_created_at != row.volume_created_at:
        return False
    if any(binding.slots for binding in volume.bindings):
        return any(rows.list_active_slots(view, volume, binding) for binding in volume.bindings)
    return bool(list_current_users(view, row.node_id, row.name, row.users))


def list_outdated(view: View, sets: Sequence[BackupSet]) -> list[BackupSet]:
    """Return the sets whose volumes were left for another one of their name."""
    bound = {row.id: (row.name, row.collection) for row in sets if is_bound_set(view, row)}
    names = set(bound.values())
    return [
        row
        for row in sets
        if row.id not in bound
        and (
            (row.name, row.collection) in names
            or rows.is_superseded(rows.get_volume(view, row.node_id, row.name))
        )
    ]


def follow_records(tx: Transaction, state: View, records: Sequence[BackupSet]) -> None:
    """Bind the slots that have changed their volume between a state and the target's records."""
    for record in sorted(records, key=lambda record: record.version):
        row, known = tx.table(BackupSet).get(record.id), state.table(BackupSet).get(record.id)
        if row is None or not row.is_present or record.version <= state.version:
            continue
        if known is not None and known.node_id != row.node_id:
            move_homes(tx, row.name, row.users, known.node_id, row.node_id)
        for user in () if find_volume(tx, row.name) else row.users:
            if user.slot and (known is None or user not in known.users):
                _bind_user(tx, row, user)


def _bind_user(tx: Transaction, row: BackupSet, user: VolumeUser) -> None:
    service = tx.services.get(user.service_id)
    if service is None:
        return
    for source_name in rows.list_sources(tx, service.spec.task):
        if rows.expand_for_slot(source_name, service.spec, service.id, user.slot) == row.name:
            volume = rows.get_volume(tx, row.node_id, row.name, row.collection)
            bind_slot(tx, service, BoundVolume(user.slot, source_name, volume))


def list_lost(view: View, sets: Sequence[BackupSet], own: Sequence[BackupSet]) -> list[BackupSet]:
    """Return the sets of lost nodes that a restore onto the node of `own` may mean instead."""
    used = [row for row in own if row.is_present and is_bound_set(view, row)]
    return [
        row
        for row in sets
        if not is_up(view, row.node_id) and list_services(view, row)
        if any(user.slot for user in row.users)
        if is_bound_set(view, row) or all(_has_replaced(view, other, row) for other in used)
    ]


def _has_replaced(view: View, new: BackupSet, old: BackupSet) -> bool:
    """Tell whether a volume may be the empty one that a service got when a node was removed."""
    is_later = all(entry.taken_at <= new.volume_created_at for entry in old.entries)
    return old.node_id not in view.nodes and is_later


def list_predecessors(sets: Sequence[BackupSet], new: BackupSet) -> list[BackupSet]:
    """Return the sets of volumes that are gone, and in whose place a set's volume began empty."""
    slots = {user.slot for user in new.users} - {0}
    return [
        row
        for row in sets
        if not row.is_present and row.collection == new.collection and row.id != new.id
        if row.volume_created_at < new.volume_created_at and row.restored_at < new.volume_created_at
        if row.node_id == new.node_id or any(user.slot in slots for user in row.users)
    ]


def list_existing(view: View, name: str, collection: str) -> list[LocalVolume]:
    """Return the volumes that a name means in a collection: those of services, or else all."""
    found = [
        row
        for row in rows.list_named(view, name)
        if row.collection == collection and row.node_id in view.nodes
    ]
    bound = [row for row in found if any(binding.slots for binding in row.bindings)]
    return bound or [row for row in found if row.content is VolumeContent.DATA]


def describe_unused(view: View, node_id: NodeID, name: str) -> str:
    """Return a clause if services have another volume than the one that was restored; else ""."""
    own = rows.get_volume(view, node_id, name)
    used = [row for row in list_existing(view, name, own.collection) if row.bindings]
    if not used or own in used:
        return ""
    names = sorted(
        {b.service_name for r in used for b in r.bindings if b.collection == r.collection}
    )
    return (
        f"; no service uses it, since {some_of(names) or 'they'} had another volume of this name "
        "last: see swarm volume ls --all-nodes"
    )
