"""Finds what holds an update up: tasks that do not start, and tasks that are still being drained.

A task that neither runs nor fails, for example because no node has room for it, would block an
update for ever. After a time (`UPDATE_TIMEOUT`) it counts as failed.

With start-first an old task is stopped when the new one runs. That takes a moment, since nodes must
first confirm that they send it no more clients. The update waits for that, so that it never has
more than a batch of old tasks beside the new ones. It does not wait for connections that a task may
finish (`DRAIN_DELAY`), which can take hours.

No node can prolong these waits without end by reporting the same state again and again, although
each such report may change the task's row.
"""

from __future__ import annotations

from collections.abc import Iterable
from math import inf

from manager.orchestrator.draft import Draft
from manager.orchestrator.replacing.serving import is_preflight
from manager.store.tasks.slots import Slot, is_wanted, slot_of
from proto.objects import NANOSECONDS, Task, WaitKind
from proto.services.choices import DRAIN_TIMEOUT, UPDATE_TIMEOUT
from proto.services.waits import Blocks, await_task, make_wait
from proto.sessions.spread import return_seconds
from proto.states import TaskState

REPORTS_SECONDS = 30.0
"""How long a new leader gives nodes to report the tasks that have started while none was there."""
_SLOW_SECONDS = 15.0
STOP_LAG_SECONDS_MAX = 30.0
"""How long after it was due the stop of an old task is taken to have been stored, at most."""


def stuck_tasks(draft: Draft, tasks: Iterable[Task]) -> list[Task]:
    """Return the tasks that should run, and have not come nearer to that for too long.

    A task with the desired state READY waits for the one before it, which has its own time first.
    """
    assert draft.service is not None
    timeout = UPDATE_TIMEOUT.of(draft.service.spec.labels) or inf
    earliest = _nodes_back_at(draft) + min(timeout, REPORTS_SECONDS)
    found = []
    for task in tasks:
        if task.status.state < TaskState.RUNNING:
            until = max(_due(draft, task) + timeout, earliest)
            if until <= draft.now:
                found.append(task)
            else:
                end = until if until < inf else None
                draft.wait(make_wait(WaitKind.NEW_TASK, Blocks.UPDATE, await_task(task), until=end))
    return found


def _nodes_back_at(draft: Draft) -> float:
    """Return by when all nodes have had their turn to come to this leader."""
    return draft.times.known_since + return_seconds(len(draft.nodes.by_id))


def _due(draft: Draft, task: Task) -> float:
    """Return from when on a task that does not run yet is late."""
    begin, rows = draft.times.begin, draft.former(slot_of(task))
    ending = [one for one in rows if not is_wanted(one) and not draft.is_gone(one)]
    is_preparing = task.is_tentative and task.status.state < TaskState.READY and not ending
    is_released = task.desired_state is TaskState.RUNNING or is_preparing
    if is_released and task.status.state >= TaskState.ASSIGNED:
        return begin(max(task.created_at, task.not_before, task.status.timestamp))
    if not is_released and not ending:
        return inf  # It starts when its restart delay is over.
    # The row of a waiting task changes with each node that comes or goes, which is no progress.
    ends = [begin(one.status.timestamp) for one in rows if one.status.state.is_terminal]
    is_prepared = is_preflight(task) and task.status.state is TaskState.READY
    stopped_at = task.status.timestamp if is_prepared else task.created_at
    ends += [begin(stopped_at) + _stop_seconds(draft, old) for old in ending]
    return max(draft.times.end(task.created_at, task.not_before), begin(task.created_at), *ends)


def _stop_seconds(draft: Draft, task: Task) -> float:
    """Return how long a task may take to end, beyond the usual moment."""
    grace_ns = draft.spec_of(task).task.container.stop_grace_period_ns or 0
    return task.drain_seconds + grace_ns / NANOSECONDS


def draining_slots(draft: Draft, *, monitor_seconds: float) -> set[Slot]:
    """Return the slots with an old task to which nodes may still send clients."""
    assert draft.service is not None
    timeout = DRAIN_TIMEOUT.of(draft.service.spec.labels)
    found = set()
    for task in (*draft.tasks(), *draft.troubled()):
        if task.desired_state is TaskState.SHUTDOWN and task.status.state is TaskState.RUNNING:
            until = _stopped_at(draft, task, monitor_seconds) + timeout
            if until > draft.now and task.node_id in draft.nodes.answering:
                draft.wake(until)
                found.add(slot_of(task))
    return found


def _stopped_at(draft: Draft, task: Task, monitor_seconds: float) -> float:
    """Return when an old task was told to stop.

    That is the last change of its row, unless its node has changed the row since. But it is stopped
    at the latest when its successor has run for the monitoring time and a leader has seen that.
    """
    begin, slot = draft.times.begin, slot_of(task)
    newest = draft.closed.quiet.get(slot) or draft.closed.stale.get(slot) or draft.rows(slot)[-1]
    started_at = begin(newest.status.running_at or newest.created_at)
    due = max(started_at + monitor_seconds, _nodes_back_at(draft))
    return min(begin(draft.changed_at(task)), due + STOP_LAG_SECONDS_MAX)


def explain_holdup(draft: Draft, starting: Iterable[Task], failed: Iterable[Task]) -> str:
    """Say what an update waits for, given its new tasks; "" if they get on as usual."""
    tasks = sorted(starting, key=slot_of)
    for task in tasks:
        if task.status.err:
            return f"waiting for task {task.id}: {task.status.err}"
    for task in tasks:
        if task.status.state is TaskState.NEW:
            continue
        slow_at = draft.times.begin(task.created_at) + _SLOW_SECONDS
        if slow_at <= draft.now:
            return f"waiting for task {task.id} {_describe_next_step(task)}"
        draft.wake(slow_at)
    attempts = (task for task in failed if task.is_tentative and not tasks)
    if (last := next(attempts, None)) is None:
        return ""
    return f"waiting for another attempt after task {last.id}: {last.status.err}"


def _describe_next_step(task: Task) -> str:
    if task.status.state < TaskState.READY:
        return "to get its image and mounts"
    if is_preflight(task):
        return "to start, once the previous task has stopped"
    return "to start and become healthy"
