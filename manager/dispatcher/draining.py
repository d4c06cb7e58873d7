"""Draining: a task is stopped only when no node sends clients to it any more. Pure.

When a task is to be stopped, all nodes are first sent the change that takes it off the service's
name and virtual address. The task's own node is told to stop it once each node that sent clients to
it has applied that change. So a service can be scaled down and updated without a failed connection.
A node that does not answer delays this by the time-out of the service at most (`DRAIN_TIMEOUT`),
one that has lost its connection not at all. A new leader waits for those that have yet to return.

The task's own node then lets the container run on for its open connections, if the service has a
`DRAIN_DELAY`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import msgspec

from proto.ids import NodeID, TaskID

NAMED_MAX = 20
"""How many late nodes are named for a task."""


class LateNodes(msgspec.Struct, frozen=True):
    """The nodes that had not applied the change when a task had waited for long enough."""

    task_id: TaskID
    node_ids: tuple[NodeID, ...]


class _Drain(msgspec.Struct):
    """Tasks that wait for the same nodes, each with its own node."""

    tasks: dict[TaskID, NodeID]
    version: int
    until: float
    waits_for: set[NodeID]


class DrainingTasks:
    """The tasks that are being drained, with the nodes that they wait for."""

    def __init__(self) -> None:
        """Begin without any task."""
        self._drains: list[_Drain] = []
        self._tasks: set[TaskID] = set()

    def __contains__(self, task_id: TaskID) -> bool:
        return task_id in self._tasks

    def begin(
        self, tasks: Mapping[TaskID, NodeID], nodes: Iterable[NodeID], *, version: int, until: float
    ) -> list[tuple[TaskID, NodeID]]:
        """Begin to drain tasks; return those that need not wait for any node, as `applied` does.

        Args:
            tasks: each with the node on which it runs.
            nodes: those that may send clients to them. A task does not wait for its own node, since
                that applies changes of networks before it stops tasks.
            version: the version of the networks in which the tasks are taken off.
            until: when to wait no more; seconds, monotonic.
        """
        self._drains.append(_Drain(dict(tasks), version, until, set(nodes)))
        self._tasks.update(tasks)
        return self._take_done()

    def applied(self, node_id: NodeID, version: int) -> list[tuple[TaskID, NodeID]]:
        """Record that a node has applied all changes of networks up to a version.

        Returns:
            The tasks that are drained now, each with its node.
        """
        for draining in self._drains:
            if draining.version <= version:
                draining.waits_for.discard(node_id)
        return self._take_done()

    def lost(self, node_id: NodeID) -> list[tuple[TaskID, NodeID]]:
        """Stop waiting for a node whose session has ended; the result is that of `applied`."""
        for draining in self._drains:
            draining.waits_for.discard(node_id)
        return self._take_done()

    def expired(self, now: float) -> tuple[list[tuple[TaskID, NodeID]], list[LateNodes]]:
        """Return the tasks that have waited for long enough, each with its node, and for whom."""
        late: list[LateNodes] = []
        for draining in self._drains:
            if draining.until <= now:
                named = sorted(draining.waits_for)[:NAMED_MAX]
                late += (
                    LateNodes(task_id, tuple(one for one in named if one != own))
                    for task_id, own in draining.tasks.items()
                )
                draining.waits_for.clear()
        return self._take_done(), late

    def next_expiry(self) -> float | None:
        """Return when to call `expired` next; None if no task is being drained."""
        return min((draining.until for draining in self._drains), default=None)

    def clear(self) -> None:
        """Drain no task any more, because all nodes are sent all their tasks anew."""
        self._tasks.clear()
        self._drains.clear()

    def _take_done(self) -> list[tuple[TaskID, NodeID]]:
        done: list[tuple[TaskID, NodeID]] = []
        for one in self._drains:
            if len(one.waits_for) <= 1:
                free = [i for i, own in one.tasks.items() if one.waits_for <= {own}]
                done += ((task_id, one.tasks.pop(task_id)) for task_id in free)
                self._tasks.difference_update(free)
        if done:
            self._drains = [one for one in self._drains if one.tasks]
        return done
