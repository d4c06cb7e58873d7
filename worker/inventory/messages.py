"""What the leader and a node say about the node's volumes. Fields are only added. Pure."""

from __future__ import annotations

from proto.channel.messages import Message
from proto.deployments.projects import CopyState
from proto.volumes.hostpaths import PathReport
from proto.volumes.trash import TrashEntry
from proto.volumes.volumereports import RemovalReport, VolumeMove, VolumeOrders, VolumeReport


class ReportVolumes(Message, frozen=True):
    """Asks for `VolumeList`: of the volumes with `names` and the anonymous ones, or of all.

    The leader's loop adds `orders`, and the node's `digest` as it was when they were computed.
    The node makes the `moves` first.
    """

    names: tuple[str, ...] | None = None
    orders: VolumeOrders | None = None
    digest: str = ""
    moves: tuple[VolumeMove, ...] = ()


class VolumeList(Message, frozen=True):
    """A part of the answer; an empty one ends it. `is_whole` is False if volumes were left out.

    The last part has the `removals` of those volumes.
    """

    volumes: tuple[VolumeReport, ...] = ()
    is_whole: bool = True
    removals: tuple[RemovalReport, ...] = ()


class ProbePaths(Message, frozen=True):
    """Asks for `PathList`; with `creates`, the missing ones are created first."""

    paths: tuple[str, ...]
    creates: bool = False


class PathList(Message, frozen=True):
    """What the node has at some paths."""

    paths: dict[str, PathReport]


class DescribeCopy(Message, frozen=True):
    """Asks for `CopyDescription`."""

    name: str


class CopyDescription(Message, frozen=True):
    """What tasks have done to a working copy."""

    state: CopyState


class ListTrash(Message, frozen=True):
    """Asks for `TrashList`: of the entries with some IDs or names, or of all."""

    references: tuple[str, ...] | None = None


class RestoreTrashed(Message, frozen=True):
    """Has a local volume restored under a name, into a collection."""

    id: str
    name: str
    collection: str


class PurgeTrashed(Message, frozen=True):
    """Has entries deleted."""

    ids: tuple[str, ...]


class TrashList(Message, frozen=True):
    """The answer to an order about the trash; `error` has the `status` of its `SwarmError`."""

    entries: tuple[TrashEntry, ...] = ()
    error: str = ""
    status: int = 0
    is_disk_short: bool = False


TrashOrder = ListTrash | RestoreTrashed | PurgeTrashed
