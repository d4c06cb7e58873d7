"""Replicated volumes, and operations on volumes. As in `spec.py`, fields are only appended."""

from __future__ import annotations

from collections.abc import Mapping

from proto.ids import NodeID
from proto.objects.backups import Interruption, VolumeUser
from proto.objects.spec import Ownership, Stored

REPLICATED_DRIVER = "replicated"
REPLICATED_OPTIONS = ("size", "copies", "interval", "max-loss")
WANTED, TAKEN, REMOVED = "wanted", "taken", "removed"
MIGRATE, MOVE, PROMOTE, RESTORE, FILL = "migrate", "move", "promote", "restore", "fill"
RUNNING, DONE, FAILED = "running", "done", "failed"
NO_NODE = NodeID("")


def is_replicated_driver(name: str, options: Mapping[str, str]) -> bool:
    """Tell whether a driver can be the built-in one; a plugin may have the same name."""
    return name == REPLICATED_DRIVER and all(key in REPLICATED_OPTIONS for key in options)


class VolumeSettings(Stored, frozen=True):
    """The options of a replicated volume. Without `max_loss_seconds`, a person promotes."""

    size_bytes: int = 0
    copies: int = 2
    interval_seconds: float = 5.0
    max_loss_seconds: float | None = None


class VolumeStandby(Stored, frozen=True):
    """A node that receives a volume's snapshots.

    Attributes:
        since: the volume's serial when it became a standby. Only a copy that the owner has
            confirmed under this number can be promoted.
        is_complete: whether it has had such a copy.
        is_lost: whether another has replaced it. It grants no leases, and cannot be promoted.
        succeeded_at: for a former owner, the snapshot from which the next one began.
        keeps_head: whether an outdated copy was promoted, so that it keeps its own as a snapshot.
    """

    node_id: NodeID
    since: int = 0
    is_complete: bool = False
    is_lost: bool = False
    succeeded_at: str = ""
    keeps_head: bool = False


class VolumeSnapshot(Stored, frozen=True):
    """A snapshot that users see; `proto.volumes.replication.snapshots` has the form of its ID.

    Attributes:
        stack, revision: the stack's state that an update has ended after this snapshot.
    """

    id: str
    name: str = ""
    state: str = WANTED
    stack: str = ""
    revision: int = 0


class VolumeOrigin(Stored, frozen=True):
    """A volume's first content: none, the owner's local volume of its name, or a snapshot.

    Attributes:
        former_name: the name that the local volume gets after it was copied.
        volume_id, snapshot: what a clone copies; without a snapshot, the present state.
        left_copy: the owner's copy from a former cluster that is adopted. If that has no writable
            state, it begins from `snapshot`.
    """

    former_name: str = ""
    volume_id: str = ""
    snapshot: str = ""
    left_copy: str = ""


class VolumeProblem(Stored, frozen=True):
    """What alerts, `doctor` and `inspect` say about a volume. The text has no changing numbers."""

    rule: str
    summary: str = ""
    advice: str = ""


class ReplicatedVolume(Stored, frozen=True):
    """A volume of the cluster. Its nodes get this row, and store it.

    Attributes:
        volume_created_at: with the name, its identity for backups.
        ownership: the nodes that its creator may use, for as long as no service mounts it.
        serial: orders the versions of the row, also across a restore of the cluster's state.
        epoch: changes whenever the right to write is given or withdrawn.
        origin: how the owner fills it; None once it has.
        start_from: the snapshot from which the present owner began.
        is_ready: whether the owner has confirmed that it can start tasks.
        is_closed: whether tasks have to stay away, for a move or a restore.
        is_revoked: whether nobody renews the owner's lease, for a promotion.
        successor: the node to which it is being moved.
        restoring, replaced: the snapshot that is being restored, and the one of the state before.
        extension_seconds: the longest lease that a leader may have granted, if it is an extension.
        former: the nodes that still have to delete their copies.
        is_removed: whether only that is left to do.
        move_failed_at: when the last move has failed.
        pending_restore: the snapshot of a restore that lost its owner; the next one repeats it.
        move_error: why it has failed to leave its owner; its tasks run there despite a drain.
        is_trashed: whether the nodes of a removed volume put their copies into the trash.
        last_owner: the node whose copy of such a volume has all its writes.
        rollback_lost_at: when its newest snapshot of an update had to give way; 0 after the next.
        password_changed_at: when Swarm has last changed the password in its database.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    name: str = ""
    collection: str = "/"
    labels: Mapping[str, str] = {}
    settings: VolumeSettings = VolumeSettings()
    volume_created_at: float = 0.0
    ownership: Ownership | None = None
    serial: int = 0
    epoch: int = 1
    owner: NodeID = NO_NODE
    standbys: tuple[VolumeStandby, ...] = ()
    origin: VolumeOrigin | None = None
    start_from: str = ""
    is_ready: bool = False
    is_closed: bool = False
    is_revoked: bool = False
    successor: NodeID = NO_NODE
    restoring: str = ""
    replaced: str = ""
    extension_seconds: float = 0.0
    snapshots: tuple[VolumeSnapshot, ...] = ()
    former: tuple[NodeID, ...] = ()
    is_removed: bool = False
    operation_id: str = ""
    move_failed_at: float = 0.0
    problems: tuple[VolumeProblem, ...] = ()
    pending_restore: str = ""
    move_error: str = ""
    is_trashed: bool = False
    last_owner: NodeID = NO_NODE
    rollback_lost_at: float = 0.0
    password_changed_at: float = 0.0

    @property
    def members(self) -> tuple[NodeID, ...]:
        """The nodes that keep a copy, the owner first."""
        return tuple(filter(None, (self.owner, *(standby.node_id for standby in self.standbys))))

    def find_standby(self, node_id: NodeID) -> VolumeStandby | None:
        """Return a node's entry; None if it is no standby."""
        return next((standby for standby in self.standbys if standby.node_id == node_id), None)


class VolumeOperation(Stored, frozen=True):
    """Work on volumes that belong together. A new leader continues it.

    Attributes:
        kind: `MIGRATE` for local volumes; the others are for replicated ones.
        source, destination: the nodes of a migration, a move or a promotion.
        phase: its present step, as the module of its kind names it.
        serials: for each volume's ID, the serial at which that step began.
        users: the slots that have the local volumes.
        loss_seconds_max: what a promotion may lose; `loss_seconds` is what it can lose.
        is_tidy: whether the nodes have nothing left to do for a migration that has ended.
        message: the present step in words, or the result.
        collections: that of each local volume.
        accepts_risks: whether a person has chosen the destination's copies despite their risks.
        unchecked: the IDs of the spec versions that the destination checks before tasks stop.
        undoes: the move whose tasks did not start, and whose volumes this one takes back.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    kind: str = MOVE
    names: tuple[str, ...] = ()
    collection: str = "/"
    source: NodeID = NO_NODE
    destination: NodeID = NO_NODE
    state: str = RUNNING
    phase: str = ""
    serials: Mapping[str, int] = {}
    users: tuple[VolumeUser, ...] = ()
    loss_seconds_max: float = 0.0
    loss_seconds: float = 0.0
    is_tidy: bool = True
    message: str = ""
    collections: Mapping[str, str] = {}
    accepts_risks: bool = False
    interruption: Interruption | None = None
    unchecked: tuple[str, ...] = ()
    undoes: str = ""
