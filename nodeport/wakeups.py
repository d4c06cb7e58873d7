"""Lets gRPC hand over many events in one turn of the event loop.

gRPC's thread writes a byte into a socket for each event, and its reader on the loop takes one byte
out in a turn. The socket is full after some 280. From then on the thread waits, and one event
arrives in each turn: with turns of 10 ms a hundred in a second, of a thousand heartbeats. So a busy
manager would take all nodes for dead. Here the reader gets a companion that takes the other bytes.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Callable, Iterator
from typing import Any

_BYTES_MAX = 4096


@contextlib.contextmanager
def prompt_wakeups() -> Iterator[None]:
    """Open a block for creating a channel or a server, the first of which registers the reader."""
    loop = asyncio.get_running_loop()
    add_reader = loop.add_reader

    def add(source: Any, reader: Callable[..., object], *arguments: object) -> None:
        if isinstance(source, socket.socket):
            add_reader(source, _read, source, reader, *arguments)
        else:
            add_reader(source, reader, *arguments)

    vars(loop)["add_reader"] = add
    try:
        yield
    finally:
        del vars(loop)["add_reader"]


def _read(source: socket.socket, reader: Callable[..., object], *arguments: object) -> None:
    """Take all bytes but one, for which gRPC's reader handles all events."""
    try:
        if others := len(source.recv(_BYTES_MAX, socket.MSG_PEEK)[1:]):
            source.recv(others)
    except BlockingIOError:
        return  # The loop of another thread was first, and has passed the events on.
    _handle_events(reader, *arguments)


def _handle_events(reader: Callable[..., object], *arguments: object) -> None:
    """Call gRPC's reader, and call it again if it stops at an event of a closed loop."""
    try:
        reader(*arguments)
    except RuntimeError:
        # The events behind that one have no bytes left that would wake the loop.
        asyncio.get_running_loop().call_soon(_handle_events, reader, *arguments)
        raise
