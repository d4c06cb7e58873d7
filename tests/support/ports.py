"""Ports for programs that cannot choose one themselves, or listen on theirs again."""

from __future__ import annotations

import random
import socket

# Below those that Linux gives to connections: such a port is not taken by one between two uses.
PORTS = range(20_000, 32_768)


def free_port() -> int:
    """Find a port of this machine's loopback that nobody listens on."""
    while True:
        port = random.choice(PORTS)
        with socket.socket() as probe:
            # As a listener does that comes back to its port: old connections are in nobody's way.
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
            return port
