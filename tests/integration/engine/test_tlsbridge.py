"""Conversations over TLS: either direction ends for itself, and nothing is lost."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl
import time
from collections.abc import AsyncIterator
from typing import Any

import pytest
from aiohttp import web

from cli.connection.tlsstream import TlsStream
from engine.http.transport import tlsbridge
from engine.http.transport.takeover import Answered, taken_over
from pki.contexts import client_context, server_context
from tests.integration.engine.conftest import Pki

pytestmark = pytest.mark.integration

MANY = 3_000_000


class Served:
    """A server with one route, which first reads all and then answers."""

    def __init__(self) -> None:
        self.port = 0
        self.ended = asyncio.Event()
        self.handling: asyncio.Task[Any] | None = None

    async def converse(self, request: web.Request) -> web.StreamResponse:
        """Count what the client sends, and send as much as it wants."""
        self.handling = asyncio.current_task()
        await request.read()
        try:
            async with taken_over(request, "application/octet-stream") as conversation:
                received = 0
                while piece := await conversation.input.read(65_536):
                    received += len(piece)
                conversation.output.write(b"%09d" % received)
                conversation.output.write(b"x" * int(request.query["wanted"]))
                await conversation.output.drain()
        finally:
            self.ended.set()
        return Answered()


@pytest.fixture
def pki() -> Pki:
    """Give an authority."""
    return Pki()


@pytest.fixture
async def served(pki: Pki) -> AsyncIterator[Served]:
    """Serve on loopback."""
    made = Served()
    app = web.Application()
    app.router.add_post("/", made.converse)
    runner = web.AppRunner(app, handler_cancellation=True)
    await runner.setup()
    context = server_context(pki.credentials("m1"))
    site = web.TCPSite(runner, "127.0.0.1", 0, ssl_context=context)
    await site.start()
    made.port = runner.addresses[0][1]
    yield made
    await runner.cleanup()


def dial(pki: Pki, port: int, wanted: int) -> TlsStream:
    """Connect as `swarm` does, send a request, and wait for the head of the answer."""
    context = client_context(pki.root.certificate_pem)
    plain = socket.create_connection(("127.0.0.1", port), timeout=60)
    stream = TlsStream(plain, context, "swarm-manager")
    head = f"POST /?wanted={wanted} HTTP/1.1\r\nHost: x\r\nContent-Length: 0\r\n\r\n"
    stream.sendall(head.encode())
    answer = b""
    while not answer.endswith(b"\r\n\r\n"):
        answer += stream.read(1) or b""
    return stream


def rest_of(stream: TlsStream) -> bytes:
    """Read to the end, and close."""
    with stream.makefile("rb") as file:
        return file.read()


async def test_the_output_follows_the_end_of_the_input(pki: Pki, served: Served) -> None:
    """Megabytes of each."""

    def talk() -> bytes:
        stream = dial(pki, served.port, MANY)
        stream.sendall(b"y" * MANY)
        stream.shutdown(socket.SHUT_WR)
        return rest_of(stream)

    answer = await asyncio.to_thread(talk)

    assert answer[:9] == b"%09d" % MANY
    assert len(answer) == 9 + MANY


async def test_a_reader_who_pauses_gets_everything(
    pki: Pki, served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Although the command has ended meanwhile, and the server has closed the connection."""
    monkeypatch.setattr(tlsbridge, "LINGER_SECONDS_MAX", 0.05)

    def talk() -> bytes:
        stream = dial(pki, served.port, MANY)
        stream.shutdown(socket.SHUT_WR)
        time.sleep(1.0)
        return rest_of(stream)

    assert len(await asyncio.to_thread(talk)) == 9 + MANY


async def test_a_conversation_that_is_cancelled_is_cut(pki: Pki, served: Served) -> None:
    """As when the client's certificate is revoked."""
    stream = await asyncio.to_thread(dial, pki, served.port, 0)
    assert served.handling is not None
    reading = asyncio.create_task(asyncio.to_thread(rest_of, stream))
    served.handling.cancel()

    async with asyncio.timeout(120):
        with contextlib.suppress(ConnectionError, ssl.SSLError):
            assert await reading == b""
        await served.ended.wait()
    stream.close()


async def test_a_client_that_is_gone_ends_the_input(pki: Pki, served: Served) -> None:
    """Without TLS's closing message, as after a crash."""
    stream = await asyncio.to_thread(dial, pki, served.port, 0)

    stream.shutdown(socket.SHUT_RDWR)

    async with asyncio.timeout(120):
        await served.ended.wait()
    stream.close()
