"""Carries a task's connection from a worker to a manager.

The worker asks for the tunnel with one HTTP request, and then copies bytes. A client may end its
own direction and wait for the rest of a command's output. asyncio's TLS cannot pass that on, so TLS
runs on memory buffers here. Its closing message ends one direction, as
`engine.http.transport.tlsbridge` expects.
"""

from __future__ import annotations

import asyncio
import contextlib
import select
import socket
import ssl
from http import HTTPStatus

import msgspec

from proto.errors import DeniedError, SwarmError, UnavailableError
from proto.ids import TaskID
from proto.system.waiting import cancel_tasks

SILENT_SECONDS_MAX = 15
"""After this time without an acknowledgement from a manager's machine, the tunnel is closed."""

_PIECE_BYTES = 1 << 16
_ANSWER_BYTES_MAX = 1 << 14
_PROBE_SECONDS = 3
_PARTING_SECONDS_MAX = 2.0
_LOOK_SECONDS = 1.0


class _Error(msgspec.Struct, frozen=True):
    message: str


class Tunnel:
    """A TLS connection to a manager's API port. Its methods raise `OSError` when it breaks."""

    def __init__(self, connected: socket.socket, context: ssl.SSLContext, server_name: str) -> None:
        """Use a connected socket, which the caller closes."""
        connected.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for option, value in (
            (socket.TCP_KEEPIDLE, _PROBE_SECONDS),
            (socket.TCP_KEEPINTVL, _PROBE_SECONDS),
            (socket.TCP_KEEPCNT, SILENT_SECONDS_MAX // _PROBE_SECONDS - 1),
            (socket.TCP_USER_TIMEOUT, SILENT_SECONDS_MAX * 1000),
        ):
            connected.setsockopt(socket.IPPROTO_TCP, option, value)
        self._socket = connected
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname=server_name)
        self._loop = asyncio.get_running_loop()
        self._has_ended = False

    async def open(self, task_id: TaskID) -> None:
        """Ask the manager to serve a task from now on.

        Raises:
            DeniedError: no manager would.
            UnavailableError: this one cannot at the moment.
        """
        from engine.nodes.relay import messages  # noqa: PLC0415 -- loads h11

        while True:
            try:
                self._tls.do_handshake()
                break
            except ssl.SSLWantReadError:
                await self._flush()
                await self._fill()
        target = f"/tasks/v1/{task_id}/api"
        await self._write(messages.encode_request("POST", target, {"Connection": "close"}))
        response, body = messages.ResponseParser(), b""
        while not response.is_complete and len(body) < _ANSWER_BYTES_MAX:
            body += response.parse_data(await self._read())
        if response.status != HTTPStatus.SWITCHING_PROTOCOLS:
            kind = DeniedError if response.status == DeniedError.http_status else UnavailableError
            raise kind(messages.parse_error_message(body))

    async def carry(self, client: socket.socket) -> None:
        """Copy in both directions, until the manager or the client has closed the connection."""
        sending = asyncio.create_task(self._send_input(client))
        receiving = asyncio.create_task(self._send_output(client))
        try:
            await asyncio.wait([sending, receiving], return_when=asyncio.FIRST_COMPLETED)
            if receiving.done():
                # Closing a socket with unread input would give the client an error.
                await asyncio.wait([sending], timeout=_PARTING_SECONDS_MAX)
        finally:
            await cancel_tasks([sending, receiving])

    async def _send_input(self, client: socket.socket) -> None:
        """Return when the client has gone, and not only ended its input."""
        with contextlib.suppress(OSError):  # Either side has gone.
            while data := await self._loop.sock_recv(client, _PIECE_BYTES):
                await self._write(data)
            with contextlib.suppress(ssl.SSLWantReadError):  # The manager's direction goes on.
                self._tls.unwrap()
            await self._flush()
            poll = select.poll()
            poll.register(client, 0)
            while not poll.poll(0):  # noqa: ASYNC110 -- asyncio cannot wait for a hang-up alone
                await asyncio.sleep(_LOOK_SECONDS)

    async def _send_output(self, client: socket.socket) -> None:
        with contextlib.suppress(OSError):  # Either side has gone.
            while data := await self._read():
                await self._loop.sock_sendall(client, data)
        with contextlib.suppress(OSError):
            client.shutdown(socket.SHUT_WR)

    async def _read(self) -> bytes:
        """Return all that has arrived, b"" at the end; `unwrap` fails while data is left unread."""
        pieces: list[bytes] = []
        while not self._has_ended:
            try:
                pieces.append(self._tls.read(_PIECE_BYTES))
                self._has_ended = not pieces[-1]
            except ssl.SSLZeroReturnError:
                self._has_ended = True
            except ssl.SSLWantReadError:
                if pieces:
                    break
                await self._fill()
        return b"".join(pieces)

    async def _fill(self) -> None:
        data = await self._loop.sock_recv(self._socket, _PIECE_BYTES)
        if not data:
            raise ConnectionResetError("the manager has closed the connection")
        self._incoming.write(data)

    async def _write(self, data: bytes) -> None:
        rest = memoryview(data)
        while rest:
            rest = rest[self._tls.write(rest) :]
        await self._flush()

    async def _flush(self) -> None:
        if data := self._outgoing.read():
            await self._loop.sock_sendall(self._socket, data)


async def refuse(client: socket.socket, error: SwarmError) -> None:
    """Answer a client's first request with an error, whatever it is."""
    loop, body = asyncio.get_running_loop(), msgspec.json.encode(_Error(error.message))
    head = (
        f"HTTP/1.1 {error.http_status} {HTTPStatus(error.http_status).phrase}\r\n"
        f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\n"
        "Connection: close\r\n\r\n"
    )
    with contextlib.suppress(OSError):  # The client has gone, or is too slow.
        async with asyncio.timeout(_PARTING_SECONDS_MAX):
            await loop.sock_recv(client, _PIECE_BYTES)
            await loop.sock_sendall(client, head.encode() + body)
            client.shutdown(socket.SHUT_WR)
            while await loop.sock_recv(client, _PIECE_BYTES):
                pass
