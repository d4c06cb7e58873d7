"""Moves running tasks to other nodes: off nodes that are drained with care, and to emptier ones.

A slot is moved start-first: its next task begins on another node while the old one still runs, and
the old one stops when the new one runs (`handover.advance_pair`). The new task names the node
that it comes `moved_from`. No more slots are under way at a time than the service's update
settings allow, and their delay lies between two of them.

* A *drained* node with the label `swarm.drain.order=start-first` keeps its tasks until others run
  in their places. If there is no room for one, the old task stays, and the new one says what it
  waits for. If one fails, another attempt follows as the restart policy says.
* So does a node that awaits a *reboot*, but only where two tasks may overlap without being asked.
* A host that *shuts down* keeps the last task of a route in the same way, until its drain timeout.
* A *rebalancing* moves tasks as long as `scheduler.next_move` finds an improvement, and no more of
  them than its user has allowed. It ends if a moved task fails, or if an update begins, which
  places tasks anew.

What is under way is computed from the tasks, and the service holds how many moves are left. So a
new leader goes on where the last one was.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain

import msgspec

from manager.orchestrator.draft import Draft
from manager.orchestrator.replacing import phases
from manager.orchestrator.replacing.procedure import (
    advance,
    find_later_attempt,
    replace_task,
)
from manager.orchestrator.replacing.table import Method, Phase
from manager.orchestrator.rollout import config_of, is_active, is_dirty, is_paused
from manager.store.services.overlap import (
    has_exclusive_volume,
    may_evict_first,
    may_move_first,
    may_serve_on,
)
from manager.store.tasks.slots import Slot, is_wanted, slot_of
from proto.objects import (
    NANOSECONDS,
    Rebalance,
    Task,
)
from proto.routing.routes import route_labels
from proto.services.choices import DRAIN_TIMEOUT
from proto.services.restarts import (
    is_ended_by_itself,
    is_moved,
)
from proto.states import TaskState
from scheduler import Usage, group_of, moved, next_move

RANKED_MAX = 20_000
"""How many tasks and nodes a pass looks at for its moves; the search for each looks at all."""

_AN_UPDATE = "an update started, which reschedules its tasks"


def may_leave_late(draft: Draft, task: Task) -> bool:
    """Tell whether a task that has to leave its node runs on until another runs in its place."""
    if task.node_id in draft.nodes.departing:
        return _delays_shutdown(draft, task)
    assert draft.service is not None
    if task.node_id not in draft.nodes.vacating or not is_movable(draft, task):
        return False
    if task.node_id in draft.nodes.keeping:
        return may_evict_first(draft.service.spec, is_rollback=False)
    return may_move_first(draft.service.spec)


def _delays_shutdown(draft: Draft, task: Task) -> bool:
    """Keep one task of a route that has no other, for as long as its node waits in any case."""
    service, nodes = draft.service, draft.nodes
    assert service is not None
    spec, absence = service.spec, nodes.by_id[task.node_id].absence
    if absence is None or absence.is_silent or not route_labels(spec.labels):
        return False
    until = draft.times.begin(absence.since) + DRAIN_TIMEOUT.of(spec.labels)
    may_stay = is_movable(draft, task) and may_serve_on(spec) and may_move_first(spec)
    if until <= draft.now or not may_stay:
        return False
    tasks = chain(draft.closed.quiet.values(), draft.closed.stale.values(), draft.tasks())
    serving = (t for t in tasks if t.status.state is t.desired_state is TaskState.RUNNING)
    if any(t.node_id in nodes.keeping or slot_of(t) < slot_of(task) for t in serving):
        return False
    if not nodes.fleet.suitable(spec.task).nodes:
        return False
    draft.wake(until)
    return True


def is_movable(draft: Draft, task: Task) -> bool:
    """Tell whether a task runs, and its restart policy gives it a successor on another node."""
    return task.status.state is TaskState.RUNNING and is_moved(draft.policy_of(task))


def move(draft: Draft, usage: Usage) -> None:
    """Begin the moves that the service needs now, and end those that lead nowhere."""
    service = draft.service
    if service is None or draft.rules.is_bound_to_nodes or draft.rules.is_job:
        return
    assert draft.state.service is not None
    if service.spec_version != draft.state.service.spec_version:
        return  # This pass has just begun a rollback. Only the next one is given that spec.
    is_asked_for = service.rebalance is not None or draft.nodes.vacating or draft.nodes.departing
    if not is_asked_for and not any(task.moved_from for task in draft.tasks()):
        return
    slots = {slot: list(filter(is_wanted, rows)) for slot, rows in draft.slots().items()}
    refusal = _give_up(draft, slots)
    alone = (tasks[0] for tasks in slots.values() if len(tasks) == 1)
    leaving = [task for task in alone if may_leave_late(draft, task)]
    rebalance = service.rebalance
    if rebalance is not None and rebalance.outcome:
        rebalance = None
    if not leaving and rebalance is None:
        return
    room = _room(draft, slots)
    for task in leaving:
        if room > 0 and draft.has_room():
            phase = replace_task(draft, Method.MOVE, task, find_later_attempt(draft, task))
            room -= phase is not Phase.EXHAUSTED
    if rebalance is not None:
        _rebalance(draft, rebalance, usage, slots, room=room, refusal=refusal)


def _give_up(draft: Draft, slots: dict[Slot, list[Task]]) -> str:
    """Remove tasks that wait for a move that is not possible or not needed any more.

    Returns:
        Why a move of a rebalancing was not possible; "" if none was given up.
    """
    refusal = ""
    for tasks in slots.values():
        for task in tuple(tasks):
            if not task.moved_from or task.status.state >= TaskState.ASSIGNED:
                continue
            is_needed = len(tasks) == 1 or may_leave_late(draft, tasks[0])
            is_needed = is_needed or task.moved_from in draft.nodes.vacating
            is_needed = is_needed or slot_of(task) in draft.evicting
            if given_up := phases.read_unplaced_move(task, is_needed=is_needed):
                if given_up.phase is Phase.UNPLACEABLE:
                    refusal = task.status.err
                advance(draft, given_up)
                tasks.remove(task)
    return refusal


def _room(draft: Draft, slots: dict[Slot, list[Task]]) -> int:
    """Return how many slots may begin to move now, by the service's update settings."""
    assert draft.service is not None
    config = config_of(draft.service)
    delay = config.delay_ns / NANOSECONDS
    closed = [*draft.closed.quiet.values(), *draft.closed.stale.values()]
    count, busy = len(slots) + len(closed), len(draft.waiting)
    for tasks in (*slots.values(), *([task] for task in closed)):
        if len(tasks) > 1 or any(map(_is_starting, tasks)):
            busy += 1
            continue
        for task in tasks:
            if not task.moved_from or not task.status.running_at:
                continue
            until = draft.times.begin(task.status.running_at) + delay
            if until > draft.now:
                draft.wake(until)
                busy += 1
    return (config.parallelism or count) - busy


