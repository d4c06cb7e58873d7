"""The one procedure that replaces a task. Pure.

Restarts, updates, moves and evictions only choose their slots, and call `replace_task`. The later
parts of a pass read a successor's phase from its slot, and call `advance`. Only that function
creates, starts or stops a task of a replacement, and only as `table.py` says.
"""

from __future__ import annotations

from typing import NamedTuple, assert_never

from manager.orchestrator.draft import Draft
from manager.orchestrator.replacing.serving import (
    is_preflight,
    is_renewed,
    needs_tentative_successor,
    version_after,
)
from manager.orchestrator.replacing.table import TRANSITIONS, Action, Method, Phase
from manager.orchestrator.rollout import (
    get_monitor_seconds,
    is_active,
    is_first_batch_observed,
    is_paused,
    is_start_first,
    is_unanswered,
)
from manager.store.taskslots import NO_NODE, is_wanted, number_of, slot_of
from proto.ids import NodeID
from proto.objects import StopReason, Task, WaitKind
from proto.services.causes import read_wait_kind
from proto.services.restarts import is_ended_by_itself, is_replaced, restart_delay_seconds
from proto.services.waits import Blocks, await_task, make_wait
from proto.states import TaskState
from scheduler.filters import may_use_node

EVICTION_SECONDS_MAX = 300.0
"""How long a task runs on a node that it may not use, while its successor starts."""

_PLACED_SECONDS = 1.0


class Replacement(NamedTuple):
    """A task, its successor, and how far that has come.

    Attributes:
        old: the task that is replaced; None if the phase does not concern it, or it is gone.
        new: its successor or the last attempt at one; None if there was none.
        until: when the phase ends by itself, in seconds since the epoch; 0 if it does not. The
            successor of a restart does not start before.
        node_id: the only node for the successor; "" for any.
    """

    method: Method
    phase: Phase
    old: Task | None = None
    new: Task | None = None
    until: float = 0.0
    node_id: NodeID = NO_NODE


def replace_task(
    draft: Draft, method: Method, old: Task, attempt: Task | None = None, node_id: NodeID = NO_NODE
) -> Phase:
    """Begin to replace a task, or go on after the last `attempt`; return the phase found."""
    if attempt is None and not draft.has_room():
        phase, until = Phase.POSTPONED, 0.0
    elif method is Method.RESTART:
        phase, until = _judge_restart(draft, old)
    elif method is Method.EVICT:
        phase, until = _judge_eviction(draft, attempt)
    else:
        phase, until = _judge_attempt(draft, method, attempt)
    advance(draft, Replacement(method, phase, old, attempt, until, node_id))
    return phase


def find_later_attempt(draft: Draft, old: Task) -> Task | None:
    """Return the newest task that was created in a slot after this one."""
    later = (row for row in reversed(draft.rows(slot_of(old))) if number_of(row) > number_of(old))
    return next(later, None)


def read_method(draft: Draft, new: Task) -> Method:
    """Return the method by which a task takes the place of a wanted one."""
    assert draft.service is not None
    if new.moved_from:
        return Method.MOVE
    if is_preflight(new):
        return Method.PREPARE_FIRST
    may_overlap = is_start_first(draft.service) or is_paused(draft.service)
    return Method.START_FIRST if may_overlap else Method.STOP_FIRST


def _compute_restart_at(draft: Draft, ended: Task) -> float:
    delay = restart_delay_seconds(ended, draft.policy_of(ended))
    return draft.times.begin(ended.status.timestamp) + delay


def _judge_restart(draft: Draft, old: Task) -> tuple[Phase, float]:
    """Let a node prepare the successor during the delay, unless the old task never ran.

    In that case the preparation is likely to fail at once as well.
    """
    if is_renewed(draft, old):
        return Phase.DUE, 0.0
    if is_ended_by_itself(old):
        until = _compute_restart_at(draft, old)
        is_deferred = not old.status.running_at and until > draft.now
        return (Phase.BACKING_OFF if is_deferred else Phase.DUE), until
    # If the task was still in its delay when it lost its node, its successor waits for the rest.
    until = draft.times.end(old.created_at, old.not_before)
    return Phase.DUE, (until if until > draft.now else 0.0)


def _judge_attempt(draft: Draft, method: Method, attempt: Task | None) -> tuple[Phase, float]:
    """Follow a failed attempt by the restart policy, and one that has lost its node at once."""
    assert draft.service is not None
    if attempt is None or not attempt.status.state.is_terminal:
        return Phase.DUE, 0.0
    status = attempt.status
    if method is Method.MOVE:
        if not is_ended_by_itself(attempt):
            return Phase.DUE, 0.0
    elif status.running_at and not is_unanswered(draft):
        # It ran and ended between two passes. One that had seen it run would have accepted it.
        is_proven = status.running_at + get_monitor_seconds(draft.service) < status.timestamp
        if is_proven or not is_first_batch_observed(draft.service):
            return Phase.SERVING, 0.0
    if not is_replaced(attempt, draft.policy_of(attempt)):
        return Phase.EXHAUSTED, 0.0
    until = _compute_restart_at(draft, attempt)
    return (Phase.BACKING_OFF, until) if until > draft.now else (Phase.DUE, 0.0)


