"""Keeps the tasks of a slot where their data is. Pure.

A volume of the driver `local` is on the node of the task that has used it, and elsewhere the next
task of the slot would begin with an empty one. So it goes to the same node, even if others have
fewer tasks, and waits if that node is away or has no room. Docker Swarm does not wait.
`manager.store.volumes.affinity` decides when a task begins elsewhere.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

import msgspec

from manager.orchestrator.draft import Draft
from manager.orchestrator.rollout import is_start_first
from manager.orchestrator.waits.dependencies import HEARD_SECONDS
from manager.store import View
from manager.store.services.overlap import has_exclusive_volume
from manager.store.volumes.affinity import is_bound, is_released
from proto.ids import NodeID
from proto.objects import (
    Homing,
    Node,
    Task,
    TaskSpec,
    WaitKind,
)
from proto.services.waits import Blocks, make_wait
from proto.states import TaskState
from scheduler import (
    Decision,
    NodeChoice,
    Refusal,
    TaskGroup,
    Usage,
    confirm,
    obstacle_on,
    volumes_on_nodes,
)
from scheduler.filters import may_use_node


def await_former_writers(draft: Draft, view: View) -> None:
    """Hold back the tasks whose volumes a predecessor still uses; their homes must be known."""
    if draft.service is None or draft.rules.is_bound_to_nodes:
        return
    if not any(spec.task.container.mounts for spec in draft.state.specs.values()):
        return
    for task in (*draft.tasks(), *draft.unplaced()):
        if task.status.state < TaskState.ASSIGNED and _has_stopping_writer(draft, view, task):
            wait = make_wait(WaitKind.PREVIOUS_WRITER, Blocks.PLACE)
            draft.waits.of_task.setdefault(task.id, wait)
            draft.wake(draft.now + HEARD_SECONDS)


def _has_stopping_writer(draft: Draft, view: View, task: Task) -> bool:
    """Tell whether a task was released while its predecessor's node was down, and that is back."""
    service = draft.service
    assert service is not None
    if task.desired_state is not TaskState.RUNNING or not task.slot or is_start_first(service):
        return False
    return any(
        other.desired_state > TaskState.RUNNING
        and not draft.is_gone(other)
        and other.node_id not in draft.nodes.departing
        and (other.node_id == task.home or has_exclusive_volume(service.spec.task))
        for other in view.tasks.find("slot", (service.id, task.slot))
    )


def home_of(
    spec: TaskSpec, task: Task, nodes: Mapping[NodeID, Node], homing: Homing | None = None
) -> Node | None:
    """Return the node with the data of a waiting task, unless a user has released it."""
    home = nodes.get(task.home)
    is_free = not task.node_id and bool(volumes_on_nodes(spec))
    return home if home is not None and is_free and not is_released(homing, spec, home) else None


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
            # The service's author may not be allowed to see that node.
            name = home.name if may_use_node(group.spec, home) else home.id
            reason = f"{volumes} is on node {name}: {obstacle_on(group, home, usage)}"
            yield Refusal(task.id, f"no suitable node (the data of its volume {reason})")
