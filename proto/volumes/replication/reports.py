"""What a node tells the leader about its copy of a volume. Fields are only added. Pure."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from proto.ids import NodeID

DATA_LOST = "it has lost the volume's data"
NAME_TAKEN = "it has another volume of this name"
NO_SPACE = "No space left on device"
"""What the error of a program says if a copy is full."""


class LinkReport(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The owner's view of one standby.

    Attributes:
        error: why the last attempt has failed; they have failed for `failing_seconds`.
        is_ahead: whether so much was sent for a move that the rest is small.
        sent_bytes: all that this daemon has sent to it.
    """

    error: str = ""
    failing_seconds: float = 0.0
    is_ahead: bool = False
    sent_bytes: int = 0


class CutReport(msgspec.Struct, frozen=True, kw_only=True):
    """A standby's snapshot `head` of the cut `id`; the other fields are as in `CopyReport`."""

    id: str
    head: str
    since: int
    age_seconds: float
    is_age_exact: bool


class CopyReport(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One copy.

    Attributes:
        serial, epoch, owner: those of the row that the node has stored.
        error: why it cannot keep the copy, or do what the row asks for.
        warning: what endangers a copy that works.
        is_deleted: whether a former member has deleted it.
        is_settled: whether it has done all that this row asks for.
        size_bytes: what its image has now; 0 if that is not known yet.
        snapshots: the IDs of those that users see.
        is_active: whether the owner has the writable state.
        final: for a closed volume that no task uses, the snapshot with all its writes.
        replaced: the snapshot that the owner's last restore has left.
        head: a standby's newest complete snapshot, confirmed under the number `since`.
        age_seconds: the time since then. It is a guess unless `is_age_exact`.
        lease_seconds: until the end of the standby's promise; negative afterwards.
        cuts: a standby's parts of cuts, newest first; None from a version that has no cuts.
        has_leftover: whether a copy from a former cluster is the cause of `NAME_TAKEN`.
        is_leaving: whether the daemon is stopping and will be locked, so that it wants no volumes.
    """

    serial: int = 0
    epoch: int = 0
    owner: NodeID = NodeID("")
    error: str = ""
    warning: str = ""
    is_deleted: bool = False
    is_settled: bool = False
    size_bytes: int = 0
    used_bytes: int = 0
    free_bytes: int = 0
    snapshots: tuple[str, ...] = ()
    is_active: bool = False
    final: str = ""
    replaced: str = ""
    links: Mapping[NodeID, LinkReport] = {}
    head: str = ""
    since: int = 0
    age_seconds: float = 0.0
    is_age_exact: bool = False
    lease_seconds: float = 0.0
    cuts: tuple[CutReport, ...] | None = None
    has_leftover: bool = False
    is_leaving: bool = False


class LeftCopy(msgspec.Struct, frozen=True, kw_only=True):
    """A whole copy on a node's disk, as its last cluster has described it.

    Attributes:
        id: the name of its directory.
        written_at: the time of its data, by the node's clock.
        head: the snapshot with that data, unless it has a writable state.
        is_blocked: whether a local volume of the node has the name that it would get.
    """

    id: str
    name: str
    collection: str
    labels: Mapping[str, str]
    options: Mapping[str, str]
    created_at: float
    written_at: float
    head: str
    is_blocked: bool = False


class Heard(msgspec.Struct, frozen=True):
    """A node's last reports, by volume. By the leader's clock they were made between two times."""

    copies: Mapping[str, CopyReport]
    not_before: float
    received_at: float
