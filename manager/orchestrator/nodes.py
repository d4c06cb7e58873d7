"""Classifies the nodes for passes of the orchestrator; done once after each change of a node.

A node that is DOWN or was removed reports nothing about its tasks any more, so no successor waits
for them to end. A node whose session has just ended (UNKNOWN or DISCONNECTED) keeps its tasks,
because it may be back in a second.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from proto.ids import NodeID, ServiceID
from proto.objects import Node, NodeAvailability, NodeState
from proto.services.choices import DRAIN_ORDER
from scheduler import Fleet


class Nodes:
    """All nodes of one view.

    Attributes:
        all: all nodes, sorted by ID.
        by_id: the same nodes, by ID.
        keeping: the nodes on which tasks may stay: those that are not DOWN, drained or shutting
            down.
        departing: the nodes whose hosts are shutting down.
        down: the nodes that are DOWN.
        held: the nodes that keep their tasks during an outage; a drain ends that.
        settled: those of `keeping` that are neither held nor `vacating`.
        paced: the nodes that are DOWN after an outage, whose tasks are replaced at a limited rate.
        task_memory: for each service, the most bytes that one of its tasks was measured to use.
        vacating: the drained nodes whose tasks run on until others run in their places. A task may
            stay there if another can run beside it. Nodes that await a reboot are among them, and
            also in `keeping`, so their other tasks stay until the shutdown.
        answering: the nodes that will report how their tasks ended: all but those that are DOWN.
        taking: the nodes that accept new tasks: those that are READY and active.
        unreachable: the nodes that container traffic does not reach.
        fleet: the same nodes as `all`, for the scheduler.
    """

    __slots__ = (
        "all",
        "answering",
        "by_id",
        "departing",
        "down",
        "fleet",
        "held",
        "keeping",
        "paced",
        "settled",
        "taking",
        "task_memory",
        "unreachable",
        "vacating",
    )

    def __init__(self, nodes: Iterable[Node]) -> None:
        """Classify the nodes."""
        self.all = tuple(sorted(nodes, key=lambda node: node.id))
        self.fleet = Fleet(self.all)
        self.by_id: Mapping[NodeID, Node] = {node.id: node for node in self.all}
        kept = [node for node in self.all if node.spec.availability is not NodeAvailability.DRAIN]
        self.held = frozenset(node.id for node in kept if node.is_held)
        self.unreachable = frozenset(node.id for node in self.all if node.is_unreachable)
        self.paced = frozenset(node.id for node in kept if node.is_down_by_outage)
        self.answering = self.held.union(node.id for node in self.all if not node.is_lost)
        self.down = frozenset(node.id for node in self.all if node.status.state is NodeState.DOWN)
        self.task_memory: dict[ServiceID, int] = {}
        for use in filter(None, (node.description.memory for node in self.all)):
            for service_id, size in use.services:
                self.task_memory[service_id] = max(size, self.task_memory.get(service_id, 0))
        self.departing = frozenset(node.id for node in self.all if node.is_shutting_down)
        staying = self.answering - self.departing
        self.keeping = frozenset(
            node.id
            for node in self.all
            if node.id in staying and node.spec.availability is not NodeAvailability.DRAIN
        )
        rebooting = self.keeping.intersection(node.id for node in self.all if node.awaits_reboot)
        self.settled = self.keeping - self.held - rebooting
        self.vacating = rebooting.union(
            node.id
            for node in self.all
            if node.id in staying
            and node.spec.availability is NodeAvailability.DRAIN
            and DRAIN_ORDER.of(node.spec.labels) == "start-first"
        )
        self.taking = frozenset(
            node.id
            for node in self.all
            if node.status.state is NodeState.READY
            and node.spec.availability is NodeAvailability.ACTIVE
            and not node.awaits_reboot
        )

    def is_heard(self, node_id: NodeID) -> bool:
        """Tell whether a node is neither DOWN nor held."""
        return node_id in self.answering and node_id not in self.held
