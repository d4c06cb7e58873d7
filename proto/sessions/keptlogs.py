"""The tasks whose logs a node has, and searches in those logs. Pure."""

from __future__ import annotations

import heapq
import struct
from collections import defaultdict, deque
from collections.abc import Iterable, Iterator
from operator import attrgetter
from typing import Annotated, Literal, NamedTuple

import msgspec

from proto.errors import InvalidError, UnavailableError
from proto.sessions.logs import LogOptions, TaskOrigin

TASKS_PATH = "/logs/v1/tasks"
LOCAL_TASKS_PATH, LOCAL_LINES_PATH = "/logs/v1/local/tasks", "/logs/v1/local/lines"
NAME_DETAIL, SLOT_DETAIL = "com.docker.swarm.service.name", "com.docker.swarm.task.slot"
"""The details by which the lines of a search name a task that may be gone."""

TAIL_BYTES_MAX = 32 << 20
"""How much memory the last lines of a search may take."""
END_SLACK_NS = 5 * 10**9
"""How long after the recorded end of a task its last line may be stamped."""
_LINE_OVERHEAD_BYTES = 200
_BATCH_BYTES_MAX = 4 << 20
BATCH_LENGTH = struct.Struct(">I")

Moment = Annotated[int, msgspec.Meta(ge=0, le=(1 << 63) - 1)]
"""Nanoseconds since the epoch."""


class LoggedTask(msgspec.Struct, frozen=True, kw_only=True):
    """A task with a log on a node. Times are by that node's clock.

    Attributes:
        finished_ns: 0 while it runs.
        is_readable: False if its log driver keeps nothing.
    """

    id: str
    service_id: str
    service_name: str
    node_id: str
    origin: TaskOrigin
    started_ns: Moment
    finished_ns: Moment = 0
    exit_code: int | None = None
    size_bytes: int = 0
    details: tuple[tuple[str, str], ...] = ()
    is_readable: bool = True


class LoggedTasks(msgspec.Struct, frozen=True):
    """A node's answer to the question which logs it has, with the time on its clock."""

    tasks: list[LoggedTask]
    now_ns: Moment


class WantedLog(msgspec.Struct, frozen=True, array_like=True):
    """A task whose log is to be searched."""

    task_id: str
    service_id: str
    started_ns: int
    finished_ns: int


class LogSearch(msgspec.Struct, frozen=True):
    """A manager's order to a node. `options.tail` counts over all tasks, or `per_service`."""

    tasks: list[WantedLog]
    options: LogOptions
    per_service: bool = False


class FoundLine(NamedTuple):
    """A result; `task` is an index into `LogSearch.tasks`."""

    time_ns: Moment
    task: int
    stream: Literal["stdout", "stderr"]
    data: bytes


class Batch(msgspec.Struct, frozen=True, array_like=True):
    """Some results, oldest first. The last batch says why lines are missing, if any are."""

    lines: list[FoundLine]
    is_last: bool = False
    problem: str = ""


def encode_batch(batch: Batch) -> bytes:
    """Encode a batch, with its length in front."""
    data = msgspec.msgpack.encode(batch)
    return BATCH_LENGTH.pack(len(data)) + data


def take_batches(buffer: bytearray) -> Iterator[Batch]:
    """Remove the complete batches from the beginning of a buffer.

    Raises:
        UnavailableError: one is malformed.
    """
    while len(buffer) >= BATCH_LENGTH.size:
        end = BATCH_LENGTH.size + BATCH_LENGTH.unpack_from(buffer)[0]
        if end > _BATCH_BYTES_MAX:
            raise UnavailableError("it has sent too long a message")
        if len(buffer) < end:
            return
        try:
            batch = msgspec.msgpack.decode(buffer[BATCH_LENGTH.size : end], type=Batch)
        except msgspec.DecodeError:
            raise UnavailableError("it has sent an invalid message") from None
        del buffer[:end]
        yield batch


class Tail:
    """The last lines of some results, or of each group of them."""

    def __init__(self, count: int, lines: Iterable[FoundLine] = ()) -> None:
        """Keep the last `count` of these lines, and of those that are added."""
        self._groups = defaultdict[str, deque[FoundLine]](deque)
        self._count = count
        self._size = 0
        for line in lines:
            self.add(line)

    @property
    def lines(self) -> list[FoundLine]:
        """The lines of all groups, oldest first."""
        return list(heapq.merge(*self._groups.values(), key=attrgetter("time_ns")))

    def add(self, line: FoundLine, group: str = "") -> None:
        """Add a later line of a group.

        Raises:
            InvalidError: the lines take too much memory.
        """
        lines = self._groups[group]
        lines.append(line)
        self._size += len(line.data) + _LINE_OVERHEAD_BYTES
        if len(lines) > self._count:
            self._size -= len(lines.popleft().data) + _LINE_OVERHEAD_BYTES
        if self._size > TAIL_BYTES_MAX:
            raise InvalidError(
                f"the last {self._count} lines take more than {TAIL_BYTES_MAX >> 20} MiB: ask for "
                "fewer, or use --since in place of --tail"
            )


class WireLoggedTask(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """A task whose log can be read. `FinishedAt` is empty while it runs; `Size` is in bytes."""

    id: str = msgspec.field(name="ID")
    service_id: str = msgspec.field(name="ServiceID")
    service_name: str
    slot: int
    node_id: str = msgspec.field(name="NodeID")
    started_at: str
    finished_at: str
    exit_code: int | None
    removed: bool
    size: int


class WireLoggedTasks(msgspec.Struct, frozen=True, rename="pascal"):
    """Tasks, the newest first, and why some may be missing."""

    tasks: list[WireLoggedTask]
    warnings: list[str]
