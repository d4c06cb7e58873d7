"""The HTTP client between nodes: what it sends, and what it accepts."""

import asyncio
import contextlib

import pytest

from engine.nodes.relay import client, messages
from proto.errors import InvalidError, UnavailableError


def test_request_has_host_and_length_and_an_ascii_target():
    """Escapes in the target are kept."""
    assert messages.encode_request("POST", "/a%2Fb?c=ä", {"Accept": "\udcff "}, b"{}") == (
        b"POST /a%2Fb?c=%C3%A4 HTTP/1.1\r\nHost: swarm\r\nAccept: \xff\r\n"
        b"Content-Length: 2\r\n\r\n{}"
    )


def test_header_with_a_line_break_is_rejected():
    """The message does not quote it."""
    with pytest.raises(InvalidError, match=r"a header is invalid$"):
        messages.encode_request("GET", "/", {"Accept": "a\r\nOther: b"})


def test_empty_piece_does_not_end_an_upload():
    """Only the last chunk is empty."""
    encoder = messages.RequestEncoder("PUT", "/", {}, None)
    sent = encoder.encode_data(b"") + encoder.encode_data(b"ab") + encoder.encode_end()
    assert sent == b"2\r\nab\r\n0\r\n\r\n"


@pytest.mark.parametrize(
    ("start", "status"),
    [(b"HTTP/1.1 101 UPGRADED\r\nConn", 101), (b"HTTP/1.0 404", 404), (b"junk", 502), (b"", 502)],
)
def test_status_is_read_from_an_incomplete_head(start, status):
    """The audit log sees only the first data of a relayed response."""
    assert messages.parse_status(start) == status


@pytest.mark.parametrize(
    ("head", "has_body"),
    [
        (b"HTTP/1.1 101 Switching Protocols\r\n\r\n", True),
        (b"HTTP/1.1 204 No Content\r\n\r\n", True),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n", False),
    ],
)
def test_response_without_a_body_ends_with_its_head(head, has_body):
    """The first one is how managers open a tunnel."""
    parser = messages.ResponseParser(has_body=has_body)
    for byte in head:
        assert not parser.is_complete
        parser.parse_data(bytes([byte]))
    assert (parser.is_complete, parser.length) == (True, 0)


@pytest.mark.parametrize("start", [b"", b"HTTP/1.1 2"])
def test_end_before_the_head_is_an_error(start):
    """The parser does not wait for more."""
    parser = messages.ResponseParser()
    if start:
        parser.parse_data(start)
    with pytest.raises(UnavailableError, match="lost the connection"):
        parser.parse_data(b"")


async def test_data_after_the_head_stays_in_the_reader():
    """A builder's frames may arrive together with its response."""
    reader = asyncio.StreamReader()
    reader.feed_data(b"HTTP/1.1 200 OK\r\n\r\nframes")
    assert (await client.read_response(reader)).status == 200
    assert await reader.read(100) == b"frames"


async def test_response_may_come_before_the_end_of_an_upload():
    """A node with a full disk stops reading."""

    class Node:
        async def relay(self, connected, _first):
            connected.send(b"HTTP/1.1 507 Full\r\nContent-Length: 4\r\n\r\nfull")

    async def body():
        for _ in range(1000):
            yield bytes(1 << 16)

    async with client.send_upload(Node(), "/", {}, body()) as response:
        assert (response.status, await response.read()) == (507, b"full")


async def test_socket_outlives_its_relay_although_the_handler_is_cancelled():
    """A reader that stays on a closed descriptor would deafen the next socket with that number."""
    started, ending, descriptors = asyncio.Event(), asyncio.Event(), []

    class Connection:
        async def relay(self, relayed, _first):
            started.set()
            try:
                await asyncio.Event().wait()
            finally:
                ending.set()
                with contextlib.suppress(asyncio.CancelledError):
                    await asyncio.sleep(0.1)  # Its own tasks take some turns of the loop to end.
                descriptors.append(relayed.fileno())

    async def handle():
        async with client.open_socket(Connection(), b""):
            await started.wait()

    handler = asyncio.create_task(handle())
    await ending.wait()
    handler.cancel()  # As aiohttp does when the client disconnects.
    await asyncio.wait([handler])
    assert handler.cancelled()
    assert [descriptor >= 0 for descriptor in descriptors] == [True]
