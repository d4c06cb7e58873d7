"""Finds what holds an update up: tasks that do not start, and tasks that are still being drained.

A task that neither runs nor fails, for example because no node has room for it, would block an
update for ever. After a time (`UPDATE_TIMEOUT`) it counts as failed.

With start-first an old task is stopped when the new one runs. That takes a moment, since nodes must
first confirm that they send it no more clients. The update waits for that, so that it never has
more than a batch of old tasks beside the new ones. It does not wait for connections that a task may
finish (`DRAIN_DELAY`), which can take hours.
"""

from __future__ import annotations

from collections.abc import Iterable

from manager.orchestrator.draft import Draft
from manager.orchestrator.plan import Slot, slot_of
from proto.choices import DRAIN_TIMEOUT, UPDATE_TIMEOUT
from proto.objects import Task
from proto.states import TaskState


def stuck_tasks(draft: Draft, tasks: Iterable[Task]) -> list[Task]:
    """Return the tasks that should run, and have not come nearer to that for too long.

    A task with the desired state READY waits for the one before it, which may take its time.
    """
    assert draft.service is not None
    timeout = UPDATE_TIMEOUT.of(draft.service.spec.labels)
    if not timeout:
        return []
    found = []
    for task in tasks:
        if task.status.state < TaskState.RUNNING and task.desired_state is TaskState.RUNNING:
            since = max(task.created_at, task.not_before, draft.changed_at(task))
            until = draft.times.begin(since) + timeout
            if until <= draft.now:
                found.append(task)
            else:
                draft.wake(until)
    return found


def draining_slots(draft: Draft) -> set[Slot]:
    """Return the slots with an old task to which nodes may still send clients."""
    assert draft.service is not None
    timeout = DRAIN_TIMEOUT.of(draft.service.spec.labels)
    found = set()
    for task in (*draft.tasks(), *draft.troubled()):
        if task.desired_state is TaskState.SHUTDOWN and task.status.state is TaskState.RUNNING:
            until = draft.times.begin(draft.changed_at(task)) + timeout
            if until > draft.now and task.node_id in draft.nodes.answering:
                draft.wake(until)
                found.add(slot_of(task))
    return found
