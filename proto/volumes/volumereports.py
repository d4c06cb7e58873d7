"""What a node reports about its volumes. Fields are only added, with defaults. Pure."""

from __future__ import annotations

import hashlib

import msgspec

from proto.ids import ID_LENGTH, TaskID, base36
from proto.objects import RemovalReason, VolumeContent
from proto.services.choices import VOLUME_TRASH

NODE_PATH = "/volumes/v1/node"
NODE_VOLUMES_MAX = 10_000
"""How many volumes a node reports."""


class VolumeReport(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One volume; `created_at` is 0 if its record is damaged.

    Attributes:
        changed_at: the newest change of its files that the node has found.
        target, task_id: the path and the task of an anonymous volume.
    """

    name: str
    created_at: float = 0.0
    collection: str = "/"
    content: VolumeContent = VolumeContent.UNKNOWN
    changed_at: float = 0.0
    plugin: str = ""
    target: str = ""
    task_id: TaskID = TaskID("")


class RemovalReport(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A named volume that was removed lately; `is_kept` if the trash has its data."""

    id: str
    name: str
    created_at: float = 0.0
    collection: str = "/"
    removed_at: float = 0.0
    reason: RemovalReason = RemovalReason.NAME
    is_kept: bool = True
    is_replicated: bool = False


class VolumeMove(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Has a volume put into the collection `target`, if it is still in one of `sources`."""

    name: str
    sources: tuple[str, ...]
    target: str


class VolumeOrders(msgspec.Struct, frozen=True, kw_only=True):
    """What a node has to know of its cluster in order to remove volumes.

    Attributes:
        bound: its volumes that services use, stopped ones too.
        previews: the collections of previews, whose volumes skip the trash.
    """

    node_id: str = ""
    bound: tuple[str, ...] = ()
    trash_seconds: float = VOLUME_TRASH.default_seconds
    previews: tuple[str, ...] = ()


def derive_volume_id(name: str, created_at: float) -> str:
    """Return a volume's identity as an ID; "" if the time of its creation is not known."""
    digest = hashlib.sha256(f"{name} {float(created_at)!r}".encode()).digest()
    return base36(int.from_bytes(digest[:16]), ID_LENGTH)[:ID_LENGTH] if created_at else ""
