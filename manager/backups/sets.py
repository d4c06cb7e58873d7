"""Keeps the sets in step with the volumes that nodes report, and says what is backed up. Pure."""

from __future__ import annotations

import re
from collections.abc import Mapping

from msgspec.structs import replace

from manager.store import Transaction, View
from manager.store.backup_sets import get_target
from manager.store.volumes.moves import find_collection
from manager.store.volumes.replicated.rows import find_volume, list_kept_names
from manager.store.volumes.rows import get_volume, list_templates
from manager.store.volumes.slots import list_bound_users, list_current_users
from proto.errors import InvalidError
from proto.ids import NodeID, new_id
from proto.levels import FEATURE_LEVEL
from proto.objects import BackupSet, Node, Service
from proto.objects.backups import CLUSTER_SET_ID, is_bind_name
from proto.services.schedules import Schedule
from proto.text import printable
from proto.volumes.backuplabels import ENABLED, BackupPolicy, parse_policy, parse_schedule
from proto.world import SecureRandom
from worker.copying.messages import VolumeFacts

USERS_MAX = 100
"""How many slots of services a set remembers."""
_PASSWORD_BYTES = 32
_NAME_CHARACTERS_MAX = 64


def create_set(tx: Transaction, rng: SecureRandom, name: str = "") -> BackupSet:
    """Add the set of a volume, or without a name that of the cluster."""
    set_id = new_id(rng) if name else CLUSTER_SET_ID
    word = "bind" + re.sub(r"[^A-Za-z0-9_]+", "-", name) if is_bind_name(name) else name
    directory = f"{word[:_NAME_CHARACTERS_MAX]}-{set_id[:12]}" if name else set_id
    password = rng.randbytes(_PASSWORD_BYTES).hex()
    return tx.create(BackupSet(id=set_id, directory=directory, password=password, name=name))


def read_policy(row: BackupSet) -> BackupPolicy:
    """Return a set's policy. Labels that predate their meaning count as absent, but an opt-out."""
    try:
        return parse_policy(row.labels)
    except InvalidError:
        is_off = row.labels.get(ENABLED.label) == "false"
        return parse_policy({})._replace(is_enabled=False if is_off else None)


def list_services(view: View, row: BackupSet) -> list[Service]:
    """Return the services that still mount a set's volume."""
    services = map(view.services.get, dict.fromkeys(user.service_id for user in row.users))
    return [
        service
        for service in filter(None, services)
        if row.is_bind
        or any(
            name == row.name or "{{" in name
            for task in list_templates(view, service)
            for name in list_kept_names(task)
        )
    ]


def find_schedule(view: View, row: BackupSet) -> Schedule | None:
    """Return when a set is backed up; None if only on request."""
    target, policy = get_target(view), read_policy(row)
    if target is None or not row.is_present or row.is_awaited or row.obstacle:
        return None
    # The labels of a bind mount say how it is backed up, and it has none if it is not.
    has_users = row.labels if row.is_bind else row.containers or list_services(view, row)
    is_used = row.id == CLUSTER_SET_ID or bool(has_users)
    is_enabled = is_used if policy.is_enabled is None else policy.is_enabled
    return parse_schedule(policy.schedule or target.schedule) if is_enabled else None


def list_sets_on(view: View, node_id: NodeID) -> list[BackupSet]:
    """Return the sets of the volumes that a node has or had."""
    return list(view.table(BackupSet).find("node_id", node_id))


def mark_gone(tx: Transaction, row: BackupSet) -> None:
    """Note that a volume does not exist any more. Its backups stay."""
    if row.entries or row.chains or row.foreign is not None or row.is_dirty:
        tx.update(replace(row, is_present=False, error="", failures=0))
    else:
        tx.delete(BackupSet, row.id)


def mark_missing(
    tx: Transaction, asked: View, node_id: NodeID, volumes: Mapping[str, VolumeFacts]
) -> None:
    """Apply `mark_gone` to the sets of a node that are not among its volumes.

    `asked` is the state from before the node listed them. The list says nothing of a volume that a
    set got later, as by a restore.
    """
    known = {(row.id, row.volume_created_at) for row in list_sets_on(asked, node_id)}
    for row in list_sets_on(tx, node_id):
        if (row.id, row.volume_created_at) not in known:
            continue
        facts = volumes.get(row.name)
        is_missing = facts is None or facts.created_at != row.volume_created_at
        # A replicated volume may be on its way to or from this node.
        shared = find_volume(tx, row.name)
        is_shared = shared is not None and shared.volume_created_at == row.volume_created_at
        if is_missing and row.is_present and not row.is_awaited and not is_shared:
            mark_gone(tx, row)


def find_set(view: View, node_id: NodeID, facts: VolumeFacts) -> BackupSet | None:
    """Return the set of the volume with this identity."""
    rows = view.table(BackupSet).find("volume", (node_id, facts.name))
    return next((row for row in rows if row.volume_created_at == facts.created_at), None)


def record_volume(
    tx: Transaction, node: Node, facts: VolumeFacts, rng: SecureRandom, *, is_wanted: bool = False
) -> None:
    """Update a volume's set. It gets one if it is in use, or a label or a user wants that."""
    row, shared = find_set(tx, node.id, facts), find_volume(tx, facts.name)
    if (
        shared is not None
        and shared.volume_created_at == facts.created_at
        and shared.owner != node.id
    ):
        return
    found = dict.fromkeys((*facts.users, *list_bound_users(tx, node.id, facts.name)))
    users = list_current_users(tx, node.id, facts.name, list(found))
    names = facts.containers[:USERS_MAX]
    containers = tuple(printable(name, _NAME_CHARACTERS_MAX) for name in names)
    if row is None:
        is_labelled = facts.labels.get(ENABLED.label) == "true"
        is_included = bool(facts.labels) if is_bind_name(facts.name) else is_labelled
        if not (users or containers or is_wanted or is_included):
            return
        row = create_set(tx, rng, facts.name)
    # The tasks of a stopped service are gone, and it still belongs to the volume.
    seen = {user.service_id for user in users}
    stopped = [user for user in row.users if user.service_id not in seen]
    users += list_current_users(tx, node.id, facts.name, stopped)
    collection = find_collection(get_volume(tx, node.id, facts.name), facts.collection)
    row = describe_volume(row, node, replace(facts, collection=collection))
    if facts.has_slot and tx.feature_level == FEATURE_LEVEL:
        row = replace(row, has_slot=True)
    tx.update(replace(row, users=tuple(users[:USERS_MAX]), containers=containers))


def describe_volume(row: BackupSet, node: Node, facts: VolumeFacts) -> BackupSet:
    """Return a set that belongs to a volume as its node has reported it."""
    # A command was allowed for the tasks of one collection.
    former_command = row.restore_command if row.collection == facts.collection else ""
    row = replace(
        row,
        node_id=node.id,
        node_name=node.name,
        volume_created_at=facts.created_at,
        collection=facts.collection,
        labels=facts.labels,
        obstacle=facts.obstacle,
        is_present=True,
    )
    return replace(row, restore_command=read_policy(row).restore_command or former_command)
