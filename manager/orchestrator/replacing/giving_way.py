"""Lets an old task end first where its successor cannot run beside it. Pure.

With start-first a new task starts while the old one still runs. That is impossible if both need the
same port of the only node that is left for them, if that node may have no more tasks of the
service, or if it has the data of both and no room for two. Then this one task is replaced as with
stop-first, instead of waiting for ever. Otherwise no task gives way for want of CPUs or memory,
since there may be enough in a moment, unless start-first is only the client's default.
"""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from manager.orchestrator.draft import Draft
from manager.orchestrator.replacing.serving import is_preflight
from manager.orchestrator.rollout import overlaps_only_with_room
from manager.store.tasks.slots import is_wanted, slot_of
from manager.store.volumes.affinity import is_bound
from proto.objects import StopReason, Task
from proto.states import TaskState
from scheduler import NodeChoice, TaskGroup, Usage, confirm, needs_of


def has_given_way(task: Task) -> bool:
    """Tell whether a task was stopped first although its service starts new tasks first."""
    has_failed = task.status.state in {TaskState.FAILED, TaskState.REJECTED}
    return task.stop_reason is StopReason.GAVE_WAY and not has_failed


def is_awaiting_way(draft: Draft, task: Task) -> bool:
    """Tell whether the task that has given way to this one has yet to end.

    The limit of tasks on a node counts only those that are wanted, and would let both run.
    """
    rows = draft.former(slot_of(task))
    return any(has_given_way(old) and not draft.is_gone(old) for old in rows)


def list_in_way(draft: Draft, task: Task, group: TaskGroup, usage: Usage) -> Iterator[Task]:
    """Yield the task that runs in a waiting task's slot, if its end makes room for the waiting one.

    Args:
        draft: the service's tasks.
        task: the task that no node can take.
        group: the waiting tasks to which it belongs.
        usage: what is taken of the nodes, in a trial.
    """
    if is_preflight(task):
        return  # The old task was not counted.
    if task.moved_from:
        return  # The old task only moves, and stays where it is if that is not possible.
    needs_room = draft.service is not None and overlaps_only_with_room(draft.service)
    for old in draft.rows(slot_of(task)):
        if old.status.state is not TaskState.RUNNING or not is_wanted(old):
            continue
        ports = set(needs_of(draft.spec_of(old)).host_ports).intersection(group.host_ports)
        has_data_here = task.home == old.node_id and is_bound(group.spec)
        if not (ports or has_data_here or needs_room or group.spec.placement.max_replicas_per_node):
            continue
        usage.apply(old, None)
        alone = msgspec.structs.replace(group, task_ids=(task.id,))
        (decision,) = confirm(alone, [old.node_id], draft.nodes.by_id, usage)
        usage.apply(None, old)
        if isinstance(decision, NodeChoice):
            yield old
