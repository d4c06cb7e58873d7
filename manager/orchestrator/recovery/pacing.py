"""Limits the rate at which tasks are replaced after an outage, and orders them. Pure."""

from __future__ import annotations

from collections import Counter

from manager.orchestrator.nodes import Nodes
from manager.store import View
from manager.store.tasks.occupancy import priority_in
from manager.store.tasks.slots import is_wanted
from manager.store.volumes.affinity import is_bound
from proto.ids import NodeID, ServiceID, TaskID
from proto.objects import Task, spec_version_id
from scheduler import Usage

TURN_SECONDS = 1.0
"""In each turn, one task is replaced for each node that accepts tasks."""


class Pacer:
    """The queue of the tasks on nodes that an outage has taken.

    Attributes:
        waiting: the tasks that may not be replaced yet, the next one last, with their services.
        due_at: when the next turn is, by the monotonic clock.
    """

    def __init__(self) -> None:
        """Begin with an empty queue."""
        self.waiting: dict[TaskID, ServiceID] = {}
        self.due_at = float("-inf")
        self._lost: frozenset[NodeID] = frozenset()
        self._answering: frozenset[NodeID] = frozenset()
        self._released: set[TaskID] = set()

    def release(self, view: View, nodes: Nodes, usage: Usage, now: float) -> list[ServiceID]:
        """Take a turn if one is due; return the services whose tasks may be replaced now."""
        if nodes.paced != self._lost or (self.waiting and nodes.answering != self._answering):
            self._lost, self._answering = nodes.paced, nodes.answering
            tasks = _rank_tasks(view, nodes, usage)
            self._released &= {task.id for task in tasks}
            self.waiting = {t.id: t.service_id for t in tasks[::-1] if t.id not in self._released}
        if not self.waiting or now < self.due_at:
            return []
        self.due_at = now + TURN_SECONDS
        services: list[ServiceID] = []
        while self.waiting and len(services) < max(len(nodes.taking), 1):
            task_id, service_id = self.waiting.popitem()
            if (task := view.tasks.get(task_id)) is not None and is_wanted(task):
                self._released.add(task_id)
                services.append(service_id)
        return services


def _rank_tasks(view: View, nodes: Nodes, usage: Usage) -> list[Task]:
    """Order the tasks by how many their services have by then, and next by priority."""
    on_nodes = (task for node_id in nodes.paced for task in view.tasks.find("node_id", node_id))
    tasks = sorted((task for task in on_nodes if _can_move(view, task)), key=lambda task: task.id)
    left: Counter[ServiceID] = Counter()
    priorities = {}
    for service_id in {task.service_id for task in tasks}:
        counts = usage.of_service(service_id).items()
        left[service_id] = sum(count for node_id, count in counts if nodes.is_heard(node_id))
        priorities[service_id] = priority_in(view, service_id)
    ranks = {}
    for task in tasks:
        ranks[task.id] = left[task.service_id], -priorities[task.service_id]
        left[task.service_id] += 1
    return sorted(tasks, key=lambda task: ranks[task.id])


def _can_move(view: View, task: Task) -> bool:
    """Tell whether a task's successor can go to another node, and so needs a turn."""
    if not task.slot or not is_wanted(task):
        return False
    row = view.spec_versions.get(spec_version_id(task.service_id, task.spec_version))
    return row is not None and not is_bound(row.spec.task)
