"""Tells clients why the daemon cannot start.

systemd keeps the API's socket open while it restarts the daemon, so they would wait for ever.
"""

from __future__ import annotations

import contextlib
import json
import socket
from collections.abc import Iterator

from engine.http.transport.inherited import copy_inherited
from node.install.report import explain
from proto.world import get_world

# Also keeps the unit below systemd's limit of five starts in 10 s, at which the socket is closed.
_SECONDS = 2.0
_READ_BYTES = 65_536


@contextlib.contextmanager
def report_failure() -> Iterator[None]:
    """If the block fails, respond to the requests on systemd's socket with the reason."""
    listener = copy_inherited()
    with listener or contextlib.nullcontext():
        try:
            yield
        except Exception as error:
            if listener is not None:
                _reject_requests(listener, f"swarmd cannot run: {explain(error)}")
            raise


def _reject_requests(listener: socket.socket, message: str) -> None:
    body = json.dumps({"message": message}).encode()
    head = (
        b"HTTP/1.1 500 Internal Server Error\r\nContent-Type: application/json\r\n"
        b"Connection: close\r\nContent-Length: %d\r\n\r\n" % len(body)
    )
    clock = get_world().clock
    deadline = clock.monotonic() + _SECONDS
    while (seconds := deadline - clock.monotonic()) > 0:
        listener.settimeout(seconds)
        # The time is over, or the client has given up.
        with contextlib.suppress(TimeoutError, ConnectionError), listener.accept()[0] as client:
            client.settimeout(seconds)
            client.sendall(head if client.recv(_READ_BYTES).startswith(b"HEAD ") else head + body)
            # Closing before the request's end would fail the client while it writes.
            while client.recv(_READ_BYTES) and clock.monotonic() < deadline:
                pass
