"""Turns a copy that a former cluster has left on a node into a volume of this cluster. Pure.

An adoption replaces no data, and its failure deletes none.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from gotext.durations import human_duration
from manager.access.rights import Rights
from manager.control.services import replicated_volumes
from manager.replication import filling, operations, requests
from manager.replication.placement import is_awaited
from manager.store import Transaction, View
from manager.store.backup_sets import move_backup_set
from manager.store.volumes.replicated.rows import find_volume
from manager.store.volumes.unconfirmed import forget_converted
from proto.access.collections import ROOT
from proto.errors import ConflictError, DeniedError, InvalidError, NotFoundError
from proto.ids import NodeID
from proto.objects import Node, ReplicatedVolume, VolumeOperation, VolumeOrigin
from proto.objects.replication import DONE, FILL
from proto.text import quoted
from proto.volumes.replication.options import parse_settings
from proto.volumes.replication.reports import LeftCopy
from proto.volumes.replication.wire import VolumeChange


class Leftover(NamedTuple):
    """A whole copy that the cluster does not use, with its node."""

    node: Node
    copy: LeftCopy

    def describe(self, now: float) -> str:
        """Say where it is, and how old."""
        age = human_duration(max(now - self.copy.written_at, 0.0)).lower()
        return f"the copy on {self.node.name} (last written {age} ago)"


def require_administrator(rights: Rights) -> None:
    """Refuse other users: the collections of another cluster say nothing about their rights."""
    if not rights.is_admin:
        raise DeniedError("only an administrator may adopt a copy from another cluster")


def list_leftovers(
    view: View, name: str, found: Mapping[NodeID, Sequence[LeftCopy]]
) -> list[Leftover]:
    """Return the copies with a name that belong to no volume, newest first."""
    rows = view.table(ReplicatedVolume)
    claimed = {(row.owner, row.origin.left_copy) for row in rows if row.origin}
    claimed |= {(node_id, row.id) for row in rows for node_id in (*row.members, *row.former)}
    leftovers = (
        Leftover(node, copy)
        for node in view.nodes
        for copy in found.get(node.id, ())
        if copy.name == name and (node.id, copy.id) not in claimed
    )
    return sorted(leftovers, key=lambda leftover: (-leftover.copy.written_at, leftover.node.name))


def request_adoption(
    tx: Transaction,
    rights: Rights,
    change: VolumeChange,
    found: Mapping[NodeID, Sequence[LeftCopy]],
    operation_id: str,
) -> VolumeOperation:
    """Begin an adoption, or only describe it.

    Raises:
        SwarmError: the copy is missing or ambiguous, its collection is not named, or the new
            name belongs to other data.
    """
    require_administrator(rights)
    if change.dry_run:
        tx = Transaction(tx.to_view(), tx.now)
    leftover = _choose_leftover(tx, change.name, found)
    (node, copy), name = leftover, change.to or change.name
    vacant = find_volume(tx, name)
    if copy.is_blocked or (vacant is not None and not _is_vacant(tx, vacant)):
        raise ConflictError(
            f"volume {name} has other data: run swarm volume adopt {copy.name} NEW-NAME, and mount "
            "that one"
        )
    collection = _choose_collection(change.collection, copy, vacant)
    former = parse_settings(copy.options)
    settings = parse_settings(change.options, former if vacant is None else vacant.settings)
    settings = replace(settings, size_bytes=max(settings.size_bytes, former.size_bytes))
    if vacant is not None:
        move_backup_set(tx, name, copy.created_at, vacant.owner, node.id)
        operations.mark_removed(tx, vacant)
    elif not forget_converted(tx, name, copy.created_at, node.id):
        replicated_volumes.refuse_local_name(tx, name)
    ownership = (vacant and vacant.ownership) or requests.describe_ownership(rights, collection)
    row = replicated_volumes.create_volume(
        tx,
        name,
        settings,
        labels=vacant.labels if vacant else copy.labels if name == copy.name else {},
        ownership=replace(ownership, collection=collection),
    )
    origin = VolumeOrigin(snapshot=copy.head, left_copy=copy.id)
    row = replace(row, owner=node.id, origin=origin, volume_created_at=copy.created_at)
    what = f"{leftover.describe(tx.now)} into collection {collection}"
    operation = VolumeOperation(
        id=operation_id,
        kind=FILL,
        destination=node.id,
        phase=filling.ADOPTING,
        message=f"adopting {what}",
    )
    operation = operations.begin_operation(tx, operation, [row])
    if change.dry_run:
        return replace(operation, id="", state=DONE, message=f"would adopt {what}")
    return operation


def _choose_leftover(
    tx: Transaction, name: str, found: Mapping[NodeID, Sequence[LeftCopy]]
) -> Leftover:
    leftovers = list_leftovers(tx, name, found)
    if not leftovers:
        message = (
            f"no node that responds has a whole copy {quoted(name)} from a former cluster: see "
            "swarm volume ls --node NODE"
        )
        raise NotFoundError("volume", name, message)
    if len(leftovers) > 1:
        choices = " and ".join(leftover.describe(tx.now) for leftover in leftovers)
        owners = [leftover.node.name for leftover in leftovers if not leftover.copy.head]
        hint = f"; {owners[0]} was its owner" if len(owners) == 1 else ""
        raise InvalidError(f"the name {name} belongs to {choices}: choose with --from{hint}")
    return leftovers[0]


def _is_vacant(view: View, row: ReplicatedVolume) -> bool:
    """Tell whether no task has used a volume yet, or no node of the cluster has any of its data."""
    is_empty = row.origin == VolumeOrigin() or not any(key in view.nodes for key in row.members)
    return is_empty and not row.operation_id and not is_awaited(view, row)


def _choose_collection(named: str, copy: LeftCopy, vacant: ReplicatedVolume | None) -> str:
    """Return the named collection. Only a copy that was and stays in the root needs none."""
    waiting = ROOT if vacant is None else vacant.collection
    if not named and {copy.collection, waiting} != {ROOT}:
        users = "" if vacant is None else f", and volume {vacant.name} is in {waiting} here"
        raise InvalidError(
            f"the copy was in collection {quoted(copy.collection)} of another cluster{users}: say "
            f"who gets its data, with swarm volume adopt --collection PATH {copy.name}"
        )
    if named and vacant is not None and named != waiting:
        raise ConflictError(
            f"volume {vacant.name} is in collection {waiting}: name that one, or adopt the copy "
            "under another name"
        )
    return named or ROOT