def _is_starting(task: Task) -> bool:
    return TaskState.ASSIGNED <= task.status.state < TaskState.RUNNING


def _rebalance(
    draft: Draft,
    rebalance: Rebalance,
    usage: Usage,
    slots: dict[Slot, list[Task]],
    *,
    room: int,
    refusal: str,
) -> None:
    """Begin the next moves of a rebalancing, or end it."""
    service = draft.service
    assert service is not None
    failed = next(
        (
            task
            for task in draft.state.tasks
            if task.moved_from and is_wanted(task) and is_ended_by_itself(task)
        ),
        None,
    )
    outcome = ""
    if is_active(service) or is_paused(service):
        outcome = _AN_UPDATE
    elif failed is not None:
        outcome = f"task {failed.id} failed on its new node"
    elif refusal:
        outcome = refusal
    left = 0 if outcome else rebalance.moves_left
    begun = 0
    if left and room > 0:
        begun, is_even = _begin(draft, usage, slots, limit=min(left, room))
        left = 0 if is_even else left - begun
    if not (outcome or left or begun or any(len(tasks) > 1 for tasks in slots.values())):
        outcome = "done"
    changed = Rebalance(moves_left=left, moves=rebalance.moves + begun, outcome=outcome)
    if changed != rebalance:
        draft.service = msgspec.structs.replace(service, rebalance=changed)


def _begin(
    draft: Draft, usage: Usage, slots: dict[Slot, list[Task]], *, limit: int
) -> tuple[int, bool]:
    """Begin at most `limit` moves; return how many, and whether the service is even then."""
    service = draft.service
    assert service is not None
    group = group_of(service)
    movable = {task.id: task for task in _movable(draft, slots)}
    begun = 0
    with usage.trial():
        for old, new in draft.changes():
            usage.apply(old, new)
        for tasks in slots.values():
            for task in tasks[:-1]:
                usage.apply(task, None)  # It stops as soon as its successor runs.
        while begun < limit and draft.has_room():
            if begun * (len(movable) + len(draft.nodes.all)) > RANKED_MAX:
                draft.is_partial = True
                break
            one = next_move(group, draft.nodes.fleet, usage, movable.values())
            if one is None:
                return begun, True
            del movable[one.task.id]
            usage.apply(one.task, moved(one))
            draft.open(slot_of(one.task))
            replace_task(draft, Method.MOVE, one.task, node_id=one.node_id)
            begun += 1
    return begun, False


def _movable(draft: Draft, slots: dict[Slot, list[Task]]) -> Iterator[Task]:
    """Iterate over the tasks that run alone in their slots, of the present template."""
    assert draft.service is not None
    if has_exclusive_volume(draft.service.spec.task):
        return
    for tasks in slots.values():
        is_running = len(tasks) == 1 and tasks[0].status.state is TaskState.RUNNING
        if is_running and not is_dirty(draft, tasks[0]):
            yield tasks[0]
    for task in draft.closed.quiet.values():
        if task.status.state is TaskState.RUNNING:
            yield task
