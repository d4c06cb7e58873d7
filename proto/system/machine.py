"""The `external` functions that belong to no feature; see `proto.world`."""

from __future__ import annotations

import os
import socket
import threading
import time
from collections.abc import Callable

from proto.world import create_context, external

LAB_REBOOTS_VARIABLE = "SWARM_LAB_REBOOTS"
"""Names the pipe to which a daemon in a lab writes its host name in order to be rebooted."""


@external
def create_socket(family: int, kind: int = socket.SOCK_STREAM) -> socket.socket:
    """Return a socket that is neither bound nor connected."""
    return socket.socket(family, kind)


@external
def create_socket_pair() -> tuple[socket.socket, socket.socket]:
    """Return the two ends of a connection within this node."""
    return socket.socketpair()


@external
def adopt_socket(descriptor: int) -> socket.socket:
    """Return a socket that owns the descriptor."""
    return socket.socket(fileno=descriptor)


@external
def duplicate_socket(original: socket.socket) -> socket.socket:
    """Return a second socket for a connection, without changing whether it blocks."""
    return socket.socket(fileno=os.dup(original.fileno()))


@external
def read_hostname() -> str:
    """Return the machine's name."""
    return socket.gethostname()


@external
def start_thread(name: str, work: Callable[[], None]) -> threading.Thread:
    """Start a thread in the present world. It does not keep the process alive."""
    thread = threading.Thread(target=create_context().run, args=(work,), name=name, daemon=True)
    thread.start()
    return thread


@external
def pause_thread(seconds: float) -> None:
    """Block the calling thread, which must not be the event loop's."""
    time.sleep(seconds)
