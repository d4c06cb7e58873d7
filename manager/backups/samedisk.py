"""A target on a disk with the data needs consent, and is no protection against its loss. Pure."""

from __future__ import annotations

from collections.abc import Collection

from msgspec.structs import replace

from manager.control.consequences.check import describe_refusal
from manager.store import Transaction, View
from manager.store.backup_sets import get_target
from proto.errors import ConflictError
from proto.ids import NodeID
from proto.levels import FEATURE_LEVEL
from proto.monitoring.checks import some_of
from proto.objects import BackupSet, Node, NodeRole
from proto.services.choices import BACKUP_EXCLUDE_LABEL
from proto.services.consequences import Consent, Consequence, Grade, Harm
from proto.volumes.bindlabels import normalize_path, overlaps


def find_directory(url: str, node: Node) -> str:
    """Return a target's path if it is a directory of this node; otherwise ""."""
    return url if url.startswith("/") and node.role is NodeRole.MANAGER else ""


def _describe(view: View, url: str, node_ids: Collection[NodeID]) -> str:
    names = sorted(node.name for node in filter(None, map(view.nodes.get, node_ids)))
    return f"{url} is on the same disk as the data of {some_of(names)}" if names else ""


def describe_same_disk(view: View) -> str:
    """Say that the present target is on a disk with the data; "" if it is not."""
    target = get_target(view)
    return _describe(view, target.url, target.same_disk_nodes) if target else ""


def check_consent(view: View, url: str, node_ids: Collection[NodeID], consent: Consent) -> None:
    """Refuse a new target that is on the disk of some nodes, unless that is accepted.

    Raises:
        ConsequencesError: it is not accepted.
    """
    former, what = get_target(view), _describe(view, url, node_ids)
    is_new = former is None or former.url != url
    if what and is_new and view.refuses_harm and Harm.SAME_DISK not in consent.accepted:
        message = (
            f"{what}, so a failure of that disk destroys both: use an s3:// or sftp:// target, or "
            "mount another disk there"
        )
        harm = Consequence(Harm.SAME_DISK, Grade.QUESTION, message)
        raise describe_refusal("the backup target", [harm])


def record_disk(tx: Transaction, url: str, node_id: NodeID, *, is_same: bool) -> None:
    """Store what a node has said about the disk of a target, if that is still the present one."""
    target = get_target(tx)
    if target is None or target.url != url or tx.feature_level < FEATURE_LEVEL:
        return
    if is_same != (node_id in target.same_disk_nodes):
        nodes = {node_id}.symmetric_difference(target.same_disk_nodes)
        tx.update(replace(target, same_disk_nodes=tuple(sorted(nodes))))


def check_outside_target(view: View, row: BackupSet) -> None:
    """Raise `ConflictError` if a path has the target's files, which would double each night."""
    target, node = get_target(view), view.nodes.get(row.node_id)
    directory = find_directory(target.url, node) if target and node else ""
    if directory and overlaps(normalize_path(directory), row.name):
        raise ConflictError(
            f"it overlaps the backup target {directory}: move that, or add its path in the "
            f"container to the service's label {BACKUP_EXCLUDE_LABEL}"
        )
