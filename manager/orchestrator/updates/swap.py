"""Gives running tasks new contents of their secrets and configs, if their service wants that.

Such a task gets the present version of the service's spec, which differs only in the contents. Its
node then swaps the files in the running container. A node that cannot do that says so in the task's
status, and the updater replaces the task, at the pace of the update's settings.

A task whose container is being created keeps its version until it runs, since its node may still
wait for the contents of that one.
"""

from __future__ import annotations

from manager.orchestrator.draft import Draft
from manager.store.tasks.slots import is_wanted, slot_of
from proto.objects import Task
from proto.states import TaskState
from scheduler import Difference


def swap(draft: Draft) -> None:
    """Give all tasks that can have them the contents of the present spec."""
    assert draft.service is not None
    present = draft.service.spec_version
    older = {
        version
        for version in draft.state.specs
        if version != present and draft.difference(version) is Difference.CONTENTS
    }
    if not older:
        return
    for task in (*draft.tasks(), *draft.closed.quiet.values()):
        if task.spec_version in older and _can_have(task):
            draft.open(slot_of(task))
            draft.renew(task)


def _can_have(task: Task) -> bool:
    if not is_wanted(task) or task.status.is_outdated:
        return False
    return task.status.state is TaskState.RUNNING or task.status.state < TaskState.ASSIGNED
