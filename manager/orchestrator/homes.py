"""Keeps the tasks of a slot where their data is. Pure.

A volume of the driver `local` is on the node of the task that has used it, and elsewhere the next
task of the slot would begin with an empty one. So it goes to the same node, even if others have
fewer tasks, and waits if that node is away or has no room. Docker Swarm does not wait.
`manager.store.volume_homes` decides when a task begins elsewhere.

The node is written into each new task, since the history may forget those before it. For slots that
are removed or lose their volumes, and perhaps get them back, the service has it.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

import msgspec

from manager.orchestrator.dependencies import HEARD_SECONDS
from manager.orchestrator.draft import Draft
from manager.orchestrator.update import has_lone_volume, is_start_first
from manager.store import View
from manager.store.left_data import HOMES_MAX, nodes_with_data
from manager.store.volume_homes import follow_constraints, homing_for, is_released
from manager.store.volume_homes import is_bound as is_bound  # noqa: PLC0414 -- exported
from proto.ids import NodeID
from proto.levels import FEATURE_LEVEL, HOMING_LEVEL
from proto.objects import Homing, Node, Service, Task, TaskSpec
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


def remember_homes(draft: Draft, feature_level: int = FEATURE_LEVEL) -> None:
    """Write into new tasks, and into the service for removed slots, where the data is."""
    service = draft.service
    if service is None or draft.rules.is_bound_to_nodes:
        return
    if not volumes_on_nodes(service.spec.task):
        specs = draft.state.specs
        if any(is_bound(spec.task) for spec in specs.values()):
            _store_homes(draft, service, nodes_with_data(service.spec, draft.state.tasks, specs))
        return
    if feature_level >= HOMING_LEVEL:
        service = draft.service = _note_constraints(draft, service)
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
    _store_homes(draft, service, gone)


def _store_homes(draft: Draft, service: Service, added: Mapping[int, NodeID]) -> None:
    homes = {**service.homes, **added}
    if homes != service.homes and len(homes) <= HOMES_MAX:
        draft.service = msgspec.structs.replace(service, homes=homes)


def _note_constraints(draft: Draft, service: Service) -> Service:
    """Return the service with the homes that its present constraints release."""
    specs, tasks = draft.state.specs, draft.state.tasks
    homing = service.homing
    if homing is None:
        # The constraints of the task that ran last have not asked for a move.
        last = max(tasks, key=lambda task: (task.status.running_at, task.id), default=None)
        has_run = last is not None and bool(last.status.running_at)
        homing = homing_for((specs[last.spec_version] if last and has_run else service.spec).task)
    homing = follow_constraints(
        homing,
        service.spec.task,
        lambda: list({**service.homes, **nodes_with_data(service.spec, tasks, specs)}.values()),
        draft.nodes.by_id.get,
    )
    return service if homing == service.homing else msgspec.structs.replace(service, homing=homing)


def await_former_writers(draft: Draft, view: View) -> None:
    """Hold back the tasks whose volumes a predecessor still uses; their homes must be known."""
    if draft.service is None or draft.rules.is_bound_to_nodes:
        return
    if not any(spec.task.container.mounts for spec in draft.state.specs.values()):
        return
    for task in (*draft.tasks(), *draft.unplaced()):
        if task.status.state < TaskState.ASSIGNED and _has_stopping_writer(draft, view, task):
            reason = "waiting for the previous task to stop using its volume"
            draft.volume_waits.setdefault(task.id, reason)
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
        and (other.node_id == task.home or has_lone_volume(service))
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
