"""A routed task is stopped only when no HTTPS proxy has a request for it. Pure.

This is stricter than `draining`. A task also waits for the proxy of its own node, for requests in
flight, and for proxies whose daemon is away, since these go on serving with the tasks that they
knew. Until then its node is told that it is to run on. A task that nothing stands in for does not
wait: its routes are down from now until its successor runs (`ProxyDirectory.awaited`).
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum, auto

import msgspec

from manager.dispatcher.draining import NAMED_MAX, LateNodes
from proto.ids import NodeID, TaskID
from proto.objects import NANOSECONDS, ServiceSpec, Task
from proto.objects.absence import RESTART_SECONDS
from proto.routing.proxy import REQUEST_SECONDS
from proto.services.choices import DRAIN_TIMEOUT

AWAY_SECONDS = 2 * RESTART_SECONDS
"""How long a task waits for a proxy without a session, unless its service sets a drain timeout.
A daemon that restarts is back before that, or its node is down."""


class Confirmation(msgspec.Struct, frozen=True):
    """The version that a node has applied, and the removed tasks with requests in flight."""

    version: int = 0
    busy: frozenset[TaskID] = frozenset()


class _Wait(Enum):
    """Why a task waits for a node."""

    UNCONFIRMED = auto()
    AWAY = auto()
    BUSY = auto()


class _Drain(msgspec.Struct):
    node_id: NodeID
    version: int
    until: dict[_Wait, float]
    nodes: dict[_Wait, set[NodeID]]

    def note(self, task_id: TaskID, node_id: NodeID, said: Confirmation | None) -> None:
        """Record what a node has said last; None if it has no session."""
        if said is None:
            self.nodes[_Wait.AWAY].add(node_id)
        elif said.version < self.version:
            self.nodes[_Wait.UNCONFIRMED].add(node_id)
        elif task_id in said.busy:
            self.nodes[_Wait.BUSY].add(node_id)

    def forget(self, node_id: NodeID) -> bool:
        """Stop waiting for a node; tell whether the task did."""
        found = [nodes for nodes in self.nodes.values() if node_id in nodes]
        for nodes in found:
            nodes.remove(node_id)
        return bool(found)


class ProxyDrains:
    """The routed tasks that are to stop, with the proxies that they wait for."""

    def __init__(self) -> None:
        """Begin without any task."""
        self._drains: dict[TaskID, _Drain] = {}

    def __contains__(self, task_id: object) -> bool:
        return task_id in self._drains

    def begin(
        self,
        task: Task,
        spec: ServiceSpec,
        proxies: Mapping[NodeID, Confirmation | None],
        *,
        version: int,
        now: float,
    ) -> None:
        """Hold a task back, unless all proxies are done with it.

        Args:
            task: the task.
            spec: of its service.
            proxies: what each has confirmed in its session; None for those without one.
            version: the version of the networks in which the task is no server any more.
            now: seconds, monotonic.
        """
        timeout = DRAIN_TIMEOUT.of(spec.labels)
        grace_ns = spec.task.container.stop_grace_period_ns
        grace = REQUEST_SECONDS if grace_ns is None else grace_ns / NANOSECONDS
        until = {
            _Wait.UNCONFIRMED: now + timeout,
            _Wait.AWAY: now + (timeout if DRAIN_TIMEOUT.label in spec.labels else AWAY_SECONDS),
            _Wait.BUSY: now + grace,
        }
        drain = _Drain(task.node_id, version, until, {wait: set() for wait in _Wait})
        for node_id, said in proxies.items():
            drain.note(task.id, node_id, said)
        if any(drain.nodes.values()):
            self._drains[task.id] = drain

    def heard(self, node_id: NodeID, said: Confirmation | None) -> list[tuple[TaskID, NodeID]]:
        """Record a node's confirmation, or with None the end of its session.

        Returns:
            The tasks that may stop now, each with its node.
        """
        for task_id, drain in self._drains.items():
            if drain.forget(node_id):
                drain.note(task_id, node_id, said)
        return self._take_done()

    def given_up(self, node_id: NodeID) -> list[tuple[TaskID, NodeID]]:
        """Stop waiting for a node that has failed or is no proxy any more; returns as `heard`."""
        for drain in self._drains.values():
            drain.forget(node_id)
        return self._take_done()

    def expired(self, now: float) -> tuple[list[tuple[TaskID, NodeID]], list[LateNodes]]:
        """Return the tasks that may stop now, and the nodes that have not confirmed in time."""
        late = []
        for task_id, drain in self._drains.items():
            for wait, nodes in drain.nodes.items():
                if nodes and drain.until[wait] <= now:
                    if wait is not _Wait.BUSY:
                        late.append(LateNodes(task_id, tuple(sorted(nodes)[:NAMED_MAX])))
                    nodes.clear()
        return self._take_done(), late

    def next_expiry(self) -> float | None:
        """Return when to call `expired` next; None if no task is held back."""
        drains = self._drains.values()
        return min((d.until[wait] for d in drains for wait in _Wait if d.nodes[wait]), default=None)

    def _take_done(self) -> list[tuple[TaskID, NodeID]]:
        done = [task_id for task_id, d in self._drains.items() if not any(d.nodes.values())]
        return [(task_id, self._drains.pop(task_id).node_id) for task_id in done]
