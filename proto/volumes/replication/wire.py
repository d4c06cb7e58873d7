"""The JSON of the API's routes for replicated volumes. Times are RFC 3339. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Literal

import msgspec

from proto.services.survival import Fate

VOLUMES_PATH = "/replication/v1/volumes"
OPERATIONS_PATH = "/replication/v1/operations"
STACK_PLAN_PATH = "/applications/v1/replication"
NODE_PATH = "/replication/v1/node"
REPLICATION_PORT = 7947
"""The TCP port on which a node receives the data of volumes, while it has to."""


class _Wire(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    pass


class WireCopy(_Wire, frozen=True, kw_only=True):
    """A node's copy. `Role` is `owner` or `standby`.

    `State` is `ready`, `copying`, `behind`, `outdated`, `unreachable`, `lost` or `failed`.
    `AgeSeconds` is null while it is not known. `SentBytes` counts from the start of the owner's
    daemon.
    """

    node_id: str = msgspec.field(name="NodeID")
    node: str
    role: str
    state: str
    age_seconds: float | None = None
    used_bytes: int = 0
    sent_bytes: int = 0
    error: str = ""


class WireSnapshot(_Wire, frozen=True, kw_only=True):
    """A snapshot. `Kind` is `manual`, `update`, `replaced` or `unsent`; `Nodes` have it."""

    name: str
    kind: str
    created_at: str
    nodes: tuple[str, ...]
    revision: int = 0


class WireReplicatedVolume(_Wire, frozen=True, kw_only=True):
    """A replicated volume. `UsedBytes` includes its snapshots, and `Problems` are sentences.

    `State` is `ready`, `pending`, `moving`, `promoting`, `restoring` or `unavailable`.
    `Obstacles` say why the promotion of an unavailable one needs `IgnoreObstacles`.
    `MoveError` says why it could not leave its owner at `MoveFailedAt`.
    """

    name: str
    collection: str
    options: Mapping[str, str]
    state: str
    owner: str
    size_bytes: int
    used_bytes: int | None
    copies: tuple[WireCopy, ...]
    snapshots: tuple[WireSnapshot, ...]
    problems: tuple[str, ...]
    obstacles: tuple[str, ...] = ()
    move_error: str = ""
    move_failed_at: str = ""


class WireOperation(_Wire, frozen=True, kw_only=True):
    """An operation. `State` is `running`, `done` or `failed`.

    `Kind` is `migrate`, `move`, `promote`, `restore` or `fill`. `Message` is its present step, its
    result or its error. A dry run has no `ID`. `Undoes` is the move that this one takes back.
    """

    id: str = msgspec.field(name="ID")
    kind: str
    volumes: tuple[str, ...]
    node: str
    state: str
    message: str
    loss_seconds: float = 0.0
    undoes: str = ""


class WireStep(_Wire, frozen=True, kw_only=True):
    """A request that a client sends with `Options`, or the operation `ID` that it follows.

    A conversion on `NodeID` stops `Services` for a while.
    """

    action: Literal["convert", "update", "follow"]
    volume: str
    options: Mapping[str, str]
    id: str = msgspec.field(default="", name="ID")
    node_id: str = msgspec.field(default="", name="NodeID")
    used_bytes: int | None = None
    services: tuple[str, ...] = ()


class WireStackPlan(_Wire, frozen=True, kw_only=True):
    """How a stack is replicated. `Volumes` and `Fates` are those after the steps."""

    steps: tuple[WireStep, ...]
    obstacles: tuple[str, ...]
    volumes: tuple[str, ...]
    fates: tuple[Fate, ...]


class VolumeChange(_Wire, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The body of a request about the volume `Name`; each route says which fields it reads.

    `Node` is the destination, and `From` the node of a local volume whose name several have.
    `Avoid` has nodes that are being drained too.
    """

    name: str = ""
    node: str = ""
    from_: str = msgspec.field(default="", name="From")
    avoid: tuple[str, ...] = ()
    snapshot: str = ""
    to: str = ""
    options: Mapping[str, str] = {}
    max_loss_seconds: float | None = None
    dry_run: bool = False
    ignore_obstacles: bool = False
    collection: str = ""
