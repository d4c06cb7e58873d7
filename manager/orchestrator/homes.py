"""Keeps the tasks of a slot where their data is. Pure.

A volume of the driver `local` is on the node of the task that has used it, and elsewhere the next
task of the slot would begin with an empty one. So it goes to the same node, even if others have
fewer tasks, and waits if that node is away or has no room. Docker Swarm does not wait. It begins
elsewhere if the node was removed from the cluster, if the service's constraints exclude it, or if
the volume has the label `swarm.volume.stay=false`.

The node is written into each new task, since the history may forget those before it. For slots that
are removed, and perhaps come back, the service has it.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

import msgspec

from manager.orchestrator.draft import Draft
from manager.store.left_data import HOMES_MAX, nodes_with_data
from proto.choices import VOLUME_STAY
from proto.ids import NodeID
from proto.objects import Node, Task, TaskSpec
from proto.states import TaskState
from scheduler import (
    Decision,
    NodeChoice,
    Refusal,
    TaskGroup,
    Usage,
    confirm,
    meets_constraints,
    obstacle_on,
    volumes_on_nodes,
)


def remember_homes(draft: Draft) -> None:
    """Write into new tasks, and into the service for removed slots, where the data is."""
    service = draft.service
    if service is None or draft.rules.is_bound_to_nodes:
        return
    if not volumes_on_nodes(service.spec.task):
        return
    new = [t for t in draft.tasks() if t.status.state < TaskState.PENDING and not t.home]
    removed = draft.removed_slots()
    if not new and not removed:
        return
    known = nodes_with_data(service.spec, draft.state.tasks, draft.state.specs)
    for task in new:
        node_id = known.get(task.slot) or service.homes.get(task.slot)
        if node_id:
            draft.settle(task, node_id)
    gone = {number: known[number] for number, _ in removed if number in known}
    homes = {**service.homes, **gone}
    if homes != service.homes and len(homes) <= HOMES_MAX:
        draft.service = msgspec.structs.replace(service, homes=homes)


def home_of(spec: TaskSpec, task: Task, nodes: Mapping[NodeID, Node]) -> Node | None:
    """Return the node with the data of a waiting task, if the task may go there."""
    home = nodes.get(task.home)
    is_free = not task.node_id and bool(volumes_on_nodes(spec))
    return home if home is not None and is_free and meets_constraints(spec, home) else None


def is_bound(spec: TaskSpec) -> bool:
    """Tell whether tasks wait for the node with their data, and do not begin without it."""
    return any(
        VOLUME_STAY.of(mount.volume_labels) == "true"
        for mount in spec.container.mounts
        if mount.source in volumes_on_nodes(spec)
    )


def stay(group: TaskGroup, tasks: Sequence[Task], home: Node, usage: Usage) -> Iterator[Decision]:
    """Yield a decision for each task that goes to its data, or has to wait for it.

    The caller counts each in `usage` before it asks for the next.
    """
    for task in tasks:
        alone = msgspec.structs.replace(group, task_ids=(task.id,))
        (decision,) = confirm(alone, [home.id], {home.id: home}, usage)
        if isinstance(decision, NodeChoice):
            yield decision
        elif is_bound(group.spec):
            volumes = ", ".join(sorted(volumes_on_nodes(group.spec)))
            reason = f"{volumes} is on node {home.name}: {obstacle_on(group, home, usage)}"
            yield Refusal(task.id, f"no suitable node (the data of its volume {reason})")
