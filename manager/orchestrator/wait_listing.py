"""Lists all waits of a service. Pure.

They are those that a pass meets, so this runs one and discards its plan. Only the scheduler's and
the allocator's answers are read from the tasks' rows, since they depend on all other services.
"""

from __future__ import annotations

import random
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from msgspec.structs import replace

from manager.orchestrator.draft import Draft, Waits
from manager.orchestrator.modes import mode_of
from manager.orchestrator.nodes import Nodes
from manager.orchestrator.passes import decide, read_context
from manager.orchestrator.plan import is_over
from manager.orchestrator.rollout import is_paused
from manager.orchestrator.storing import history_limit_of, state_of
from manager.orchestrator.waits.dependencies import (
    find_start_wait,
    find_update_wait,
    list_first_waits,
    list_update_waits,
)
from manager.orchestrator.waits.gates import find_task_wait, holds_placement
from manager.store import View
from manager.store.tasks.slots import is_wanted
from manager.store.volumes.replicated.rows import find_pin
from proto.ids import NodeID, ServiceID, TaskID
from proto.objects import Task, UpdateCause, WaitKind
from proto.routing.outcomes import Outcome
from proto.services.causes import read_update_cause
from proto.services.waits import Awaited, Blocks, Wait, await_volume, make_wait
from proto.states import TaskState
from scheduler import Needs, Usage, volumes_on_nodes


class ListedWait(NamedTuple):
    """A wait with the tasks that it holds; without any, it holds only the update."""

    wait: Wait
    task_ids: tuple[TaskID, ...]


def list_waits(
    view: View, service_id: ServiceID, now: float, clients: Outcome | None = None
) -> list[ListedWait]:
    """Return what a service's tasks and its update wait for at `now`, seconds since the epoch.

    Only the leader knows `clients`; without it, the waits for requests are missing.
    """
    state, nodes = state_of(view, service_id), Nodes(view.nodes)
    service, history_limit = state.service, history_limit_of(view)
    context = read_context(view, state, None if service is None else find_pin(view, service))
    queued = {task.id for task in state.tasks if task.node_id in nodes.paced}
    draft = Draft(
        state,
        nodes,
        rules=None if service is None else mode_of(service.spec.mode),
        history_limit=history_limit,
        now=now,
        rng=random.Random(0),  # noqa: S311 -- for the IDs of tasks that are discarded
        is_thorough=True,
        is_retiring=context.retiring is not None,
        context=replace(context, queued=queued, clients=clients),
    )
    start, update = find_start_wait(view, service_id, now), find_update_wait(view, service_id)
    decide(draft, Usage((), lambda _task: Needs()), Waits(start, update), history_limit)
    held: dict[Wait, set[TaskID]] = {}
    met = (*draft.waits.met, *_list_row_waits(draft))
    for wait, task in _add_other_dependencies(draft, view, met):
        task_ids = () if task is None else (task.id,)
        awaited = (found.id for found in wait.objects if found.kind == "task")
        if all(task_id in view.tasks for task_id in (*task_ids, *awaited)):
            held.setdefault(replace(wait, recheck_at=None), set()).update(task_ids)
    listed = (ListedWait(wait, tuple(sorted(task_ids))) for wait, task_ids in held.items())
    return sorted(listed, key=lambda found: (found.wait.kind, found.task_ids))


def _add_other_dependencies(
    draft: Draft, view: View, met: Iterable[tuple[Wait, Task | None]]
) -> Iterator[tuple[Wait, Task | None]]:
    """Yield each wait with those behind it, since a pass meets only the first dependency."""
    service = draft.state.service
    first = [] if service is None else list(list_first_waits(view, service, draft.now))
    update = [] if service is None else list_update_waits(view, service)
    for wait, task in met:
        yield wait, task
        for waits in (first, update):
            if waits and (wait.objects, wait.blocks) == (waits[0].objects, waits[0].blocks):
                yield from ((other, task) for other in waits[1:])


def _list_row_waits(draft: Draft) -> Iterator[tuple[Wait, Task | None]]:
    """Yield the waits that the decisions before the placement of tasks do not meet."""
    service, nodes = draft.service, draft.nodes
    if service is None:
        return
    is_cancelled = read_update_cause(service.update_status) is UpdateCause.CANCELLED
    if service.update_status is not None and is_paused(service) and not is_cancelled:
        yield make_wait(WaitKind.PAUSE, Blocks.UPDATE, detail=service.update_status.message), None
    for task in filter(is_wanted, draft.state.tasks):
        if task.status.state < TaskState.ASSIGNED:
            start = draft.waits.start
            wait = start if start and holds_placement(start, task) else find_task_wait(draft, task)
            if wait := wait or _read_stored_wait(draft, task):
                yield wait, task
        elif not is_over(task) and (task.node_id in nodes.held or task.node_id in nodes.paced):
            absence = nodes.by_id[task.node_id].absence
            until = absence.held_until if absence is not None else None
            node = _await_node(draft, task.node_id)
            yield make_wait(WaitKind.OUTAGE, Blocks.STOP, node, until=until), task


def _read_stored_wait(draft: Draft, task: Task) -> Wait | None:
    if (kind := task.status.wait) is None:
        return None
    pin = draft.get_pin(task.spec_version)
    names = set() if pin is None else set(pin.names)
    if task.home:
        names |= volumes_on_nodes(draft.spec_of(task).task)
    objects = [await_volume(name) for name in sorted(names)]
    if (node_id := task.node_id or (pin and pin.node_id) or task.home) in draft.nodes.by_id:
        objects.append(_await_node(draft, node_id))
    return Wait(kind, Blocks.PLACE, task.status.err, tuple(objects))


def _await_node(draft: Draft, node_id: NodeID) -> Awaited:
    return Awaited("node", node_id, draft.nodes.by_id[node_id].name)
