"""An HTTP/1.1 client is not left waiting after a response that comes before its upload ends."""

import asyncio
import contextlib
import http.client
import ssl

import pytest

from tests.netns.proxy.faults import FaultyTasks
from tests.netns.proxy.harness import Client

pytestmark = pytest.mark.netns

PIECE = bytes(1 << 14)
PIECES = 2048
"""More than the buffers of the sockets hold."""


def upload(port, is_chunked):
    """Send the whole body before reading, as browsers do, and return the response's status."""
    framing = (
        "Transfer-Encoding: chunked" if is_chunked else f"Content-Length: {len(PIECE) * PIECES}"
    )
    piece = b"%x\r\n%s\r\n" % (len(PIECE), PIECE) if is_chunked else PIECE
    with contextlib.closing(Client(port=port)) as client:
        head = f"POST /unread/1 HTTP/1.1\r\nHost: shop.test\r\n{framing}\r\n\r\n"
        client.socket.sendall(head.encode())
        # HAProxy 2.6 closes the connection, and 3.0 discards the rest of the body.
        with contextlib.suppress(ConnectionError, ssl.SSLEOFError):
            for _ in range(PIECES):
                client.socket.sendall(piece)
            client.socket.sendall(b"0\r\n\r\n" * is_chunked)
        with http.client.HTTPResponse(client.socket) as response:
            response.begin()
            return response.status


@pytest.mark.parametrize("port", [80, 443])
@pytest.mark.parametrize("is_chunked", [False, True])
async def test_upload_ends_after_an_early_response(site, port, is_chunked):
    """With zero-copy forwarding, HAProxy 3.0 stalled some of these uploads, so each is repeated."""
    async with FaultyTasks().running() as tasks:
        await site.serve(tasks.servers, web="shop.test:8000,http")
        for _ in range(10):
            assert await asyncio.to_thread(upload, port, is_chunked) == 502
        await site.proxy.apply(None)
    assert tasks.received["/unread/1"] == 10
