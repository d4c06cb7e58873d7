"""Input that a client sends without waiting for the response to `Upgrade: tcp`."""

import asyncio
import socket

import pytest
from aiohttp import web

from engine.gate.middleware import add_headers
from engine.gate.uploads import DirectUploads
from engine.http.requests import HEADERS
from engine.http.transport.earlyinput import UpgradeFilter
from engine.http.transport.takeover import Answered, taken_over

UPGRADE = (
    b"POST /start HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n"
    b"Content-Length: 2\r\n\r\n{}"
)
POST = b"POST / HTTP/1.1\r\nHost: a\r\nUser-Agent: %b\r\n" % (b"x" * 200)
CHUNKS = b"%X;a=b\r\n%b\r\n" % (len(UPGRADE), UPGRADE) * 2 + b"0\r\nA: b\r\n\r\n"
EARLIER = {
    "none": b"",
    "get": b"GET / HTTP/1.1\r\nHost: a\r\n\r\n",
    "length": POST + b"Content-Length: %d\r\n\r\n%b" % (len(UPGRADE), UPGRADE),
    "chunked": POST + b"Transfer-Encoding: chunked\r\n\r\n" + CHUNKS,
}


def check_filter(data, expected):
    """Filter data in pieces of every size."""
    for size in range(1, len(data) + 1):
        pieces = [data[i : i + size] for i in range(0, len(data), size)]
        assert b"".join(map(UpgradeFilter().filter_data, pieces)) == expected


@pytest.mark.parametrize("earlier", EARLIER.values(), ids=EARLIER)
def test_only_the_header_is_renamed(earlier):
    """Bodies and input that look like such a request stay as they are."""
    renamed = UPGRADE.replace(b"tcp", b"websocket")
    check_filter(earlier * 2 + UPGRADE * 2, earlier * 2 + renamed + UPGRADE)


@pytest.mark.parametrize(
    "head",
    [
        b"GET / HTTP/1.1\r\nUpgrade: tcp",
        POST + b"Upgrade: h2c",
        POST + b"Transfer-Encoding: gzip, chunked",
        POST + b"Content-Length: " + b"0" * 200 + b"99",
    ],
    ids=["get", "h2c", "encoding", "long length"],
)
def test_nothing_changes_after_other_upgrades_or_unknown_framing(head):
    """What follows may be no request."""
    data = head + b"\r\n\r\n" + UPGRADE
    check_filter(data, data)


@pytest.mark.parametrize("split", [0, UPGRADE.index(b"cp")])
@pytest.mark.parametrize("earlier", EARLIER.values(), ids=EARLIER)
async def test_early_input_reaches_the_handler(earlier, split):
    """Also on a connection that is reused, and if the head arrives in two parts."""

    async def echo(request):
        await request.read()
        if request.path != "/start":
            return web.Response(text="done")
        async with taken_over(request, "text/plain") as conversation:
            conversation.output.write(await conversation.input.read())
        return Answered()

    server, (own, other) = web.Server(echo), socket.socketpair()
    _, protocol = await asyncio.get_running_loop().connect_accepted_socket(
        lambda: DirectUploads().watched(server()), other
    )
    reader, writer = await asyncio.open_unix_connection(sock=own)
    try:
        async with asyncio.timeout(60):
            if earlier:
                writer.write(earlier)
                await reader.readuntil(b"done")
            if split:
                protocol.data_received(UPGRADE[:split])  # A socket might join the two parts.
            writer.write(UPGRADE[split:] + b"early ")
            await reader.readuntil(b"\r\n\r\n")
            writer.write(b"late")
            writer.write_eof()
            assert await reader.read() == b"early late"
    finally:
        writer.close()
        await server.shutdown()


async def test_connection_ends_after_a_declined_upgrade():
    """The filter is off then, so the early input of a second attempt on it would be lost."""
    app = web.Application()
    app[HEADERS] = {}
    app.on_response_prepare.append(add_headers)
    runner, (own, other) = web.AppRunner(app), socket.socketpair()
    await runner.setup()
    await asyncio.get_running_loop().connect_accepted_socket(
        lambda: DirectUploads().watched(runner.server()), other
    )
    reader, writer = await asyncio.open_unix_connection(sock=own)
    try:
        writer.write(UPGRADE)
        response = await asyncio.wait_for(reader.read(), 30)
        assert response.startswith(b"HTTP/1.1 404")
        assert b"\r\nConnection: close\r\n" in response
    finally:
        writer.close()
        await runner.cleanup()
