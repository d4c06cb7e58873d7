"""Describes replicated volumes and operations for clients. Pure."""

from __future__ import annotations

from gotext.timestamps import rfc3339
from manager.replication.filling import SWITCHING
from manager.replication.groups import find_group, name_node
from manager.replication.observations import Observations
from manager.replication.problems import UNAVAILABLE, limit_age
from manager.replication.promotions import find_copy, find_whole_copy
from manager.replication.requests import list_holders
from manager.replication.takeover import plan_takeover
from manager.store import View
from manager.store.interruptions.lifecycle import (
    describe_outcome,
)
from manager.store.volumes.replicated.rows import is_up, list_users
from proto.ids import NodeID
from proto.objects import ReplicatedVolume, VolumeOperation
from proto.objects.replication import DONE, RUNNING, TAKEN
from proto.states import TaskState
from proto.volumes.replication.options import format_settings
from proto.volumes.replication.reports import CopyReport
from proto.volumes.replication.snapshots import get_kind, get_time
from proto.volumes.replication.wire import (
    WireCopy,
    WireOperation,
    WireReplicatedVolume,
    WireSnapshot,
)

AFTERMATH_SECONDS_MAX = 10.0
"""How long an operation counts as running after its result, while nodes clean up or tasks start."""


def describe_volume(view: View, row: ReplicatedVolume, seen: Observations) -> WireReplicatedVolume:
    """Describe a volume with its copies and snapshots."""
    owner = seen.find_owner_report(row)
    snapshots = (
        WireSnapshot(
            name=snapshot.name,
            kind=get_kind(snapshot.id),
            created_at=rfc3339(get_time(snapshot.id)),
            nodes=tuple(name_node(view, key) for key in list_holders(row, snapshot.id, seen)),
            revision=snapshot.revision,
        )
        for snapshot in sorted(row.snapshots, key=lambda snapshot: get_time(snapshot.id))
        if snapshot.state == TAKEN
    )
    state = _name_state(view, row)
    takeover = (
        plan_takeover(view, row, find_group(view, row), seen) if state == "unavailable" else None
    )
    return WireReplicatedVolume(
        name=row.name,
        collection=row.collection,
        options=format_settings(row.settings),
        state=state,
        owner=name_node(view, row.owner),
        size_bytes=row.settings.size_bytes,
        used_bytes=_count_used(owner) if owner is not None and owner.is_active else None,
        copies=tuple(_describe_copy(view, row, node_id, seen) for node_id in row.members),
        snapshots=tuple(snapshots),
        problems=tuple(f"{problem.summary}. {problem.advice}" for problem in row.problems),
        obstacles=takeover.obstacles if takeover else (),
        move_error=row.move_error if row.move_failed_at else "",
        move_failed_at=rfc3339(row.move_failed_at) if row.move_failed_at else "",
    )


def _count_used(report: CopyReport) -> int:
    """Return all that cannot take new data, the room of the file system's own tables too."""
    return max(report.size_bytes - report.free_bytes, 0) if report.used_bytes else 0


def _name_state(view: View, row: ReplicatedVolume) -> str:
    is_broken = any(problem.rule == UNAVAILABLE for problem in row.problems)
    states = {
        "promoting": row.is_revoked,
        "unavailable": bool(row.owner) and (is_broken or not is_up(view, row.owner)),
        "restoring": bool(row.restoring),
        "moving": bool(row.successor),
        "pending": not row.is_ready,
    }
    return next((state for state, holds in states.items() if holds), "ready")


def _describe_copy(
    view: View, row: ReplicatedVolume, node_id: NodeID, seen: Observations
) -> WireCopy:
    standby, report = row.find_standby(node_id), seen.find_report(row, node_id)
    owner, confirmed = seen.find_owner_report(row), find_copy(row, node_id, seen)
    link = None if owner is None else owner.links.get(node_id)
    error = (report.error if report else "") or (link.error if link else "")
    age = None
    usable = confirmed or (
        None if is_up(view, row.owner) else find_whole_copy(view, row, node_id, seen)
    )
    if usable is not None:
        age = round(usable.age_seconds + seen.now - seen.heard[node_id].received_at, 1)
    states = {
        "outdated": usable is not None and confirmed is None,
        "lost": standby is not None and standby.is_lost,
        "unreachable": report is None or not is_up(view, node_id),
        "failed": report is not None and bool(report.error),
        "copying": not row.is_ready if standby is None else confirmed is None,
        "behind": age is not None and age > limit_age(row.settings),
    }
    return WireCopy(
        node_id=node_id,
        node=name_node(view, node_id),
        role="owner" if standby is None else "standby",
        state=next((state for state, holds in states.items() if holds), "ready"),
        age_seconds=age,
        used_bytes=_count_used(report) if report else 0,
        sent_bytes=link.sent_bytes if link else 0,
        error=error,
    )


def describe_operation(view: View, operation: VolumeOperation, now: float) -> WireOperation:
    """Describe an operation at a time of day."""
    is_recent = operation.state != RUNNING and now < operation.updated_at + AFTERMATH_SECONDS_MAX
    step = _describe_aftermath(view, operation) if is_recent and operation.id else ""
    if (operation.state, operation.phase) == (RUNNING, SWITCHING):
        step = SWITCHING  # Its message is the result already.
    state, message = describe_outcome(operation.interruption, operation.state, operation.message)
    if operation.interruption is not None and operation.interruption.error:
        step, message = _describe_return(view, operation, message, now)
    elif state == DONE and not operation.is_tidy:
        message += "; that node has yet to rename it, for which it has to be up and have free space"
    return WireOperation(
        id=operation.id,
        kind=operation.kind,
        volumes=operation.names,
        node=name_node(view, operation.destination),
        state=RUNNING if step else state,
        message=step or message,
        undoes=operation.undoes,
        loss_seconds=operation.loss_seconds,
    )


def _describe_return(
    view: View, operation: VolumeOperation, message: str, now: float
) -> tuple[str, str]:
    """Return the present step, if any, and the result of an operation whose tasks have failed."""
    for other in view.table(VolumeOperation):
        if other.undoes == operation.id:
            back = describe_operation(view, other, now)
            step = f"going back: {back.message}"
            return step if back.state == RUNNING else "", f"{message}; {step}"
    return "", message


def _describe_aftermath(view: View, operation: VolumeOperation) -> str:
    if not operation.is_tidy:
        return "cleaning up"
    services = {service.id for name in operation.names for service in list_users(view, name)}
    is_starting = any(
        task.desired_state <= TaskState.RUNNING and task.status.state < TaskState.RUNNING
        for service_id in services.union(user.service_id for user in operation.users)
        for task in view.tasks.find("service_id", service_id)
    )
    return "starting the tasks" if is_starting else ""
