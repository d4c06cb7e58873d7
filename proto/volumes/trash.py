"""What a node says about a removed volume. Fields are only added, with defaults. Pure."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from proto.access.collections import ROOT
from proto.errors import ConflictError, InUseError, NotFoundError
from proto.ids import NodeID
from proto.objects import RemovalReason, VolumeSnapshot
from proto.text import quoted
from proto.volumes.replication.reports import LeftCopy

UNKNOWN_SIZE = -1


class TrashEntry(msgspec.Struct, frozen=True, kw_only=True):
    """A removed volume on one node. The copies of a replicated one share their `id`.

    Attributes:
        is_kept: False if its data is deleted, and only the removal is remembered.
        origin: the container and the path of an anonymous volume, in words.
        copy, snapshots: the data of a replicated volume; `last_owner` has all its writes.
    """

    id: str
    name: str
    reason: RemovalReason
    removed_at: float
    is_kept: bool = True
    created_at: float = 0.0
    collection: str = ROOT
    is_anonymous: bool = False
    origin: str = ""
    size_bytes: int = UNKNOWN_SIZE
    expires_at: float = 0.0
    is_replicated: bool = False
    copy: LeftCopy | None = None
    snapshots: tuple[VolumeSnapshot, ...] = ()
    last_owner: NodeID = NodeID("")


def create_taken_error(name: str, entry_id: str) -> ConflictError:
    """Return the error for a restore that would replace a volume."""
    return ConflictError(
        f"the volume name {name} is taken, and a restore replaces nothing: remove that volume "
        f"first, or run swarm volume trash restore --name NEW-NAME {entry_id}"
    )


def create_in_use_error(name: str, users: Mapping[str, bool]) -> InUseError:
    """Return the refusal to remove a volume; `users` says for each if the caller may know it."""
    shown = sorted(user for user, is_known in users.items() if is_known)
    if hidden := len(users) - len(shown):
        shown.append(f"{hidden} that you cannot see")
    return InUseError(f"remove {name}: volume is in use - [{', '.join(shown)}]")


def create_short_error(name: str) -> ConflictError:
    """Return the error for a removal whose data the trash could not keep."""
    return ConflictError(
        f"volume {name} was not removed: its node's disk is nearly full, so the trash cannot keep "
        "it; free some space, or delete it for good with --purge"
    )


def create_gone_error(reference: str) -> NotFoundError:
    """Return the error for a volume that the trash does not have, or not for the caller."""
    message = f"the trash has no volume {quoted(reference)}: see swarm volume trash ls"
    return NotFoundError("volume", reference, message)
