"""Reads from a slot's tasks in which phase its replacement is. Pure.

No other module decides a phase, and this one changes no task: `procedure.advance` does what
`table.py` has for the result. There is one function for each state in which a pass meets a slot:

| The successor | Function |
|---|---|
| does not exist, or has ended | `read_attempt` |
| is to run, beside the old task | `read_pair`, `read_superseded` |
| has found no node | `read_refused`, `read_unplaced_move`, `read_spare` |
| is tentative, and its update may have changed | `read_tentative` |
| is prepared, and the old task is still wanted | `read_preflight` |
| is prepared, and may start | `read_delay`, `read_ready` |
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from manager.orchestrator.draft import Draft
from manager.orchestrator.replacing.giving_way import has_given_way, list_in_way
from manager.orchestrator.replacing.serving import (
    find_incumbent,
    find_predecessor,
    is_preflight,
    is_renewed,
    outlasts_attempt,
)
from manager.orchestrator.replacing.table import Method, Phase
from manager.orchestrator.rollout import (
    compute_proven_at,
    get_monitor_seconds,
    is_dirty,
    is_failing,
    is_first_batch_observed,
    is_in_doubt,
    is_paused,
    is_start_first,
    is_unanswered,
    keeps_versions,
)
from manager.store.tasks.slots import NO_NODE, is_wanted, slot_of
from proto.ids import NodeID
from proto.objects import Task
from proto.services.causes import read_update_report
from proto.services.restarts import is_ended_by_itself, is_replaced, restart_delay_seconds
from proto.states import TaskState
from scheduler import TaskGroup, Usage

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


def _read_method(draft: Draft, new: Task) -> Method:
    """Return the method by which a task takes the place of a wanted one."""
    assert draft.service is not None
    if new.moved_from:
        return Method.MOVE
    if is_preflight(new):
        return Method.PREPARE_FIRST
    may_overlap = is_start_first(draft.service) or is_paused(draft.service)
    return Method.START_FIRST if may_overlap else Method.STOP_FIRST


def read_attempt(
    draft: Draft, method: Method, old: Task, attempt: Task | None, node_id: NodeID
) -> Replacement:
    """Read a slot whose task is to be replaced, after the last `attempt` at that if any."""
    if attempt is None and not draft.has_room():
        phase, until = Phase.POSTPONED, 0.0
    elif method is Method.RESTART:
        phase, until = _judge_restart(draft, old)
    elif method is Method.EVICT:
        phase, until = _judge_eviction(draft, attempt)
    else:
        phase, until = _judge_attempt(draft, method, attempt)
    return Replacement(method, phase, old, attempt, until, node_id)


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
    if state < TaskState.ASSIGNED and attempt.status.wait:
        # The slot gets an ordinary successor, which may also take the room of other tasks.
        return Phase.UNPLACEABLE, 0.0
    until = draft.times.begin(attempt.created_at) + EVICTION_SECONDS_MAX
    return (Phase.STARTING, until) if until > draft.now else (Phase.EXHAUSTED, 0.0)


def read_pair(draft: Draft, wanted: Sequence[Task]) -> tuple[Task, list[Replacement]]:
    """Read a slot with several wanted tasks; also return the one by which an update judges it."""
    service = draft.service
    assert service is not None
    # A task of the present spec is the newest, even if clocks were set back meanwhile.
    *olds, new = tasks = sorted(wanted, key=lambda task: not is_dirty(draft, task))
    is_outdated = is_dirty(draft, new)
    # A slot may move to another node with the version that it has.
    if is_outdated and not (new.moved_from and keeps_versions(service)):
        kept = next((task for task in tasks if task.status.state is TaskState.RUNNING), new)
        return kept, read_superseded(draft, kept, tasks)
    if not is_outdated and is_failing(service) and olds[0].status.state is TaskState.RUNNING:
        return olds[0], _read_rivals(draft, olds[0], tasks, Phase.FAILING)
    phase, until = Phase.STARTING, 0.0
    if new.status.state is TaskState.RUNNING:
        until = compute_proven_at(draft, new)
        is_watched = is_first_batch_observed(service) or is_in_doubt(draft)
        is_monitored = not is_outdated and is_watched and until > draft.now
        phase = Phase.MONITORED if is_monitored else Phase.SERVING
    judged = olds[0] if is_outdated and phase is Phase.STARTING else new
    return judged, [Replacement(_read_method(draft, new), phase, old, new, until) for old in olds]


def read_superseded(draft: Draft, kept: Task, wanted: Sequence[Task]) -> list[Replacement]:
    """Read a slot that another update has reached, and that keeps one of its wanted tasks."""
    return _read_rivals(draft, kept, wanted, Phase.SUPERSEDED)


def _read_rivals(
    draft: Draft, kept: Task, tasks: Sequence[Task], phase: Phase
) -> list[Replacement]:
    rivals = (task for task in tasks if task is not kept)
    return [Replacement(_read_method(draft, task), phase, kept, task) for task in rivals]


def read_refused(draft: Draft, task: Task, group: TaskGroup, usage: Usage) -> Iterator[Replacement]:
    """Read the slot of a task of `group` that no node can take, in a trial of `usage`."""
    # Only a tentative task has an old one that is worth the check before its stop.
    method = Method.START_FIRST if task.is_tentative else Method.STOP_FIRST
    for old in list_in_way(draft, task, group, usage):
        yield Replacement(method, Phase.BLOCKED, old, task)


def read_unplaced_move(task: Task, *, is_needed: bool) -> Replacement | None:
    """Read the slot of a moved task that is not assigned yet; None if it waits on."""
    if task.node_id and task.status.wait:
        return Replacement(Method.MOVE, Phase.UNPLACEABLE, None, task)
    return None if is_needed else Replacement(Method.MOVE, Phase.OBSOLETE, None, task)


def read_spare(draft: Draft, task: Task) -> Replacement:
    """Read the slot of a tentative task without a node, as its update completes."""
    return Replacement(_read_method(draft, task), Phase.SPARE, find_predecessor(draft, task), task)


def read_tentative(draft: Draft, task: Task) -> Replacement | None:
    """Read the slot of a tentative task that is obsolete, or runs alone; None for any other."""
    is_alone = find_predecessor(draft, task) is None
    if _must_withdraw(draft, task, is_alone=is_alone):
        return Replacement(_read_method(draft, task), Phase.OBSOLETE, None, task)
    if not is_alone or task.status.state is not TaskState.RUNNING:
        return None
    proven_at = compute_proven_at(draft, task)
    phase = Phase.SERVING if proven_at <= draft.now else Phase.MONITORED
    return Replacement(_read_method(draft, task), phase, None, task, proven_at)


def _must_withdraw(draft: Draft, task: Task, *, is_alone: bool) -> bool:
    assert draft.service is not None
    if task.status.state < TaskState.RUNNING and is_dirty(draft, task):
        return True
    status = draft.service.update_status
    incumbent = find_incumbent(draft.rows(slot_of(task)))
    if status is None or not status.state.is_paused:
        if is_alone:
            is_in_way = not has_given_way(incumbent) and outlasts_attempt(draft, incumbent)
        else:  # The order has changed to stop-first, so a preflight takes its place.
            is_in_way = not is_preflight(task) and not is_start_first(draft.service)
        return is_in_way and task.status.state < TaskState.ASSIGNED
    if incumbent.is_tentative:
        return False
    if is_preflight(task):
        # A user's pause lets a handover finish that has begun.
        has_begun = is_alone and task.status.state is TaskState.READY
        return not has_begun or read_update_report(status).cause.is_failure
    return is_alone and (task.status.state < TaskState.RUNNING or bool(status.failure))


def read_preflight(draft: Draft, task: Task) -> Replacement | None:
    """Read the slot of a preflight that can get no further; None if the old task is stopped."""
    assert draft.service is not None
    if (old := find_predecessor(draft, task)) is None:
        return None
    is_blocked = is_start_first(draft.service) or task.status.state < TaskState.ASSIGNED
    phase = Phase.BLOCKED if is_blocked else Phase.PREPARED
    return Replacement(Method.PREPARE_FIRST, phase, old, task)


def read_delay(draft: Draft, task: Task) -> Replacement | None:
    """Read the slot of a READY task during its restart delay; None after that."""
    until = draft.times.end(task.created_at, task.not_before)
    if until <= draft.now:
        return None
    return Replacement(Method.RESTART, Phase.BACKING_OFF, None, task, until)


def read_ready(
    draft: Draft, task: Task, old: Task | None, *, may_overlap: bool
) -> Replacement | None:
    """Read the slot of a READY task after its delay; None while a preflight awaits its handover.

    `old` is a stopped task of the slot that has yet to end. Unless versions may overlap, the slot
    has no way back once a preflight starts.
    """
    if not task.is_tentative:
        phase = Phase.CLEARED if may_overlap or old is None else Phase.STOPPING
        return Replacement(Method.RESTART, phase, old, task)
    assert draft.service is not None
    is_prepared = task.status.state is TaskState.READY
    if not is_prepared or draft.has_new_verdict or find_predecessor(draft, task):
        return None
    incumbent = find_incumbent(draft.rows(slot_of(task)))
    if is_start_first(draft.service) and not has_given_way(incumbent):
        return Replacement(Method.START_FIRST, Phase.CLEARED, old, task)
    phase = Phase.CLEARED if old is None else Phase.STOPPING
    return Replacement(Method.PREPARE_FIRST, phase, old, task)
