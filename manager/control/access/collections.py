"""Creates, changes and removes collections in a transaction, and moves nodes. Pure."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from manager.access.caller import caller_of, rights_in
from manager.access.places import (
    asked_collection,
    checked_collection,
    collection_exists,
    missing_collection,
    private_owner,
)
from manager.access.rights import denial
from manager.control.access.lookup import refuse_full
from manager.control.admission import note_use
from manager.store import Transaction, View
from proto.access.collections import (
    BUILT_IN_COLLECTIONS,
    COLLECTION_LABEL,
    PRIVATE,
    ROOT,
    collection_of_node,
    parent_of,
    parse_collection,
)
from proto.access.subjects import COLLECTIONS_MAX, check_description
from proto.errors import InvalidError, NameConflictError, PreconditionError
from proto.objects import (
    AlertChannel,
    BackupSet,
    Collection,
    DomainAssignment,
    Grant,
    LocalVolume,
    Node,
    NodeSpec,
    Quota,
    ReplicatedVolume,
    StackSource,
    StackVariables,
    TrustPolicy,
    VolumeContent,
)

replace = msgspec.structs.replace


def all_collections(view: View) -> list[Collection]:
    """Return the built-in and the stored collections that the caller may see, sorted by path."""
    rows = {path: Collection(id=path) for path in BUILT_IN_COLLECTIONS}
    rows |= {row.id: row for row in view.collections}
    return [row for _, row in sorted(rows.items()) if view.shows(row)]


def find_collection(view: View, text: str) -> Collection:
    """Return a collection by its path."""
    path = parse_collection(text)
    row = view.collections.get(path) or Collection(id=path, owner_id=private_owner(view, path))
    if not collection_exists(view, path) or not view.shows(row):
        raise missing_collection(path)
    return row


def create_collection(
    tx: Transaction, text: str, description: str, limits: Mapping[str, int | None]
) -> str:
    """Store a new collection below an existing one, and return its path."""
    path = parse_collection(text)
    parent = checked_collection(tx, rights_in(tx), parent_of(path), "collection.create")
    if parent == PRIVATE:
        raise InvalidError(
            f"the collections in {PRIVATE} are those of users: choose another parent"
        )
    if collection_exists(tx, path):
        raise NameConflictError("collection", path)
    check_description(description)
    refuse_full(tx.collections, COLLECTIONS_MAX, "collections")
    note_use(tx, parent)
    tx.create(Collection(id=path, description=description, quota=_changed(Quota(), limits)))
    return path


def update_collection(
    tx: Transaction, text: str, description: str | None, limits: Mapping[str, int | None]
) -> None:
    """Change a collection. That takes the right on its parent, or a team could lift its quota."""
    path = find_collection(tx, text).id
    rights_in(tx).require("collection.update", parent_of(path))
    check_description(description or "")
    note_use(tx, path)
    row = tx.collections.get(path) or tx.create(Collection(id=path))
    row = row if description is None else replace(row, description=description)
    tx.update(replace(row, quota=_changed(row.quota, limits)))


def _changed(quota: Quota, limits: Mapping[str, int | None]) -> Quota:
    """Return a quota with new limits by the names of its fields; None lifts one."""
    if any(limit is not None and limit < 0 for limit in limits.values()):
        raise InvalidError("a quota cannot be negative")
    return replace(quota, **limits)


def remove_collection(tx: Transaction, text: str, *, leaves_volumes: bool = False) -> None:
    """Remove an empty collection with the grants on it.

    `leaves_volumes` is for that of a preview, whose nodes remove or move its volumes later.
    """
    row = find_collection(tx, text)
    path = row.id
    rights_in(tx).require("collection.remove", parent_of(path))
    if row.owner_id in tx.accounts:
        raise PreconditionError(f"collection {path} is a user's own: remove the user first")
    if path in BUILT_IN_COLLECTIONS:
        raise PreconditionError(f"collection {path} is built in and cannot be removed")
    if contents := _contents(tx, path, counts_volumes=not leaves_volumes):
        raise PreconditionError(
            f"collection {path} is not empty ({', '.join(contents)}): remove or move its "
            "objects first"
        )
    _delete(tx, path)


def list_volumes(view: View, path: str) -> list[LocalVolume]:
    """Return the local volumes that the nodes have reported in a collection."""
    rows = (row for row in view.table(LocalVolume) if row.collection == path)
    return [r for r in rows if r.volume_created_at and r.content is not VolumeContent.MISSING]


def _contents(view: View, path: str, *, counts_volumes: bool) -> list[str]:
    """Count what the cluster's state has in a collection, such as `services: 2`."""
    counts = {
        table.spec.name.replace("image_tags", "images"): table.count("collection", path)
        for table in (view.services, view.secrets, view.configs, view.nodes, view.image_tags)
    }
    counts["networks"] = sum(not row.removed_at for row in view.networks.find("collection", path))
    counts["repositories"] = view.repositories.count("collection", path)
    counts["image policies"] = sum(row.collection == path for row in view.table(TrustPolicy))
    counts["domains"] = sum(row.collection == path for row in view.table(DomainAssignment))
    counts["alert channels"] = sum(row.collection == path for row in view.table(AlertChannel))
    counts["stacks with variables"] = sum(
        row.collection == path for row in view.table(StackVariables)
    )
    counts["followed stacks"] = sum(row.collection == path for row in view.table(StackSource))
    counts["volumes with backups"] = sum(
        row.collection == path and bool(row.entries) for row in view.table(BackupSet)
    )
    counts["replicated volumes"] = sum(
        row.collection == path and not row.is_removed for row in view.table(ReplicatedVolume)
    )
    counts["volumes"] = len(list_volumes(view, path)) if counts_volumes else 0
    counts["collections"] = sum(
        row.id != ROOT and parent_of(row.id) == path for row in view.collections
    )
    return [f"{nouns}: {count}" for nouns, count in counts.items() if count]


def _delete(tx: Transaction, path: str) -> None:
    tx.allow_parts()
    for grant_id in list(tx.grants.find_ids("collection", path)):
        tx.delete(Grant, grant_id)
    for account in tx.accounts:
        if account.default_collection == path:
            tx.update(replace(account, default_collection=""))
    if path in tx.collections:
        tx.delete(Collection, path)


def changed_node(view: View, node: Node, spec: NodeSpec) -> Node:
    """Check an update of a node, and return the node with its new spec and collection.

    A node that is moved to the collection of its role follows its role again.
    """
    changed, caller = replace(node, spec=spec), caller_of(view)
    if caller is None:
        return changed
    rights = caller.rights
    relabelled = {label for label, _ in spec.labels.items() ^ node.spec.labels.items()}
    # A manager has the cluster's keys, and a builder gets the sources and secrets of all builds.
    if not rights.is_admin and (spec.role != node.spec.role or "swarm.builder" in relabelled):
        raise denial(rights.name, "swarm.update", "the cluster, needed to change a node's function")
    by_role = collection_of_node(replace(changed, collection=""))
    asked = asked_collection(view, caller.requested, {})
    if not asked and COLLECTION_LABEL in relabelled:
        asked = asked_collection(view, "", spec.labels) or by_role
    if not asked:
        return changed
    checked_collection(view, rights, asked, "node.update")
    return replace(changed, collection="" if asked == by_role else asked)
