"""Places evacuated tasks on nodes that have the memory which they were measured to use. Pure.

A node's free memory is derived from the tasks that it has now, not from its last report, so tasks
that were placed a moment ago count.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence

import msgspec

from manager.orchestrator.draft import Draft
from manager.orchestrator.plan import is_over
from manager.store import View
from manager.store.tasks.slots import is_wanted
from proto.ids import NodeID, ServiceID
from proto.objects import Task
from scheduler import Decision, NodeChoice, TaskGroup, Usage, place

TRIES_MAX = 16
"""How many further nodes are rated for one task."""

_SHORTAGE_MAX = 1 << 50


def is_evacuated(draft: Draft, task: Task) -> bool:
    """Tell whether a pending task follows one whose node is down, drained or shutting down."""
    former = None if task.node_id else draft.find_last_placed(task)
    return former is not None and former.node_id not in draft.nodes.keeping


def place_by_memory(
    draft: Draft, view: View, group: TaskGroup, tasks: Sequence[Task], usage: Usage
) -> Iterator[Decision]:
    """Yield the usual decision among the nodes with enough memory, or else the least short one.

    The caller counts each in `usage` before it asks for the next.
    """
    needed = draft.nodes.task_memory[group.service_id]
    # A node that keeps rejecting the tasks is still the last choice.
    rejections = {node_id: count * _SHORTAGE_MAX for node_id, count in group.rejections.items()}
    ranks = dict(rejections)
    free: dict[NodeID, float] = {}

    def rate(node_id: NodeID) -> bool:
        """Update a node's rank; return whether that has changed it."""
        if node_id not in free:
            free[node_id] = _estimate_free(draft, view, node_id, group.service_id)
        count = usage.of_service(group.service_id).get(node_id, 0) + 1
        shortage = int(min(max(count * needed - free[node_id], 0), _SHORTAGE_MAX - 1))
        rank = rejections.get(node_id, 0) + shortage
        if rank == ranks.get(node_id, 0):
            return False
        ranks[node_id] = rank
        return True

    for task in tasks:
        alone = msgspec.structs.replace(group, task_ids=(task.id,), rejections=ranks)
        (decision,) = place(alone, draft.nodes.fleet, usage)
        for _ in range(TRIES_MAX):
            if not isinstance(decision, NodeChoice) or not rate(decision.node_id):
                break
            (decision,) = place(alone, draft.nodes.fleet, usage)
        yield decision


def _estimate_free(draft: Draft, view: View, node_id: NodeID, service_id: ServiceID) -> float:
    """Return the bytes that a node has for all tasks of one service."""
    description = draft.nodes.by_id[node_id].description
    if not description.resources.memory_bytes:
        return float("inf")
    use, anywhere = description.memory, draft.nodes.task_memory
    here = {} if use is None else dict(use.services)
    tasks = (t for t in view.tasks.find("node_id", node_id) if is_wanted(t) and not is_over(t))
    counts = Counter(task.service_id for task in tasks if task.service_id != service_id)
    used = sum(count * here.get(other, anywhere.get(other, 0)) for other, count in counts.items())
    return description.resources.memory_bytes - (0 if use is None else use.other_bytes) - used
