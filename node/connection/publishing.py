"""Answers managers that request the output of this node's tasks, or a connection with this node."""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import TYPE_CHECKING

from proto.ids import NodeID
from proto.sessions.connections import ConnectionRequest, TaskRequest

if TYPE_CHECKING:
    from nodeport.connections import Connections
    from nodeport.logs.publisher import LogPublisher, Read
    from nodeport.relay.offering import ConnectionOffers
from nodeport.relay.api import Accept


class Publishing:
    """Creates the `LogPublisher` and the `ConnectionOffers` when they are needed.

    Both load gRPC.

    Attributes:
        accept: serves this node's API on a connected socket; None in the simulator.
    """

    def __init__(self, read: Read) -> None:
        """Keep `read`, which yields the output of one of this node's tasks."""
        self._read = read
        self.accept: Accept | None = None
        self._publisher: LogPublisher | None = None
        self._offers: ConnectionOffers | None = None

    def take(self, request: TaskRequest, connections: Callable[[], Connections]) -> None:
        """Start to send the output, or open the connection, that a request asks for."""
        if isinstance(request, ConnectionRequest):
            if self._offers is None and self.accept is not None:
                self._offers = connections().connection_offers(self.accept)
            if self._offers is not None:
                self._offers.take(request)
            return
        if self._publisher is None:
            self._publisher = connections().log_publisher(self._read)
        self._publisher.take(request)

    def keep_only(self, managers: Collection[NodeID]) -> None:
        """End the connections with nodes that are not managers any more."""
        if self._offers is not None:
            self._offers.keep_only(managers)

    async def close(self) -> None:
        """End all streams; the next request may come from another cluster."""
        publisher, self._publisher = self._publisher, None
        offers, self._offers = self._offers, None
        if publisher is not None:
            await publisher.close()
        if offers is not None:
            await offers.close()
