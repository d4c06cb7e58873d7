"""Decides which entry of the trash, and which copy of it, a request means. Pure."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from gotext.timestamps import rfc3339
from manager.access.places import private_owner
from manager.store import View
from proto.access.collections import BUILT_IN_COLLECTIONS, ROOT, ancestors
from proto.errors import InvalidError, PreconditionError
from proto.ids import NodeID
from proto.volumes.trash import TrashEntry, create_gone_error

_NAMED_MAX = 5


class Found(NamedTuple):
    """An entry with its node. If that does not respond, the entry is from its last report."""

    node_id: NodeID
    node_name: str
    entry: TrashEntry
    is_reachable: bool = True


def find_heir(view: View, collection: str, removed_at: float) -> str:
    """Return the collection whose rights apply to a removed volume.

    That is its own, unless that was removed since. A new one with the same path may be somebody
    else's, so the nearest one above counts that has existed all along.
    """
    for path in ancestors(collection):
        # A private collection is as old as its user, although it may be stored only later.
        own, user = view.collections.get(path), view.accounts.get(private_owner(view, path))
        times = (own.created_at if own else math.inf, user.created_at if user else math.inf)
        if path in BUILT_IN_COLLECTIONS or min(times) <= removed_at:
            return path
    return ROOT


def group_copies(found: Iterable[Found]) -> list[list[Found]]:
    """Return the copies of each removed volume; the newest volume and its owner come first."""
    groups: dict[str, list[Found]] = {}
    for copy in sorted(found, key=lambda copy: (not _is_whole(copy), copy.node_name)):
        groups.setdefault(copy.entry.id, []).append(copy)
    return sorted(groups.values(), key=lambda copies: -copies[0].entry.removed_at)


def _is_whole(copy: Found) -> bool:
    return not copy.entry.is_replicated or copy.entry.last_owner == copy.node_id


def choose_volume(found: Sequence[Found], reference: str) -> list[Found]:
    """Return the copies of the removed volume with an ID, or of the only one with a name.

    Raises:
        SwarmError: there is none, or several have the name.
    """
    by_id = [copy for copy in found if copy.entry.id == reference]
    groups = group_copies(by_id or (copy for copy in found if copy.entry.name == reference))
    if not groups:
        raise create_gone_error(reference)
    if len(groups) > 1:
        choices = ", ".join(
            f"{entry.id} (on {node}, removed {rfc3339(int(entry.removed_at))})"
            for (_, node, entry, _), *_ in groups[:_NAMED_MAX]
        )
        raise InvalidError(
            f"the trash has {len(groups)} volumes named {reference}: use an ID, such as {choices}"
        )
    return groups[0]


def choose_copy(copies: Sequence[Found], *, is_node_named: bool) -> Found:
    """Return the copy to restore. One that may lack writes is taken only if its node is named.

    Raises:
        PreconditionError: no such copy is within reach.
    """
    reachable = [copy for copy in copies if copy.is_reachable]
    name = copies[0].entry.name
    if not reachable:
        nodes = ", ".join(copy.node_name for copy in copies)
        raise PreconditionError(f"volume {name} is in the trash of {nodes}: start that node first")
    if not _is_whole(first := reachable[0]) and not is_node_named:
        written_at = first.entry.copy.written_at if first.entry.copy else first.entry.removed_at
        raise PreconditionError(
            f"no node that responds has the last owner's copy of volume {name}. The copy on "
            f"{first.node_name} may lack the writes after {rfc3339(int(written_at))}: to take it "
            f"all the same, add --node {first.node_name}"
        )
    return first


def list_redundant(copies: Iterable[Found], restored: Found) -> list[Found]:
    """Return the other copies that have nothing that a restored one lacks."""
    held = {snapshot.id for snapshot in restored.entry.snapshots}
    return [
        copy
        for copy in (copies if _is_whole(restored) else ())
        if copy.is_reachable and copy.node_id != restored.node_id
        # That of a former owner may have writes that it has never sent.
        if copy.entry.copy is not None and copy.entry.copy.head
        if all(snapshot.id in held for snapshot in copy.entry.snapshots)
    ]


def name_restored(entry: TrashEntry) -> str:
    """Return the name under which a volume comes back, unless the request has another."""
    return f"restored-{entry.id}" if entry.is_anonymous else entry.name
