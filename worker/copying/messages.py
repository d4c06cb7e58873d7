"""How the leader asks a node for the volumes that it could copy. Fields are only added. Pure."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from proto.channel.messages import Message
from proto.objects import VolumeUser


class ListVolumes(Message, frozen=True):
    """Asks for `Inventory`. `level` is the cluster's feature level; only nodes of 0.4 read it.

    `paths` are the bind mounts that are backed up on the node. `target` is the backup target, if
    that is a directory of the node. `measured` are the volumes whose sizes are wanted.
    """

    level: int = 0
    paths: tuple[str, ...] = ()
    target: str = ""
    measured: tuple[str, ...] = ()


class VolumeFacts(msgspec.Struct, frozen=True, kw_only=True):
    """A named volume. `obstacle` says why it cannot be backed up; "" if it can."""

    name: str
    created_at: float
    collection: str
    labels: Mapping[str, str] = {}
    users: tuple[VolumeUser, ...] = ()
    obstacle: str = ""
    is_replicated: bool = False
    replica_obstacle: str = ""
    """Why its node could not keep it as a replicated volume."""
    containers: tuple[str, ...] = ()
    """The names of the standalone containers that write to it."""
    has_slot: bool = False
    """Whether a database in it keeps its log for continuous backups."""
    used_bytes: int | None = None
    spare_bytes: int | None = None
    """What its node has free for a replicated volume, if it was to be measured."""


class Inventory(Message, frozen=True):
    """All named volumes of a node. `obstacle` says why the node can back up none; "" if it can."""

    volumes: tuple[VolumeFacts, ...]
    obstacle: str = ""
    others: tuple[VolumeFacts, ...] = ()
    """The bind mounts of standalone containers, and their anonymous volumes with a backup label."""
    is_target_on_data_disk: bool = False
    untied: tuple[str, ...] = ()
    """Those of the `paths` that have no data of this node."""
