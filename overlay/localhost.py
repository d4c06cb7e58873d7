"""`LocalhostRelay`: makes published TCP ports answer on [::1] of the node.

The kernel lets no packet from [::1] leave the node, whatever rules translate it, so this process
listens there and passes bytes on to the same port of 127.0.0.1, from where rules lead to a task.
A port that does not answer by IPv4 is relayed to its container.
It is meant for people and checks on the node itself: its connections end with the daemon.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Mapping

import structlog

from proto.errors import reason_of

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

CONNECTIONS_MAX = 256
_CHUNK_BYTES = 1 << 16
_WAITING_MAX = 64


class LocalhostRelay:
    """Listens on [::1] for a set of ports, which may be another relay's as well."""

    def __init__(self) -> None:
        """Listen on nothing yet."""
        self._servers: dict[int, asyncio.Server] = {}
        self._targets: Mapping[int, tuple[str, int] | None] = {}
        self._connections: set[asyncio.Task[None]] = set()

    async def serve(self, ports: Mapping[int, tuple[str, int] | None]) -> None:
        """Listen on exactly these ports, except for those that another program uses.

        Each leads to its address and port, or without them to the same port of 127.0.0.1.
        """
        self._targets = ports
        for port in sorted(self._servers.keys() - set(ports)):
            self._servers.pop(port).close()
        for port in sorted(set(ports) - self._servers.keys()):
            try:
                await self._listen(port)
            except OSError as error:
                log.info("localhost_port_not_relayed", port=port, reason=reason_of(error))

    async def close(self) -> None:
        """Listen on nothing, and end all connections."""
        await self.serve({})
        for connection in self._connections:
            connection.cancel()
        await asyncio.gather(*self._connections, return_exceptions=True)

    async def _listen(self, port: int) -> None:
        async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            if len(self._connections) >= CONNECTIONS_MAX:
                writer.transport.abort()
                return
            target = self._targets.get(port) or ("127.0.0.1", port)
            connection = asyncio.create_task(_relay(reader, writer, target))
            self._connections.add(connection)
            connection.add_done_callback(self._connections.discard)

        listener = socket.socket(socket.AF_INET6, socket.SOCK_STREAM)
        try:
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            listener.bind(("::1", port))
            self._servers[port] = await asyncio.start_server(
                accept, sock=listener, limit=_CHUNK_BYTES, backlog=_WAITING_MAX
            )
        except BaseException:
            listener.close()
            raise


async def _relay(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, target: tuple[str, int]
) -> None:
    """Pass bytes both ways until both sides have ended; a failure of one resets the other."""
    try:
        far_reader, far_writer = await asyncio.open_connection(*target)
    except OSError:
        writer.transport.abort()
        return
    try:
        async with asyncio.TaskGroup() as group:
            group.create_task(_pass(reader, far_writer))
            group.create_task(_pass(far_reader, writer))
    except* OSError:
        for one in (writer, far_writer):
            one.transport.abort()
    finally:
        for one in (writer, far_writer):
            one.close()


async def _pass(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    while chunk := await reader.read(_CHUNK_BYTES):
        writer.write(chunk)
        await writer.drain()
    with contextlib.suppress(OSError):
        writer.write_eof()
