"""What the leader and a node say during a job. Fields are only added, with defaults. Pure.

The leader opens a connection and sends an order. The node sends progress and requests, each of
which gets an `Answer`, and ends with a result or `Failed`. Each run of restic has a further
connection, which begins with `Attach`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, override

import msgspec

from proto.channel.messages import Failed, Message, Progress, Text
from proto.errors import RuntimeFailedError, SwarmError
from proto.ids import TaskID
from proto.objects import LogChain
from proto.text import system_reason
from worker.backups.logfiles import LogFile
from worker.copying.messages import Inventory, ListVolumes, VolumeFacts
from worker.runtime.api import RESTORE_PREFIX

TOO_LARGE = "it has more than"
_SEGMENT_SIZES = frozenset(1 << bits for bits in range(20, 31))
_PATH_CHARACTERS_MAX = 1000


class ReadMarker(Message, frozen=True):
    """Asks a manager for the marker of a target that is a directory; the result is `Text`."""

    path: str


class TakeBackup(Message, frozen=True, kw_only=True):
    """Backs up the volume with this name and time of creation; the result is `Snapshot`.

    From `BIND_BACKUPS_LEVEL` on, `name` may be the path of a bind mount.
    `parent` is an earlier snapshot whose unchanged files are not read again. A path with more
    than `size_bytes_max`, unless that is 0, fails with a message that begins with `TOO_LARGE`.
    """

    name: str
    created_at: float
    collection: str
    password: str
    method: str
    parent: str
    limit_seconds: float
    command: str
    size_bytes_max: int = 0


class TakeBackups(Message, frozen=True):
    """Backs up volumes at one moment, by `pause` or `stop`; the result is `Snapshots`.

    If all volumes in `wanted` fail early, no task is interrupted, and the others get no result.
    Nodes know this order from `VOLUMES_LEVEL` on.
    """

    orders: tuple[TakeBackup, ...]
    wanted: tuple[str, ...]


class VolumeIdentity(msgspec.Struct, frozen=True):
    """A volume as the leader knows it. Nodes of 0.4 know none of the orders that have this."""

    name: str
    created_at: float
    collection: str


class AskDatabase(Message, frozen=True):
    """Asks for `DatabaseState`. The database then keeps its log from the chain's end on."""

    volume: VolumeIdentity
    chain: LogChain | None


class ReadLog(Message, frozen=True):
    """Asks for the `LogPiece` from the chain's end to `end`, if that task still has the volume."""

    volume: VolumeIdentity
    password: str
    task_id: str
    chain: LogChain
    end: int
    reached_at: float


class DropSlot(Message, frozen=True):
    """Lets the database stop keeping its log; the result is `Text`."""

    volume: VolumeIdentity


class Replay(msgspec.Struct, frozen=True, kw_only=True):
    """The range of a chain to replay, until `moment` unless that is 0.

    `path` is the database's in the task of `StartReplay`, and `options` are those of its server.
    """

    chain: LogChain
    start: int
    end: int
    moment: float
    path: str
    options: tuple[str, ...]


class RestoreBackup(Message, frozen=True, kw_only=True):
    """Fills a volume; the result is `Restored`. Repeating it with the same `job_id` does nothing.

    If `name` is a path, that is filled only if it is missing or empty. Nodes of 0.4 cannot do this.

    Attributes:
        collection, labels: those of a volume that has to be created.
        allowed: the subtrees of collections in which an existing one may be replaced.
        former_name: the name of the volume that gets the former content.
        command: reads a dump; "" if the snapshot has files.
        subpaths: the directories to create for that command, each with the user of its service.
        must_be_new: whether an existing volume is an error. From `BIND_BACKUPS_LEVEL` on.
        replay: the log that follows the snapshot. A node of 0.4 would ignore it.
    """

    job_id: str
    name: str
    collection: str
    labels: Mapping[str, str]
    allowed: tuple[str, ...]
    former_name: str
    password: str
    snapshot: str
    size_bytes: int
    command: str
    subpaths: Mapping[str, str] = {}
    must_be_new: bool = False
    replay: Replay | None = None


class DrillBackups(Message, frozen=True):
    """Restores backups into scratch volumes; the result is `Drilled`. From `RESTORES_LEVEL` on.

    Attributes:
        copies: each fills only the staging volume of its `job_id`.
        check: a command for a task that has all copies; "" if there is none.
        sources: the paths and volumes that the task would read; see `ShareMounts`.
        only_reads: whether this is a dump that no service can replay.
    """

    copies: tuple[RestoreBackup, ...]
    check: str = ""
    sources: tuple[str, ...] = ()
    only_reads: bool = False


class UpgradeData(Message, frozen=True):
    """Brings PostgreSQL's data to the version of a helper; the result is `Text`.

    The fields are those of `DatabaseUpgrade`. Nodes of 0.4 know none of the next four orders.
    """

    job_id: str
    former_id: str
    name: str
    former_name: str
    collection: str


class ReturnData(Message, frozen=True):
    """Brings back the content from before an upgrade, of version `major`; the result is `Text`."""

    name: str
    former_name: str
    major: int


class FinishUpgrade(Message, frozen=True):
    """Cleans up after either; the result is `Text`, with the version of the data in `name`."""

    job_id: str
    former_id: str
    name: str
    former_name: str


class SetPassword(Message, frozen=True):
    """Changes the password in a task's PostgreSQL; the result is `Text`."""

    task_id: TaskID
    password: bytes
    former: bytes
    wait_seconds: int

    @override
    def __repr__(self) -> str:
        """Hide the passwords."""
        return f"SetPassword({self.task_id})"


