"""The command `swarm port-forward`: ports of this machine that lead into a container."""

from __future__ import annotations

import contextlib
import select
import socket
import threading

from cli.commands.containers.targets import container_of
from cli.connection.http import CHUNK_BYTES
from cli.connection.transport import DuplexStream, Engine
from cli.errors import CommandError, DaemonError
from cli.parsing.flags import Flag, Flags
from cli.parsing.ports import parse_forwarded
from cli.program import Console, Spec
from proto.errors import SwarmError
from proto.parsing.address import join_port

CONNECTIONS_MAX = 100
"""How many connections are forwarded at the same time; others wait."""


def _forward(console: Console, flags: Flags, arguments: list[str]) -> None:
    reference, *texts = arguments
    ports = [parse_forwarded(text) for text in texts]
    target = _Target(console, reference)
    target.find()
    address = flags.text("address") or "127.0.0.1"
    listeners: dict[socket.socket, int] = {}
    for local, inner in ports:
        listener = _listener(address, local)
        listeners[listener] = inner
        own = join_port(address, listener.getsockname()[1])
        console.line(f"Forwarding from {own} to port {inner} of {reference}")
    console.flush()
    free = threading.BoundedSemaphore(CONNECTIONS_MAX)
    while True:
        for listener in select.select(listeners, [], [])[0]:
            free.acquire()
            client, _ = listener.accept()
            work = (console, client, target, listeners[listener], free)
            threading.Thread(target=_serve, args=work, daemon=True).start()


def _listener(address: str, port: int) -> socket.socket:
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    try:
        return socket.create_server((address, port), family=family)
    except OSError as error:
        # Python's text goes on with the address, which the message has already.
        reason = (error.strerror or str(error)).partition(" (")[0]
        raise CommandError(f"cannot listen on {join_port(address, port)}: {reason}") from error


class _Target:
    """The container that the connections lead to; its service may replace it at any time."""

    def __init__(self, console: Console, reference: str) -> None:
        self._console = console
        self._reference = reference
        self._container = ""

    def find(self) -> None:
        """Look which container is meant now."""
        console = self._console.again()
        try:
            self._container = container_of(console, self._reference)
        finally:
            console.close()

    def connect(self, port: int) -> DuplexStream:
        """Connect to a port of the container, or of the one that has taken its place."""
        before = self._container
        try:
            return self._connected(port)
        except DaemonError:
            self.find()
            if self._container == before:
                raise
        return self._connected(port)

    def _connected(self, port: int) -> DuplexStream:
        path = f"/containers/{self._container}/connect"
        return Engine(self._console.engine.endpoint).duplex(path, query={"port": str(port)})


def _serve(
    console: Console,
    client: socket.socket,
    target: _Target,
    port: int,
    free: threading.BoundedSemaphore,
) -> None:
    """Connect a client, until both sides have closed the connection."""
    try:
        with client, target.connect(port) as stream:
            sending = threading.Thread(target=_send, args=(client, stream), daemon=True)
            sending.start()
            try:
                while data := stream.read():
                    client.sendall(data)
                client.shutdown(socket.SHUT_WR)
            except OSError, CommandError:
                # One side has gone: the other one is to notice.
                stream.cut()
                with contextlib.suppress(OSError):
                    client.shutdown(socket.SHUT_RDWR)
            sending.join()
    except SwarmError as error:
        console.warn(error.message)
    finally:
        free.release()


def _send(client: socket.socket, stream: DuplexStream) -> None:
    with contextlib.suppress(OSError):
        while data := client.recv(CHUNK_BYTES):
            stream.write(data)
        stream.end()


PORT_FORWARD = Spec(
    _forward,
    (Flag("address", "ip", "Local address to listen on (default 127.0.0.1)"),),
    "[OPTIONS] SERVICE[.SLOT]|TASK|CONTAINER [LOCAL_PORT:]PORT...",
    least=2,
    most=None,
)
