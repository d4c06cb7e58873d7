"""Derives typed causes from the messages that releases up to 0.3 have stored. Pure.

Only the migrations of the cluster and of a node's directory use this.
"""

from __future__ import annotations

import re

import msgspec
from msgspec.structs import replace

from proto.objects import (
    FailureCause,
    NodeStatus,
    StopReason,
    Task,
    TaskStatus,
    UpdateCause,
    UpdateReport,
    UpdateState,
    WaitKind,
)
from proto.objects.absence import DOWN_REASONS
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
    (
        UpdateCause.TASK_STUCK,
        r"task \S+ did not start|volume \S+ could not be moved|the data could",
    ),
    (UpdateCause.LEFT_PENDING, ""),
    (UpdateCause.PASSWORD_KEPT, ""),
    *((cause, "") for cause in UpdateCause if cause is not UpdateCause.TASK_STUCK),
)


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


def convert_task(task: Task) -> Task:
    """Return a task with its typed causes. Of its stop, the message tells only if it gave way."""
    if task.stop_reason is None and task.status.err in {GIVEN_WAY, _GIVEN_WAY_FORMERLY}:
        task = replace(task, stop_reason=StopReason.GAVE_WAY)
    status = convert_status(task.status)
    if task.desired_state <= TaskState.RUNNING:
        status = replace(status, wait=_read_wait_kind(status))
    return replace(task, status=status)


def convert_status(status: TaskStatus) -> TaskStatus:
    """Return a status with the typed causes that a node reports."""
    paths = _read_image_volumes(status)
    return replace(
        status,
        failure=_read_failure_cause(status),
        closed_ports=status.closed_ports or tuple(sorted(parse_closed_ports(status.message))),
        image_volumes=None if paths is None else tuple(paths),
    )


def convert_node_status(status: NodeStatus) -> NodeStatus:
    """Return a status with what a node that is DOWN had announced."""
    found = (departure for departure, text in DOWN_REASONS.items() if text == status.message)
    return replace(status, departure=status.departure or next(found, None))


def _read_wait_kind(status: TaskStatus) -> WaitKind | None:
    """Return what a task waits for, as the last pass has found; None if nothing."""
    if status.wait is not None or status.state >= TaskState.ASSIGNED or not status.err:
        return status.wait
    return WaitKind.NODE if status.err.startswith("no suitable node") else WaitKind.UNKNOWN


def _read_failure_cause(status: TaskStatus) -> FailureCause | None:
    """Return why a task has failed; None for an ordinary failure, or without one."""
    if status.failure is not None or not status.err:
        return status.failure
    if NOT_MONITORED in status.err:
        return FailureCause.UNMONITORED
    if status.err.endswith(MEMORY_LIMIT_REACHED):
        return FailureCause.MEMORY_LIMIT
    return FailureCause.NODE_MEMORY if status.err.endswith(NODE_OUT_OF_MEMORY) else None


def parse_closed_ports(message: str) -> frozenset[int]:
    """Return the closed ports in a task's message."""
    match = _CLOSED.search(message)
    return frozenset(map(int, match[1].split(","))) if match else frozenset()


def _read_image_volumes(status: TaskStatus) -> list[str] | None:
    """Return the `VOLUME`s for which a node has rejected a task, unchecked; None if it has not."""
    if status.image_volumes is not None:
        return list(status.image_volumes)
    if not status.err.startswith(IMAGE_VOLUMES_MISMATCH):
        return None
    try:
        return msgspec.json.decode(status.err.removeprefix(IMAGE_VOLUMES_MISMATCH), type=list[str])
    except msgspec.MsgspecError:
        return None
