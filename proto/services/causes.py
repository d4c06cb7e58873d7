"""Reads why a task, an update or a node is in its state. Pure.

Nodes of earlier releases report only messages, and below `CAUSES_LEVEL` the store keeps nothing
else. This is the only module that parses them; all decisions ask it for typed values.
"""

from __future__ import annotations

import re

import msgspec

from proto.objects import (
    FailureCause,
    NodeStatus,
    StopReason,
    Task,
    TaskStatus,
    UpdateCause,
    UpdateReport,
    UpdateState,
    UpdateStatus,
    WaitKind,
)
from proto.objects.absence import DOWN_REASONS, Departure
from proto.services.updatereports import HELD, MONITORED, format_opening
from proto.states import (
    CLOSED_PORTS,
    GIVEN_WAY,
    IMAGE_VOLUMES_MISMATCH,
    MEMORY_LIMIT_REACHED,
    NODE_OUT_OF_MEMORY,
    NOT_MONITORED,
    TaskState,
)

_GIVEN_WAY_FORMERLY = (
    "stopped before its successor runs, which needs its port or its place on the node"
)
_MONITORED_FORMERLY = "; first batch under observation until "
_CLOSED = re.compile(re.escape(CLOSED_PORTS) + r"([0-9]{1,5}(?:,[0-9]{1,5})*)")
_TIME = re.compile(
    f"(?:{re.escape(MONITORED)}|{re.escape(_MONITORED_FORMERLY)})"
    r"(?:([0-9]{2}):([0-9]{2}):([0-9]{2}))?[^;]*"
)
# Each cause with what its detail matches. Of those with the same opening, the narrower comes first.
_UPDATE_CAUSES = (
    (UpdateCause.PORT_TAKEN, "port "),
    (UpdateCause.ROLLBACK_REFUSED, ""),
    (UpdateCause.SERVICE_FAILED, ""),
    (UpdateCause.TASK_STUCK, r"task \S+ did not start|volume \S+ could not be moved"),
    (UpdateCause.LEFT_PENDING, ""),
    *((cause, "") for cause in UpdateCause if cause is not UpdateCause.TASK_STUCK),
)


def read_update_report(status: UpdateStatus) -> UpdateReport:
    """Return what the message of an update says."""
    return status.report or parse_update_message(status.message, status.state)


def read_update_cause(status: UpdateStatus | None) -> UpdateCause | None:
    """Return why an update is in its state; None without an update."""
    return None if status is None else read_update_report(status).cause


def parse_update_message(message: str, state: UpdateState) -> UpdateReport:
    """Return the report of a message. Its time is on the first day of the epoch."""
    held_by, holdup, until = "", "", None
    if state.is_active:
        message, mark, holdup = message.partition("; waiting for ")
        holdup = mark.removeprefix("; ") + holdup
        if found := _TIME.search(message):
            hours, minutes, seconds = map(int, found.groups("0"))
            until = hours * 3600.0 + minutes * 60 + seconds
            message = message[: found.start()] + message[found.end() :]
        message, _, held_by = message.partition(HELD)
    cause, detail = next(
        (cause, message.removeprefix(opening))
        for cause, pattern in _UPDATE_CAUSES
        if message.startswith(opening := format_opening(cause, state))
        if re.match(pattern, message.removeprefix(opening))
    )
    return UpdateReport(
        cause=cause, detail=detail, held_by=held_by, monitored_until=until, holdup=holdup
    )


def read_stop_reason(task: Task) -> StopReason | None:
    """Return why a task was stopped; of an older row only whether it has given way."""
    if task.stop_reason is None and task.status.err in {GIVEN_WAY, _GIVEN_WAY_FORMERLY}:
        return StopReason.GAVE_WAY
    return task.stop_reason


def read_wait_kind(status: TaskStatus) -> WaitKind | None:
    """Return what a task waits for, as the last pass has found; None if nothing."""
    if status.wait is not None or status.state >= TaskState.ASSIGNED or not status.err:
        return status.wait
    return WaitKind.NODE if status.err.startswith("no suitable node") else WaitKind.UNKNOWN


def read_failure_cause(status: TaskStatus) -> FailureCause | None:
    """Return why a task has failed; None for an ordinary failure, or without one."""
    if status.failure is not None or not status.err:
        return status.failure
    if NOT_MONITORED in status.err:
        return FailureCause.UNMONITORED
    if status.err.endswith(MEMORY_LIMIT_REACHED):
        return FailureCause.MEMORY_LIMIT
    return FailureCause.NODE_MEMORY if status.err.endswith(NODE_OUT_OF_MEMORY) else None


def is_out_of_memory(status: TaskStatus) -> bool:
    """Tell whether the kernel has killed a task for memory."""
    return read_failure_cause(status) in {FailureCause.MEMORY_LIMIT, FailureCause.NODE_MEMORY}


def read_closed_ports(status: TaskStatus) -> frozenset[int]:
    """Return the routed ports on which a task does not listen."""
    return frozenset(status.closed_ports) or parse_closed_ports(status.message)


def parse_closed_ports(message: str) -> frozenset[int]:
    """Return the closed ports in a task's message."""
    match = _CLOSED.search(message)
    return frozenset(map(int, match[1].split(","))) if match else frozenset()


def read_image_volumes(status: TaskStatus) -> list[str] | None:
    """Return the `VOLUME`s for which a node has rejected a task, unchecked; None if it has not."""
    if status.image_volumes is not None:
        return list(status.image_volumes)
    if not status.err.startswith(IMAGE_VOLUMES_MISMATCH):
        return None
    try:
        return msgspec.json.decode(status.err.removeprefix(IMAGE_VOLUMES_MISMATCH), type=list[str])
    except msgspec.MsgspecError:
        return None


def read_departure(status: NodeStatus) -> Departure | None:
    """Return what a node that is DOWN had announced; None if it only went silent."""
    found = (departure for departure, text in DOWN_REASONS.items() if text == status.message)
    return status.departure or next(found, None)