class DiscardStaging(Message, frozen=True):
    """Removes what a restore that has failed left behind; the result is `Text`."""

    job_id: str


class Attach(Message, frozen=True):
    """The rest of this connection is the repository that `NeedRepository` has asked for."""

    token: str


class Answer(Message, frozen=True):
    """The leader has done what was asked for."""

    text: str = ""
    files: tuple[tuple[LogFile, bytes], ...] = ()


class Ping(Message, frozen=True):
    """The leader is still there. It has seen no progress of the job for `idle_seconds`."""

    idle_seconds: float = 0.0


class NeedRepository(Message, frozen=True):
    """Asks for a connection with `Attach`; in `TakeBackups`, `name` says for which volume."""

    token: str
    name: str = ""


class StopTasks(Message, frozen=True):
    """Asks the leader to replace tasks; their successors wait on the node."""

    task_ids: tuple[TaskID, ...]


class StartHelper(Message, frozen=True):
    """Asks for a task with the staging volume in place of the real one; the answer is its ID."""


class StartFormer(Message, frozen=True):
    """Asks for an isolated task of the former version, in place of the service's own."""


class SwitchData(Message, frozen=True):
    """Asks whether an upgrade may replace the content; from then on it cannot be cancelled."""

    former_major: Annotated[int, msgspec.Meta(gt=0, lt=1000)]
    major: Annotated[int, msgspec.Meta(gt=0, lt=1000)]


class ShareMounts(Message, frozen=True):
    """Names those `sources` of a drill that its tasks can safely mount."""

    sources: tuple[str, ...]


class StartCheck(Message, frozen=True):
    """Asks for an idle task with the copies of a drill; the answer is its ID."""


class FetchLog(Message, frozen=True):
    """Asks for the next files of a replay, from a position on."""

    position: int


class StartReplay(Message, frozen=True):
    """Asks for an idle task with the staging volume; the answer is its ID."""


class StopHelper(Message, frozen=True):
    """Asks for the end of that task."""


class Snapshot(Message, frozen=True, kw_only=True):
    """A snapshot of restic; `id` may be shortened. The rest is as in `BackupEntry`."""

    id: str
    taken_at: float = 0.0
    size_bytes: int = 0
    added_bytes: int = 0
    pause_seconds: float = 0.0
    flaw: str = ""


class Restored(Message, frozen=True):
    """The volume that was filled, and whether another one has its former content.

    `is_skipped` if it is a path that has files, which stay as they are. `committed_at` is the time
    of the last commit that was replayed.
    """

    volume: VolumeFacts
    has_former: bool
    is_skipped: bool = False
    committed_at: Annotated[float, msgspec.Meta(ge=0, le=2**35)] = 0.0


class DatabaseState(Message, frozen=True, kw_only=True):
    """A database, as in `LogChain`, and the end of its log. `task_id` is "" if it was stopped."""

    task_id: str
    system_id: int
    timeline: int
    segment_bytes: int
    major: int
    directory: str
    position: int

    def check(self) -> None:
        """Raise `RuntimeFailedError` unless PostgreSQL could have reported this."""
        if not (
            self.segment_bytes in _SEGMENT_SIZES
            and 0 < self.position < 2**63
            and 0 <= self.system_id < 2**64
            and all(0 < number < 2**32 for number in (self.timeline, self.major))
            and len(self.directory) < _PATH_CHARACTERS_MAX
            and not {"", ".."} & set(self.directory.split("/"))
        ):
            raise RuntimeFailedError("the database has reported an invalid state")


class LogPiece(Message, frozen=True):
    """A file of the log, which is empty if nothing is new. `NO_DIGEST` means a broken chain."""

    digest: Annotated[str, msgspec.Meta(pattern=r"^[0-9a-f]{16}\Z")]
    content: bytes = b""


class Drilled(Message, frozen=True):
    """The drill has passed, unless `lack` says that this node has too little space for it."""

    lack: str = ""


class Snapshots(Message, frozen=True):
    """The moment of `TakeBackups`, and the result for each volume by its name."""

    taken_at: float
    results: Mapping[str, Snapshot | Failed]


DatabaseOrder = UpgradeData | ReturnData | FinishUpgrade | SetPassword
Order = (
    ListVolumes
    | DatabaseOrder
    | ReadMarker
    | TakeBackup
    | TakeBackups
    | RestoreBackup
    | DiscardStaging
    | DrillBackups
    | AskDatabase
    | ReadLog
    | DropSlot
)
Request = (
    NeedRepository
    | StopTasks
    | StartHelper
    | StopHelper
    | ShareMounts
    | StartCheck
    | StartReplay
    | StartFormer
    | SwitchData
)
Result = Inventory | Snapshot | Snapshots | Restored | Text | Drilled | DatabaseState | LogPiece
FromLeader = Order | Attach | Answer | Ping
FromNode = Progress | Request | FetchLog | Result | Failed


def describe_failure(error: SwarmError | OSError) -> Failed:
    """Return the message that reports an error to the leader."""
    if isinstance(error, SwarmError):
        return Failed(error.message)
    where = f": {error.filename}" if error.filename else ""
    return Failed(f"{system_reason(error)}{where}")


def name_staging_volume(job_id: str) -> str:
    """Return the name of the volume that a restore fills before the swap."""
    return RESTORE_PREFIX + job_id
