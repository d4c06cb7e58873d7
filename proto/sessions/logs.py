"""The output of tasks, and a manager's request for it."""

from __future__ import annotations

from typing import Literal

import msgspec

from proto.ids import NodeID, TaskID


class LogRecord(msgspec.Struct, frozen=True, array_like=True):
    """One line of a task's output.

    `data` includes the line break, if there was one. `time_ns` is in nanoseconds since the epoch.
    `details` are names and values that the options of the service's log driver ask for.
    """

    time_ns: int
    stream: Literal["stdout", "stderr"]
    data: bytes
    details: tuple[tuple[str, str], ...] = ()


class LogOptions(msgspec.Struct, frozen=True, kw_only=True):
    """Which lines are wanted.

    `tail` is the number of last lines, -1 for all. `since_ns` and `until_ns` are in nanoseconds
    since the epoch; 0 means no bound. `grep` is a pattern of `proto.containers.logpatterns`,
    which only a search applies.
    """

    follow: bool = False
    tail: int = -1
    since_ns: int = 0
    until_ns: int = 0
    stdout: bool = True
    stderr: bool = True
    grep: str = ""


class LogRequest(msgspec.Struct, frozen=True, kw_only=True):
    """A manager's subscription to the output of one task. The task's node sends the output to it.

    Attributes:
        id: a random text; the node proves with it that it was asked for the output.
        task_id: the task whose output is wanted.
        options: which lines are wanted.
        manager_id: the node ID of the manager that gets the output.
        address: the address of that manager's node port.
    """

    id: str
    task_id: TaskID
    options: LogOptions
    manager_id: NodeID
    address: str


class TaskOrigin(msgspec.Struct, frozen=True, kw_only=True):
    """What a node has to remember of a task, in order to show its log to the right users.

    Attributes:
        collection: "" for a container that an earlier version has created.
        created_at: by the leader's clock, like the age of a collection.
    """

    collection: str = ""
    created_at: float = 0.0
    stack: str = ""
    slot: int = 0
