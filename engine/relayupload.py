"""Sends an upload over a relayed connection, and reads the node's short response.

aiohttp's client has no public way to use a socket that is already connected, and this one exchange
needs little of HTTP: a chunked request, and a response that has a length or ends with the stream.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
import socket
from collections.abc import AsyncIterator, Mapping
from http import HTTPStatus

from aiohttp import web

from nodeport.relay.api import NodeConnection
from proto.errors import UnavailableError

ANSWER_BYTES_MAX = 1 << 20
"""How long the answer to an upload may be. Those of honest nodes are empty, or name an error."""

_STATUS = re.compile(rb"HTTP/1\.[01] ([1-5][0-9][0-9])")
_LENGTH = re.compile(rb"\r\ncontent-length: *([0-9]{1,18})\r\n", re.IGNORECASE)
_TYPE = re.compile(rb"\r\ncontent-type: *([\w.+-]+/[\w.+-]+)", re.IGNORECASE)


def status_in(answer: bytes) -> int:
    """Return the status at the start of a node's response; 502 if there is none."""
    found = _STATUS.match(answer)
    return int(found[1]) if found else HTTPStatus.BAD_GATEWAY.value


async def put(
    connection: NodeConnection,
    path: str,
    body: AsyncIterator[bytes],
    headers: Mapping[str, str] = {},
) -> web.Response:
    """Send a PUT request to a node, and return its answer.

    Raises:
        UnavailableError: the connection broke, or the answer has no end.
    """
    sent = {**headers, "Host": "swarm", "Transfer-Encoding": "chunked"}
    lines = [f"PUT {path} HTTP/1.1", *(f"{name}: {value}" for name, value in sent.items()), "", ""]
    own, relayed = socket.socketpair()
    with own, relayed:
        own.setblocking(False)
        relayed.setblocking(False)
        relaying = asyncio.create_task(connection.relay(relayed, b""))
        # Without this, the answer of a node that is gone would be waited for without end.
        relaying.add_done_callback(lambda _: relayed.shutdown(socket.SHUT_RDWR))
        sending = asyncio.create_task(_send(own, "\r\n".join(lines).encode(), body))
        receiving = asyncio.create_task(_receive(own))
        try:
            await asyncio.wait([sending, receiving], return_when=asyncio.FIRST_COMPLETED)
            if not receiving.done():
                sending.result()  # This raises if the client's upload has failed.
            return await receiving
        finally:
            for task in (sending, receiving, relaying):
                task.cancel()
            await asyncio.gather(sending, receiving, relaying, return_exceptions=True)


async def _send(own: socket.socket, head: bytes, body: AsyncIterator[bytes]) -> None:
    loop = asyncio.get_running_loop()
    # A node that stops reading has an answer that says why, or `_receive` reports its loss.
    with contextlib.suppress(BrokenPipeError):
        await loop.sock_sendall(own, head)
        async for piece in body:
            if piece:
                await loop.sock_sendall(own, b"%x\r\n%b\r\n" % (len(piece), piece))
                await asyncio.sleep(0)  # Nothing else here waits while the socket takes data.
        await loop.sock_sendall(own, b"0\r\n\r\n")


async def _receive(own: socket.socket) -> web.Response:
    loop, data = asyncio.get_running_loop(), b""
    while len(data) < ANSWER_BYTES_MAX:
        try:
            more = await loop.sock_recv(own, ANSWER_BYTES_MAX)
        except ConnectionError:
            more = b""
        data += more
        head, is_whole, body = data.partition(b"\r\n\r\n")
        length = _LENGTH.search(head + b"\r\n")
        if is_whole and (len(body) >= int(length[1]) if length else not more):
            kind = _TYPE.search(head)
            content_type = kind[1].decode() if kind else "application/octet-stream"
            return web.Response(status=status_in(head), body=body, content_type=content_type)
        if not more:
            raise UnavailableError("lost the connection to the task's node")
    raise UnavailableError("the response from the task's node is too long")
