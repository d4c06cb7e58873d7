"""Whether the nodes with copies can run a volume's services, and hold the volume. Pure.

An obstacle counts only after a grace period, since its remedy is a whole copy on another node.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

from manager.replication.groups import Group, name_node
from manager.replication.observations import Observations
from manager.store import View
from manager.store.interruptions.successors import find_misfit, find_next_version
from proto.ids import NodeID
from proto.objects import (
    NodeAvailability,
    NodeState,
    ReplicatedVolume,
    Task,
    VolumeOperation,
    spec_version_id,
)
from proto.objects.replication import PROMOTE
from proto.states import TaskState

UNFIT_SECONDS_MAX = 60.0
"""How long a standby may lack room for the tasks, or fail to keep its copy."""
UNAVAILABLE_SECONDS_MAX = 600.0
"""How long it may be drained or paused, or fail its check, as while a registry is away."""
FAILED_CHECKS_MAX = 3
"""When so many nodes have failed a check, another is unlikely to pass it."""
STRANDED_SECONDS_MAX = 10.0
"""How long tasks wait for an owner that cannot run them."""


class Obstacle(NamedTuple):
    """Why a standby could not take over, and whether that has outlasted its grace period."""

    reason: str
    is_lasting: bool


class Stranding(NamedTuple):
    """Why the owner cannot run some services, and all tasks that the next owner has to run."""

    reason: str
    tasks: Sequence[Task]


def find_obstacles(
    view: View, row: ReplicatedVolume, group: Group, seen: Observations
) -> dict[NodeID, Obstacle]:
    """Return the standbys that could not take over."""
    found, errors = {}, _list_check_errors(view, group.list_tasks(view), seen)
    for node in filter(None, (view.nodes.get(standby.node_id) for standby in row.standbys)):
        misfit = "" if node.reboot else _recall_misfit(view, row, group, node.id, seen)
        is_active = node.spec.availability is NodeAvailability.ACTIVE
        is_available = is_active and node.status.state is NodeState.READY
        error = _find_copy_error(view, group, node.id, seen)
        causes = (
            ("unfit", error or (misfit if is_available else ""), UNFIT_SECONDS_MAX),
            ("unavailable", misfit or errors.get(node.id, ""), UNAVAILABLE_SECONDS_MAX),
        )
        obstacles = []
        for name, reason, seconds_max in causes:
            seconds = seen.measure_condition(row.id, f"{name} {node.id}", holds=bool(reason))
            if reason:
                obstacles.append(Obstacle(reason, seconds > seconds_max))
        if obstacles:
            found[node.id] = max(obstacles, key=lambda obstacle: obstacle.is_lasting)
    return found


def list_replacements(
    view: View, row: ReplicatedVolume, group: Group, seen: Observations
) -> list[NodeID]:
    """Return the nodes that could run the tasks in place of a standby."""
    errors = _list_check_errors(view, group.list_tasks(view), seen)
    if len(errors) >= FAILED_CHECKS_MAX:
        return []
    others = (key for key in group.list_eligible(view) if key not in (*row.members, *errors))
    return [key for key in others if not _recall_misfit(view, row, group, key, seen)]


def _list_check_errors(view: View, tasks: Sequence[Task], seen: Observations) -> dict[NodeID, str]:
    """Return the nodes that lack the image or a bound file of some tasks."""
    versions = {spec_version_id(task.service_id, find_next_version(view, task)) for task in tasks}
    return dict(item for key in sorted(versions) for item in seen.get_check_errors(key).items())


def _recall_misfit(
    view: View, row: ReplicatedVolume, group: Group, node_id: NodeID, seen: Observations
) -> str:
    return seen.recall_misfit(row, node_id, partial(group.find_misfit, view, node_id))


def _find_copy_error(view: View, group: Group, node_id: NodeID, seen: Observations) -> str:
    """Return why a node cannot hold a volume of the group; a promotion needs all of them."""
    for row in group.read_rows(view):
        report, owner = seen.find_report(row, node_id), seen.find_owner_report(row)
        # A size that the owner has no room for either can be taken back until a copy has grown.
        if report and report.error and row.find_standby(node_id) and owner and not owner.error:
            return f"node {name_node(view, node_id)}: {report.error}"
    return ""


def find_stranding(
    view: View, row: ReplicatedVolume, group: Group, seen: Observations
) -> Stranding | None:
    """Return why a service has been waiting for an owner that cannot run it; None if none has."""
    tasks = group.list_tasks(view)
    waiting = [task for task in tasks if not _has_started(task)]
    owner, reason = view.nodes.get(row.owner), ""
    is_ready = owner is not None and owner.status.state is NodeState.READY and row.is_ready
    if owner is not None and is_ready and waiting and _may_interrupt(view, row, tasks, waiting):
        reason = _list_check_errors(view, waiting, seen).get(owner.id, "")
        if not all(task.node_id for task in waiting) and (why := find_misfit(view, tasks, owner)):
            reason = f"node {owner.name} {why}"
    seconds = seen.measure_condition(row.id, "stranded", holds=bool(reason))
    return Stranding(reason, tasks) if seconds > STRANDED_SECONDS_MAX else None


def _has_started(task: Task) -> bool:
    return TaskState.STARTING <= task.status.state <= TaskState.RUNNING


def _may_interrupt(
    view: View, row: ReplicatedVolume, tasks: Sequence[Task], waiting: Sequence[Task]
) -> bool:
    """Tell whether a move stops no task, or only for a service that a promotion has left behind."""
    if all(task.status.state is not TaskState.RUNNING for task in tasks):
        return True
    promoted = {
        stopped.service_id
        for found in view.table(VolumeOperation)
        if found.kind == PROMOTE and row.id in found.serials and found.destination == row.owner
        for stopped in (found.interruption.tasks if found.interruption else ())
    }
    return any(task.service_id in promoted for task in waiting)


def list_destinations(
    view: View, group: Group, stranding: Stranding, seen: Observations
) -> list[NodeID]:
    """Return the nodes that could run all tasks of a stranded group."""
    errors = _list_check_errors(view, stranding.tasks, seen)
    nodes = filter(None, (view.nodes.get(k) for k in group.list_eligible(view) if k not in errors))
    return [node.id for node in nodes if not find_misfit(view, stranding.tasks, node)]
