"""The one procedure that replaces a task. Pure.

Restarts, updates, moves and evictions only choose their slots, and call `replace_task`. The later
parts of a pass have `phases.py` read a slot, and call `advance`. Only that function
creates, starts or stops a task of a replacement, and only as `table.py` says.
"""

from __future__ import annotations

from typing import assert_never

from manager.orchestrator.draft import Draft
from manager.orchestrator.replacing.phases import Replacement, read_attempt
from manager.orchestrator.replacing.serving import (
    is_renewed,
    needs_tentative_successor,
    version_after,
)
from manager.orchestrator.replacing.table import TRANSITIONS, Action, Method, Phase
from manager.orchestrator.rollout import (
    is_active,
)
from manager.store.tasks.slots import NO_NODE, number_of, slot_of
from proto.ids import NodeID
from proto.objects import StopReason, Task, WaitKind
from proto.services.waits import Blocks, await_task, make_wait
from proto.states import TaskState
from scheduler.filters import may_use_node


def replace_task(
    draft: Draft, method: Method, old: Task, attempt: Task | None = None, node_id: NodeID = NO_NODE
) -> Phase:
    """Begin to replace a task, or go on after the last `attempt`; return the phase found."""
    replacement = read_attempt(draft, method, old, attempt, node_id)
    advance(draft, replacement)
    return replacement.phase


def find_later_attempt(draft: Draft, old: Task) -> Task | None:
    """Return the newest task that was created in a slot after this one."""
    later = (row for row in reversed(draft.rows(slot_of(old))) if number_of(row) > number_of(old))
    return next(later, None)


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
