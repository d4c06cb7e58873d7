"""The JSON of the API's routes for the trash of volumes. Times are RFC 3339. Pure."""

from __future__ import annotations

import msgspec

TRASH_PATH = "/volumes/v1/trash"


class _Wire(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    pass


class WireTrashedVolume(_Wire, frozen=True, kw_only=True):
    """A removed volume. `Reason` is `name`, `prune` or `container`.

    `Nodes` are those with a copy. `Size` is -1 while it is not known. `Origin` has the container
    and the path of an anonymous volume.
    """

    id: str = msgspec.field(name="ID")
    name: str
    driver: str
    collection: str
    nodes: tuple[str, ...]
    reason: str
    origin: str
    size: int
    removed_at: str
    expires_at: str


class WireTrash(_Wire, frozen=True, kw_only=True):
    """The trash, newest first. For `UnreachableNodes` it has the named volumes last reported.

    `KeptSeconds` is how long a removed volume stays; 0 if the trash is off, or the disk of the
    requested node is too full for it.
    """

    volumes: tuple[WireTrashedVolume, ...]
    unreachable_nodes: tuple[str, ...] = ()
    kept_seconds: float = 0.0


class TrashRestore(_Wire, frozen=True, kw_only=True):
    """Asks for the removed volume whose ID or name is `Volume`, under another `Name` if given.

    `Node` chooses among several volumes with that name, or among the copies of a replicated one.
    """

    volume: str = ""
    name: str = ""
    node: str = ""


class WireRestoredVolume(_Wire, frozen=True, kw_only=True):
    """A volume that is back, and its node."""

    name: str
    node: str
    warnings: tuple[str, ...] = ()


class TrashPurge(_Wire, frozen=True, kw_only=True):
    """Asks to delete removed volumes, by their IDs or names; with `Node`, only its copies."""

    volumes: tuple[str, ...] = ()
    node: str = ""


class WireRemoval(_Wire, frozen=True, kw_only=True):
    """What a removal or a prune has put into the trash, for a request with `report=1`.

    `IDs` are those in the trash. `IsDiskShort` is set only by nodes of 0.4. `Unconfirmed`
    counts the volumes that a prune has passed over, because no manager has said who uses them.
    """

    ids: tuple[str, ...] = msgspec.field(default=(), name="IDs")
    kept_seconds: float = 0.0
    is_disk_short: bool = False
    unconfirmed: int = 0
