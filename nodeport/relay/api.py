"""The parts of a node that relayed connections need, as protocols without gRPC."""

from __future__ import annotations

import socket
from collections.abc import Awaitable, Callable
from typing import Protocol

from proto.ids import NodeID

CONNECTIONS_MAX = 250
"""How many connections a node may have with one manager; HTTP/2 allows 256 streams."""

BULK_PIECE_BYTES = 384 * 1024
"""The largest piece of a bulk transfer; the kernel's default limit lets a socket hold one."""

Accept = Callable[[socket.socket], Awaitable[Callable[[], None]]]
"""Serves a node's Engine API on a connected socket. The result ends the request that is being
answered, with everything that it has begun."""


def enlarge_buffer(own: socket.socket) -> None:
    """Let a local socket hold a whole piece of a bulk transfer. TCP sizes its buffers itself."""
    if own.family == socket.AF_UNIX:
        own.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, BULK_PIECE_BYTES)


class NodeConnection(Protocol):
    """A connection with the Engine API of another node, for one client."""

    async def relay(
        self, client: socket.socket, first: bytes, on_answer: Callable[[bytes], None] | None = None
    ) -> None:
        """Connect a client until it or the node closes the connection.

        `client` is its connected socket, which does not block, and `first` what it has sent before.
        `on_answer` is called with the first data from the node.

        Raises:
            UnavailableError: the node did not answer.
        """


class Offers(Protocol):
    """The connections that nodes have opened for this manager's clients, and that wait for one."""

    def check(self, node_id: NodeID) -> None:
        """Raise `NotFoundError` if this manager needs no connection with a node."""

    def is_short(self, node_id: NodeID) -> bool:
        """Tell whether no connection of a node is left for the next client."""

    def add(self, node_id: NodeID, connection: NodeConnection) -> None:
        """Give a node's connection to the next client."""

    def remove(self, node_id: NodeID, connection: NodeConnection) -> None:
        """Forget a connection that has ended."""
