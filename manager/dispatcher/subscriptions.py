"""Managers' subscriptions to the output of tasks, the leader's part of `service logs`. Pure.

The leader asks a task's node for the output when a manager subscribes, when the task is assigned to
a node, and when the node opens a new session. The node sends the output directly to the manager
that subscribed.
"""

from __future__ import annotations

from collections.abc import Iterable

from manager.store.tables import View
from proto.ids import NodeID, TaskID
from proto.sessions.connections import ConnectionRequest, TaskRequest

SUBSCRIPTIONS_MAX = 20_000


class LogSubscriptions:
    """The subscriptions of one leadership, by their IDs and by task."""

    def __init__(self) -> None:
        """Begin without subscriptions."""
        self._by_id: dict[str, TaskRequest] = {}
        self._by_task: dict[TaskID, dict[str, TaskRequest]] = {}

    def __len__(self) -> int:
        return len(self._by_id)

    @property
    def is_full(self) -> bool:
        """Whether there are as many subscriptions as are allowed."""
        return len(self._by_id) >= SUBSCRIPTIONS_MAX

    def add(self, request: TaskRequest) -> None:
        """Add a subscription, or replace the one with the same ID."""
        self.remove(request.id)
        self._by_id[request.id] = request
        self._by_task.setdefault(request.task_id, {})[request.id] = request

    def remove(self, request_id: str) -> None:
        """Remove a subscription; the manager that subscribed tells the node itself."""
        request = self._by_id.pop(request_id, None)
        if request is None:
            return
        of_task = self._by_task[request.task_id]
        del of_task[request_id]
        if not of_task:
            del self._by_task[request.task_id]

    def every(self) -> tuple[TaskRequest, ...]:
        """Return all subscriptions."""
        return tuple(self._by_id.values())

    def of_task(self, task_id: TaskID) -> tuple[TaskRequest, ...]:
        """Return the subscriptions to the output of a task."""
        return tuple(self._by_task.get(task_id, {}).values())

    def of_node(self, view: View, node_id: NodeID) -> Iterable[TaskRequest]:
        """Yield the subscriptions to the output of the tasks of a node."""
        for task_id, requests in self._by_task.items():
            task = view.tasks.get(task_id)
            if task is not None and task.node_id == node_id:
                yield from requests.values()
            elif not task_id:
                yield from (r for r in requests.values() if node_asked_by(r, view) == node_id)

    def check(self) -> None:
        """Verify that both indexes hold the same."""
        by_task = {request.id: request for of in self._by_task.values() for request in of.values()}
        assert by_task == self._by_id
        assert all(self._by_task.values())


def node_asked_by(request: TaskRequest, view: View) -> NodeID:
    """Return the node that a request is for; "" if there is none."""
    if isinstance(request, ConnectionRequest) and request.node_id:
        return request.node_id
    task = view.tasks.get(request.task_id)
    return NodeID("") if task is None else task.node_id


def obstacle_to(request: TaskRequest, view: View) -> str:
    """Return the reason why no node can be asked for the output of a task."""
    node_id = node_asked_by(request, view)
    if not node_id and request.task_id not in view.tasks:
        return f"task {request.task_id} no longer exists"
    if not node_id:
        return f"task {request.task_id} is not assigned to a node yet"
    node = view.nodes.get(node_id)
    if node is None:
        return f"node {node_id} is no longer in the swarm"
    hostname = node.description.hostname
    name = f"{hostname} ({node.id})" if hostname else node.id
    return f"node {name} is not connected to a manager"