def _judge_eviction(draft: Draft, attempt: Task | None) -> tuple[Phase, float]:
    if attempt is None:
        return Phase.DUE, draft.now + _PLACED_SECONDS  # To see whether it has found a node.
    state = attempt.status.state
    if not is_wanted(attempt) or state > TaskState.RUNNING:
        return Phase.EXHAUSTED, 0.0
    if state is TaskState.RUNNING:
        return Phase.SERVING, 0.0
    if state < TaskState.ASSIGNED and read_wait_kind(attempt.status):
        # The slot gets an ordinary successor, which may also take the room of other tasks.
        return Phase.UNPLACEABLE, 0.0
    until = draft.times.begin(attempt.created_at) + EVICTION_SECONDS_MAX
    return (Phase.STARTING, until) if until > draft.now else (Phase.EXHAUSTED, 0.0)


def advance(draft: Draft, replacement: Replacement) -> None:
    """Carry out the transition of a replacement."""
    for action in TRANSITIONS[replacement.phase][replacement.method]:
        match action:
            case Action.CREATE | Action.PREPARE:
                desired = TaskState.RUNNING if action is Action.CREATE else TaskState.READY
                _create_successor(draft, replacement, desired)
            case Action.STOP_OLD | Action.GIVE_WAY:
                if replacement.old is not None:
                    draft.stop(replacement.old, _choose_reason(draft, replacement, action))
            case Action.START:
                draft.release(_get_successor(replacement))
            case Action.ACCEPT:
                draft.set_tentative(_get_successor(replacement), is_tentative=False)
            case Action.WITHDRAW | Action.ABANDON:
                draft.stop(_get_successor(replacement), _choose_reason(draft, replacement, action))
            case Action.WAIT:
                _wait(draft, replacement)
            case _:
                assert_never(action)


def _get_successor(replacement: Replacement) -> Task:
    assert replacement.new is not None
    return replacement.new


def _create_successor(draft: Draft, replacement: Replacement, desired: TaskState) -> None:
    """Choose the successor's version and counts, and whether the slot keeps a way back."""
    method, old, after = replacement.method, replacement.old, replacement.new
    assert draft.service is not None
    assert old is not None
    version, is_tentative = 0, False
    match method:
        case Method.RESTART:
            after, version = old, version_after(draft, old)
            is_tried = is_active(draft.service) and (old.is_tentative or is_renewed(draft, old))
            is_tentative = is_tried and needs_tentative_successor(draft, old)
        case Method.STOP_FIRST | Method.PREPARE_FIRST | Method.START_FIRST:
            is_tentative = needs_tentative_successor(draft, old)
        case Method.MOVE:
            version = version_after(draft, old)
        case Method.EVICT:
            after = old
        case _:
            assert_never(method)
    draft.create(
        slot_of(old),
        after=after,
        desired=desired,
        not_before=replacement.until if method is Method.RESTART else 0.0,
        spec_version=version,
        node_id=replacement.node_id,
        moved_from=old.node_id if method in {Method.MOVE, Method.EVICT} else NO_NODE,
        is_tentative=is_tentative,
    )


def _choose_reason(draft: Draft, replacement: Replacement, action: Action) -> StopReason:
    if action is Action.WITHDRAW:
        return StopReason.WITHDRAWN
    if action is Action.ABANDON:
        return StopReason.FAILING if replacement.phase is Phase.FAILING else StopReason.SUPERSEDED
    if action is Action.GIVE_WAY:
        return StopReason.GAVE_WAY
    if replacement.method is Method.EVICT:
        assert replacement.old is not None
        return choose_eviction_reason(draft, replacement.old)
    return StopReason.MOVED if replacement.method is Method.MOVE else StopReason.UPDATED


def choose_eviction_reason(draft: Draft, task: Task) -> StopReason:
    """Return whether its constraints or its author's rights keep a task from its node."""
    is_usable = may_use_node(draft.spec_of(task).task, draft.nodes.by_id[task.node_id])
    return StopReason.CONSTRAINTS if is_usable else StopReason.NODE_FORBIDDEN


def _wait(draft: Draft, replacement: Replacement) -> None:
    _, phase, old, new, until, _ = replacement
    if phase is Phase.BACKING_OFF:
        kind, blocks, held, awaited = WaitKind.RESTART_DELAY, Blocks.START, new or old, None
    elif phase is Phase.STOPPING:
        kind, blocks, held, awaited = WaitKind.PREVIOUS_TASK, Blocks.START, new, old
    elif phase is Phase.MONITORED:
        blocks = Blocks.UPDATE if old is None else Blocks.STOP
        kind, held, awaited = WaitKind.MONITORING, old, new
    else:
        kind, blocks, held, awaited = WaitKind.SUCCESSOR, Blocks.STOP, old, new
    objects = () if awaited is None else (await_task(awaited),)
    draft.wait(make_wait(kind, blocks, *objects, until=until or None), held)
