"""The command line's HTTP client reads what servers may send, and says what they may not."""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cli.connection.http import ClosedError, Connection, HttpError, Response


@contextmanager
def answered(*pieces: bytes) -> Iterator[Response]:
    """Answer a request with these pieces, each of them sent alone, and close the connection."""
    near, far = socket.socketpair()

    def serve() -> None:
        # The client goes as soon as it has what it wants.
        with far, suppress(BrokenPipeError):
            far.recv(1 << 16)
            for piece in pieces:
                far.sendall(piece)

    thread = threading.Thread(target=serve)
    thread.start()
    connection = Connection(lambda: near, "docker")
    try:
        connection.send("GET", "/x", None, {})
        yield connection.receive()
    finally:
        connection.close()
        thread.join()


@given(st.binary(max_size=300), st.data())
def test_any_chunks_and_pieces_make_the_same_body(body: bytes, data: st.DataObject) -> None:
    """How a server cuts its answer into chunks, and the network those, changes nothing."""
    message = b"HTTP/1.1 200 OK\r\ntransfer-encoding: Chunked\r\n\r\n"
    rest = body
    while rest:
        size = data.draw(st.integers(1, len(rest)))
        message += b"%X;a=b\r\n%b\r\n" % (size, rest[:size])
        rest = rest[size:]
    message += b"0\r\nTrailer: x\r\n\r\n"
    cut = data.draw(st.integers(0, len(message)))
    with answered(message[:cut], message[cut:]) as response:
        assert response.read() == body
        assert response.read_some(10) == b""
        assert not response.is_last


@pytest.mark.parametrize(
    ("head", "body", "is_last"),
    [
        (b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\n", b"abc", False),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\nConnection: close\r\n\r\n", b"abc", True),
        (b"HTTP/1.0 200 OK\r\n\r\n", b"abc", True),
        (b"HTTP/1.1 204 No Content\r\n\r\n", b"", False),
        (b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200\r\nContent-Length: 1\r\n\r\n", b"a", False),
    ],
)
def test_where_a_body_ends(head: bytes, body: bytes, *, is_last: bool) -> None:
    """By its length, with the connection, or before it begins."""
    with answered(head, body) as response:
        assert response.read() == body
        assert response.is_last == is_last


@pytest.mark.parametrize(
    "answer",
    [
        b"SSH-2.0-OpenSSH\r\n",
        b"HTTP/1.1 abc\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nContent-Le",
        b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nabc",
        b"HTTP/1.1 200 OK\r\nContent-Length: four\r\n\r\nabc",
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n",
        b"HTTP/1.1 200 OK\r\n" + b"a: b\r\n" * 200 + b"\r\n",
    ],
)
def test_an_answer_that_is_none(answer: bytes) -> None:
    """Damage is an error, never a shorter answer."""
    with pytest.raises(HttpError), answered(answer) as response:
        response.read()


def test_no_answer_is_told_from_a_bad_one() -> None:
    """A connection that was closed for being idle may be made again."""
    with pytest.raises(ClosedError), answered():
        pass


@pytest.mark.parametrize("address", ["/a b", "/a\r\nHost: x", "/ü"])
def test_an_address_cannot_end_the_line(address: str) -> None:
    """A name that the user typed never becomes another header or request."""
    near, far = socket.socketpair()
    with near, far, pytest.raises(HttpError, match="cannot send a request"):
        Connection(lambda: near, "docker").send("GET", address, None, {})
