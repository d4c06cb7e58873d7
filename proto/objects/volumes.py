"""The volumes of nodes, as the cluster knows them. As in `spec.py`, fields are only appended."""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum

from proto.ids import NodeID, ServiceID
from proto.objects.spec import Stored


class VolumeContent(StrEnum):
    """What a node has last reported about a volume."""

    UNKNOWN = "unknown"
    """The node has not reported it, or cannot look inside."""
    EMPTY = "empty"
    DATA = "data"
    REMOTE = "remote"
    """Its files are with a file server or a plugin."""
    MISSING = "missing"
    """It is gone, although a service is bound to it."""


class RemovalReason(StrEnum):
    """Why a volume was removed. Only `NAME` asks for a fresh start."""

    NAME = "name"
    PRUNE = "prune"
    CONTAINER = "container"
    """It was anonymous, and went with its task or container."""


class VolumeBinding(Stored, frozen=True):
    """Says that a mount of a service means this volume. It outlives the service.

    Attributes:
        service_name, collection: a new service with both inherits the binding. The collection is
            "" for a service that was removed before the cluster stored it.
        slots: none once all have left for another volume; 0 for a global service.
        template: the mount's source, if that is a template.
        has_run: False while only a deployment has chosen the volume.
        constraints: those of a removed service. Only others make its successor leave the data.
        idle_slots: those that a scale-down had removed when the service was stopped or removed.
        hostnames: those of a removed service's tasks by slot, which its successor takes.
    """

    service_id: ServiceID
    service_name: str = ""
    collection: str = "/"
    slots: tuple[int, ...] = ()
    template: str = ""
    has_run: bool = True
    constraints: tuple[str, ...] = ()
    idle_slots: tuple[int, ...] = ()
    hostnames: Mapping[str, str] = {}


class LocalVolume(Stored, frozen=True):
    """A volume on one node. `id` is its place, `NODE/NAME`, which is known before it exists.

    Attributes:
        volume_created_at: with the name, its identity, which its node and its backups keep and a
            move preserves; 0 until the node has reported it.
        plugin: its driver, unless that is `local`.
        used_at: when a task last started or ended on it, or it was restored or filled.
        origin: the backup or node that its content came from, in words.
        target: the path of an anonymous volume in its container; "" for a named one.
        is_unconfirmed: whether only a restored state of the cluster says that it is here.
        removal: why it is gone, while its content is `MISSING`; None if nobody has removed it.
        is_awaited: whether it is gone and has had a copy since, so that tasks wait for it.
        vanished_at: when its data was found gone although nobody had removed it; 0 once that is
            back or given up. It outlasts the start of an empty successor.
        arrived_at: when a move or a restore last brought it here.
        moved_from: the collections in which its node may still have it, after moves of its stack.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    name: str = ""
    collection: str = "/"
    volume_created_at: float = 0.0
    plugin: str = ""
    content: VolumeContent = VolumeContent.UNKNOWN
    used_at: float = 0.0
    origin: str = ""
    target: str = ""
    bindings: tuple[VolumeBinding, ...] = ()
    is_unconfirmed: bool = False
    removal: RemovalReason | None = None
    is_awaited: bool = False
    vanished_at: float = 0.0
    arrived_at: float = 0.0
    moved_from: tuple[str, ...] = ()

    @property
    def node_id(self) -> NodeID:
        """The node that has it."""
        return NodeID(self.id.partition("/")[0])


class TrashedVolume(Stored, frozen=True):
    """A named volume in a node's trash, as last reported. `id` is `NODE/ENTRY`.

    Each copy of a replicated volume has a row, and they share their `entry_id`.

    Attributes:
        volume_created_at: with the name, the identity that a restore gives back.
        removed_at: by the node's clock.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    name: str = ""
    collection: str = "/"
    volume_created_at: float = 0.0
    removed_at: float = 0.0
    reason: RemovalReason = RemovalReason.NAME
    is_replicated: bool = False

    @property
    def node_id(self) -> NodeID:
        """The node that has it."""
        return NodeID(self.id.partition("/")[0])

    @property
    def entry_id(self) -> str:
        """What `swarm volume trash restore` takes."""
        return self.id.partition("/")[2]
