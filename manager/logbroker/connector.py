"""Connects clients of this manager with the Engine API of other nodes.

Only managers listen, so a node has to open the connection. This manager requests one through the
leader, as it does for the output of a task. It serves one client after the other, and the node
opens another one before it is needed, so that only the first client has to wait.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable

from manager.logbroker.collector import START_SECONDS_MAX, Subscriber
from manager.store.tables import View
from nodeport.relay.api import CONNECTIONS_MAX, NodeConnection
from proto.errors import NotFoundError, UnavailableError
from proto.ids import NodeID, TaskID, new_id
from proto.objects import NodeState, Task
from proto.sessions.connections import ConnectionRequest

IDLE_MAX = 8
"""How many connections of one node may wait for a client."""


class _OfNode:
    """The connections of one node, those that are not used, and the clients that wait for one."""

    def __init__(self) -> None:
        self.open: set[NodeConnection] = set()
        self.idle: list[NodeConnection] = []
        self.waiting: list[asyncio.Future[NodeConnection]] = []


class Connector:
    """Has nodes connect with this manager, and hands the connections to clients.

    It belongs to one event loop.

    Attributes:
        address: the address of this manager's node port.
    """

    def __init__(
        self,
        manager_id: NodeID,
        address: str,
        view: Callable[[], View],
        *,
        rng: random.Random,
        subscriber: Subscriber,
    ) -> None:
        """Begin without connections.

        Args:
            manager_id: this manager's node ID.
            address: the address of this manager's node port.
            view: returns the state of the cluster as this manager knows it.
            rng: draws the IDs of requests.
            subscriber: passes requests to the leader.
        """
        self._manager_id = manager_id
        self.address = address
        self._view = view
        self._rng = rng
        self._subscriber = subscriber
        self._nodes: dict[NodeID, _OfNode] = {}

    async def connect(self, task: Task) -> NodeConnection:
        """Return a connection with the node of a task.

        Raises:
            UnavailableError: the node cannot be reached.
        """
        node = self._view().nodes.get(task.node_id)
        if node is None or node.status.state is NodeState.DOWN:
            state = "is no longer in the swarm" if node is None else "is down"
            raise UnavailableError(f"node {task.node_id}, which runs task {task.id}, {state}")
        return await self._connection(task.node_id, task.id)

    async def connect_node(self, node_id: NodeID) -> NodeConnection:
        """Return a connection with a node, whether it has tasks or not.

        Raises:
            UnavailableError: the node cannot be reached.
        """
        view = self._view()
        node = view.nodes.get(node_id)
        if node is None or node.status.state is NodeState.DOWN:
            state = "is no longer in the swarm" if node is None else "is down"
            raise UnavailableError(f"node {node_id if node is None else node.name} {state}")
        return await self._connection(node_id, TaskID(""))

    async def _connection(self, node_id: NodeID, task_id: TaskID) -> NodeConnection:
        known = self._nodes.setdefault(node_id, _OfNode())
        if known.idle:
            return known.idle.pop()
        if len(known.open) >= CONNECTIONS_MAX:
            raise UnavailableError(
                f"node {node_id} has {CONNECTIONS_MAX} client connections through this "
                "manager, which is the limit: close some of them, or use another manager"
            )
        return await self._requested(node_id, task_id, known)

    async def _requested(self, node_id: NodeID, task_id: TaskID, known: _OfNode) -> NodeConnection:
        obstacle: str | None = "there is no leader"

        def answer(text: str) -> None:
            nonlocal obstacle
            obstacle = text

        request = ConnectionRequest(
            id=new_id(self._rng),
            task_id=task_id,
            manager_id=self._manager_id,
            address=self.address,
            node_id=NodeID("") if task_id else node_id,
        )
        arrival: asyncio.Future[NodeConnection] = asyncio.get_running_loop().create_future()
        known.waiting.append(arrival)
        self._subscriber.subscribe(request, answer)
        try:
            async with asyncio.timeout(START_SECONDS_MAX):
                return await arrival
        except TimeoutError:
            reason = obstacle or "it did not connect to this manager when requested"
            name = "the node" if node_id in reason else f"node {node_id}"
            raise UnavailableError(f"cannot reach {name}: {reason}") from None
        finally:
            self._subscriber.unsubscribe(request.id)
            if arrival in known.waiting:
                known.waiting.remove(arrival)

    def check(self, node_id: NodeID) -> None:
        """Refuse a connection of a node that this manager does not need.

        Raises:
            NotFoundError: this manager has requested none, or enough of them wait for clients.
        """
        known = self._nodes.get(node_id)
        if known is None or len(known.idle) >= IDLE_MAX:
            raise NotFoundError("connection request for node", node_id)

    def is_short(self, node_id: NodeID) -> bool:
        """Tell whether no connection of a node is left for the next client."""
        known = self._nodes.get(node_id)
        return known is None or not known.idle

    def add(self, node_id: NodeID, connection: NodeConnection) -> None:
        """Give a free connection to the client that waits longest, or keep it for the next one."""
        known = self._nodes.setdefault(node_id, _OfNode())
        known.open.add(connection)
        while known.waiting:
            arrival = known.waiting.pop(0)
            if not arrival.done():
                arrival.set_result(connection)
                return
        known.idle.append(connection)

    def remove(self, node_id: NodeID, connection: NodeConnection) -> None:
        """Forget a connection that has ended."""
        known = self._nodes.get(node_id)
        if known is None:
            return
        known.open.discard(connection)
        if connection in known.idle:
            known.idle.remove(connection)
