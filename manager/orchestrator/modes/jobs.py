"""The strategies for jobs, whose tasks run until they have completed once.

A job runs anew whenever its spec changes: tasks of the former run are stopped, and their successors
wait for their end. So the spec's version is the number of the run (`JobIteration` in the API), and
a slot is finished when a task of that version is COMPLETE. Jobs with a schedule run when that says
so instead (`jobs/runs.py`), and a change of their spec counts for tasks that begin later. A task
that fails is followed by another as the restart policy says, in which `any` means `on-failure`;
one that is not followed leaves the job incomplete. Jobs have no rolling updates.

Source: swarmkit manager/orchestrator/jobs.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import override

from manager.orchestrator.draft import Draft
from manager.orchestrator.jobs.runs import Window, windows_of
from manager.orchestrator.modes.globally import Global
from manager.orchestrator.modes.migrations import end_run
from manager.orchestrator.modes.replicated import Replicated
from manager.orchestrator.replacing.slots import sort_slots, succeed
from manager.store.tasks.slots import NO_NODE, Slot, is_wanted, slot_of
from proto.objects import StopReason, Task
from proto.states import TaskState


class ReplicatedJob(Replicated, frozen=True):
    """A number of tasks (`replicas`) that complete on any nodes, `concurrent` at a time."""

    concurrent: int = 1

    awaits_updater = False
    is_job = True

    @override
    def fill(self, draft: Draft) -> None:
        """Start tasks until as many run as may at a time, or all slots have one."""
        assert draft.service is not None
        windows = windows_of(draft.service)
        completed = _stop_needless(draft, windows)
        last = max((window.last for window in windows), default=None)
        for slot in [one for one in draft.slots() if last is not None and one[0] > last]:
            for task in draft.open(slot):
                draft.stop(task, StopReason.SCALED_DOWN)
        for window in windows:
            others = [other for other in windows if other is not window]
            self._fill_run(draft, window, others, completed)

    def _fill_run(
        self,
        draft: Draft,
        window: Window,
        others: Sequence[Window],
        completed: Collection[Slot],
    ) -> None:
        """Fill the slots of one run; tasks of slots that `others` have do not count for it."""
        # A task that is to stop may still run, also one of a slot that is not needed any more.
        busy = {slot_of(t) for t in draft.tasks() if is_wanted(t) or not draft.is_gone(t)}
        busy |= draft.closed.quiet.keys()
        busy -= {slot for slot in busy if any(other.has(slot) for other in others)}
        room = self.concurrent - len(busy)
        for slot, tasks in sort_slots(draft).vacant.items():
            if slot in completed or not window.has(slot):
                continue
            if slot in busy:
                succeed(draft, slot, tasks)
            elif room > 0:
                succeed(draft, slot, tasks)
                room -= 1
        for number in range(window.first, window.last + 1):
            if room <= 0 or not draft.has_room():
                return
            if not draft.has_slot((number, NO_NODE)):
                draft.create((number, NO_NODE), desired=TaskState.READY)
                room -= 1


class GlobalJob(Global, frozen=True):
    """One task that completes on each eligible node, also on those that come later."""

    is_job = True

    @staticmethod
    @override
    def fill(draft: Draft) -> None:
        """Create a task for each eligible node on which none has completed."""
        assert draft.service is not None
        windows = windows_of(draft.service)
        completed = _stop_needless(draft, windows)
        if windows:
            Global.fill_but(draft, completed)


def _stop_needless(draft: Draft, windows: Sequence[Window]) -> frozenset[Slot]:
    """Stop the tasks of former runs, and those of slots that have completed.

    A task that was to stop, as its node was drained, may complete all the same. Then its successor
    is not needed.

    Returns:
        The slots that have completed in their run.
    """
    completed = draft.closed.finished | {
        slot_of(task)
        for task in draft.tasks()
        if task.status.state is TaskState.COMPLETE and _is_of_any(task, windows)
    }
    for task in draft.tasks():
        if not is_wanted(task):
            continue
        if slot_of(task) in completed:
            draft.stop(task, StopReason.COMPLETED)
        elif not _is_of_any(task, windows):
            end_run(draft, task)
    return completed


def _is_of_any(task: Task, windows: Sequence[Window]) -> bool:
    return any(window.has_task(task) for window in windows)
