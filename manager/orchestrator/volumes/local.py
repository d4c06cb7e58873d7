"""Leads waiting tasks to their local volumes, and services that share new ones to one node. Pure.

`manager.store.volumes.resolve` decides which volumes are a slot's.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from math import inf

from msgspec.structs import replace

from manager.orchestrator.draft import Draft
from manager.orchestrator.waits.dependencies import HEARD_SECONDS
from manager.store import View
from manager.store.tasks.slots import is_wanted, slot_of
from manager.store.volumes import rows
from manager.store.volumes.replicated.rows import (
    find_volume,
    list_local_names,
    list_migrations,
    list_mounted,
)
from manager.store.volumes.resolve import ServiceVolumes
from manager.store.volumes.sharing import list_linked, list_nodes
from proto.ids import NodeID
from proto.objects import Resources, Service, StopReason, Task, VolumeContent, WaitKind
from proto.services.waits import Blocks, await_volume, make_wait
from proto.states import TaskState
from scheduler import Refusal, TaskGroup, Usage, confirm, eligible, volumes_on_nodes
from scheduler.filters import is_only_kept

# As how many rejections it counts that a node has an outdated volume, or parts linked services.
_OUTDATED_REJECTIONS = 10_000
_APART_REJECTIONS = 100
# A manager keeps the data that it has, and is the last choice for further replicas.
_KEPT_REJECTIONS = 1_000


def read_volumes(draft: Draft, view: View) -> None:
    """Give a pass the service's volumes; old tasks run on while new ones would wait for them."""
    service = draft.service
    assert service is not None
    volumes = draft.volumes = ServiceVolumes(view, service)
    _replace_misplaced(draft, view)

    if service.homing is not None and service.homing.moves_along:
        _await_move(draft, volumes)
    names = list_local_names(view, service.spec.task)
    if all(names <= volumes_on_nodes(spec.task) for spec in draft.state.specs.values()):
        return
    if wait := next(filter(None, (volumes.resolve(slot).wait for slot in volumes.slots)), None):
        draft.waits.update = draft.waits.update or replace(wait, blocks=Blocks.UPDATE)
        draft.wake(draft.now + HEARD_SECONDS)


def _replace_misplaced(draft: Draft, view: View) -> None:
    """Replace the tasks whose node waits for a volume that is gone. That counts as no failure."""
    for task in draft.state.tasks:
        is_starting = TaskState.ASSIGNED <= task.status.state < TaskState.RUNNING
        if not (task.existing_volumes and is_starting and is_wanted(task)) or task.status.pid:
            continue
        volumes = (rows.get_volume(view, task.node_id, name) for name in task.existing_volumes)
        local = (row for row in volumes if find_volume(view, row.name) is None)
        if any(not row.version or row.content is VolumeContent.MISSING for row in local):
            draft.open(slot_of(task))
            draft.recreate(task, StopReason.VOLUME_GONE)


def _await_move(draft: Draft, volumes: ServiceVolumes) -> None:
    """Hold an update until its volumes have followed it. A copy may take any time."""
    from manager.store.volumes.following import list_due  # noqa: PLC0415 -- only then

    for cargo in list_due(volumes)[:1]:
        name = cargo.volumes[0].name
        wait = make_wait(WaitKind.VOLUME_MOVE, Blocks.UPDATE, await_volume(name))
        is_moving = any(name in operation.names for operation in list_migrations(volumes.view))
        draft.waits.update = draft.waits.update or (replace(wait, since=inf) if is_moving else wait)
        draft.wake(draft.now + HEARD_SECONDS)


def locate_tasks(draft: Draft, view: View) -> None:
    """Write into each task without a node where its volumes are now."""
    service = draft.service
    assert service is not None
    volumes = draft.volumes = ServiceVolumes(view, service)
    homing = volumes.homing if volumes_on_nodes(service.spec.task) else service.homing
    if service.homing != homing:
        draft.service = replace(service, homing=homing)
    for task in (*draft.tasks(), *draft.unplaced()):
        if task.status.state >= TaskState.ASSIGNED or not is_wanted(task):
            continue
        spec = draft.state.specs.get(task.spec_version, service.spec)
        if not volumes_on_nodes(spec.task):
            continue
        location = volumes.resolve(task.slot, spec)
        if location.wait:
            draft.waits.of_task[task.id] = location.wait
            draft.wake(draft.now + HEARD_SECONDS)
        if task.existing_volumes != location.existing:
            draft.open(slot_of(task))
            draft.expect_volumes(task, location.existing)
        if task.home != location.node_id:
            draft.open(slot_of(task))
            draft.settle(task, location.node_id)
            if task.has_claim:
                draft.give_up_claim(task)


def count_drawbacks(
    draft: Draft, group: TaskGroup, tasks: Sequence[Task], usage: Usage
) -> Counter[NodeID]:
    """Return how much speaks against each node for tasks whose volumes are yet to be created."""
    volumes, found = draft.volumes, Counter[NodeID]()
    assert volumes is not None
    view, service = volumes.view, volumes.service
    names = {
        rows.expand_for_slot(source, service.spec, service.id, task.slot)
        for source in list_local_names(view, group.spec)
        for task in tasks
    }
    for name in names:
        for candidate in volumes.rank(group.spec, name):
            row = candidate.volume
            is_used = candidate.is_active or rows.list_volume_users(view, row)
            if candidate.may_have_data and not is_used:
                found[row.node_id] = _OUTDATED_REJECTIONS
    found.update({n.id: _KEPT_REJECTIONS for n in draft.nodes.all if is_only_kept(group.spec, n)})
    if not volumes.has_replicas and (linked := list_linked(view, service)):
        for fitting in _list_fitting(draft, view, linked, group, usage):
            found.update(dict.fromkeys(draft.nodes.by_id.keys() - fitting, _APART_REJECTIONS))
    return found


def _list_fitting(
    draft: Draft, view: View, linked: Sequence[Service], group: TaskGroup, usage: Usage
) -> list[set[NodeID]]:
    """Return the nodes for each linked service, and those with room for all that have none."""
    found, reserved = [], [group.spec.resources.reservations]
    for other in linked:
        task = other.spec.task
        owners = {row.owner for row in list_mounted(view, task) if row.owner}
        if not (nodes := list_nodes(view, other) or owners):
            reserved.append(task.resources.reservations)
        found.append(nodes or set(eligible(task, draft.nodes.all)))
    total = Resources(
        nano_cpus=sum(resources.nano_cpus for resources in reserved),
        memory_bytes=sum(resources.memory_bytes for resources in reserved),
    )
    spec = replace(group.spec, resources=replace(group.spec.resources, reservations=total))
    whole, by_id = replace(group, spec=spec, task_ids=group.task_ids[:1]), draft.nodes.by_id
    roomy = {n for n in by_id if not isinstance(confirm(whole, [n], by_id, usage)[0], Refusal)}
    return [*found, roomy]
