"""Uploads to the containers of other nodes, which may be gone or hostile."""

import asyncio

import pytest

from engine.nodes.relay.relay import put
from proto.errors import UnavailableError

HEAD = b"HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nConnection: close\r\n\r\n"


class Node:
    """A connection with a node that sends some parts after the first bytes of a request."""

    def __init__(self, parts, error=None):
        self._parts = parts
        self._error = error

    async def relay(self, client, first):
        """Answer, or break the connection."""
        loop = asyncio.get_running_loop()
        assert first == b""
        data = await loop.sock_recv(client, 1 << 16)
        assert data.startswith(b"PUT /x?path=/ HTTP/1.1")
        if self._error is not None:
            raise self._error
        while not data.endswith(b"\r\n0\r\n\r\n"):
            data += await loop.sock_recv(client, 1 << 16)
        for part in self._parts:
            await loop.sock_sendall(client, part)


async def body():
    """Yield a short archive."""
    yield b"archive"


def upload(node):
    """Send it, and return the answer."""

    async def scenario():
        async with asyncio.timeout(60):
            return await put(node, "/x?path=/", body())

    return asyncio.run(scenario())


def test_the_answer_is_returned():
    """With its status and its text."""
    answer = upload(Node([HEAD, b"done"]))
    assert (answer.status, answer.body) == (200, b"done")


def test_a_node_that_goes_away_is_not_waited_for():
    """Its connection ends before an answer came."""
    with pytest.raises(UnavailableError, match="lost the connection"):
        upload(Node([], UnavailableError("the node has gone")))


def test_an_answer_without_end_is_given_up():
    """It does not fill the manager's memory."""
    parts = (
        part for number in range(1 << 20) for part in ([HEAD] if not number else [bytes(1 << 16)])
    )
    with pytest.raises(UnavailableError, match="is too long"):
        upload(Node(parts))
