"""Decides when a task may start without the data of its local volumes. Pure.

The node with a slot's data is its *home*. A task leaves it only if a user has asked for that: by
giving the volume up, by the label `swarm.volume.stay=false`, or by adding a constraint that
excludes the node. A change of the node, of rights or of settings never releases a home.
The orchestrator and the control API both ask this module.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from manager.store.database_changes import is_helper
from manager.store.tables import View
from proto.ids import NodeID
from proto.objects import Homing, Mount, Node, ServiceSpec, Task, TaskSpec, is_job
from proto.services.choices import KEEP_VOLUMES, RUN_LABEL, VOLUME_STAY
from scheduler import volumes_on_nodes
from scheduler.constraints import parse_constraint
from scheduler.filters import constraints_of


def keeps_volumes(view: View, service_id: str, spec: ServiceSpec) -> bool:
    """Tell whether anonymous volumes outlive a service's tasks.

    Each run of a job has a new slot, so only one that lends its volumes keeps them.
    """
    if is_job(spec.mode):
        labels = spec.task.container.labels
        return KEEP_VOLUMES in labels and RUN_LABEL not in labels
    return not is_helper(view, service_id)


def is_bound(spec: TaskSpec) -> bool:
    """Tell whether tasks wait for the node with their data, and do not begin without it."""
    names = volumes_on_nodes(spec)
    mounts = (m for m in spec.container.mounts if m.source in names and not m.is_unwritten)
    return any(map(is_mount_bound, mounts))


def is_mount_bound(mount: Mount) -> bool:
    """Tell the same of one local volume."""
    return VOLUME_STAY.of(mount.volume_labels) == "true"


def is_excluded(spec: TaskSpec, node: Node) -> bool:
    """Tell whether a constraint of a template excludes a node. Rights do not count here."""
    return not all(constraint.matches(node) for constraint in constraints_of(spec)[0])


def is_released(homing: Homing | None, spec: TaskSpec, home: Node) -> bool:
    """Tell whether tasks of a template start elsewhere although `home` has their data.

    `homing` is None until a pass has recorded the constraints.
    """
    return is_excluded(spec, home) and (homing is None or home.id in homing.released)


def follow_constraints(
    homing: Homing,
    spec: TaskSpec,
    homes: Callable[[], Iterable[NodeID]],
    node_of: Callable[[NodeID], Node | None],
) -> Homing:
    """Release the homes that a template's new constraints exclude.

    A release ends when the node fits again, so that it cannot apply to later data on that node.
    """
    present = constraints_of(spec)[0]
    known = {_meaning(text) for text in homing.constraints}
    added = [constraint for constraint in present if _meaning(str(constraint)) not in known]
    added = [] if homing.moves_along else added
    released = {
        node.id for node in map(node_of, homing.released) if node and is_excluded(spec, node)
    }
    for node in map(node_of, set(homes()) if added else ()):
        if node is not None and not all(constraint.matches(node) for constraint in added):
            released.add(node.id)
    return Homing(tuple(map(str, present)), tuple(sorted(released)), homing.moves_along)


def homing_for(spec: TaskSpec) -> Homing:
    """Return the record of a template whose constraints release nothing."""
    return Homing(constraints=tuple(map(str, constraints_of(spec)[0])))


def _meaning(text: str) -> tuple[str, str, frozenset[str]]:
    """Return what is the same for all spellings of a valid constraint."""
    constraint = parse_constraint(text)
    values = frozenset(value.lower() for value in constraint.values)
    return constraint.key, constraint.operator.value, values


def rank_use(task: Task) -> tuple[float, float]:
    """Order a slot's tasks by their use of volumes; those that never ran come first.

    A node that was away may start a task long after its replacement, so the start does not decide.
    """
    return (task.created_at, task.status.running_at) if task.status.running_at else (0.0, 0.0)
