"""The command line's HTTP client reads what servers may send, and says what they may not."""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from http.client import HTTPException, HTTPResponse, RemoteDisconnected

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cli.connection.http import Connection, read_some


@contextmanager
def answered(*pieces: bytes) -> Iterator[HTTPResponse]:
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
        assert read_some(response, 10) == b""
        assert not response.will_close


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
        assert response.will_close == is_last


@pytest.mark.parametrize(
    "answer",
    [
        b"SSH-2.0-OpenSSH\r\n",
        b"HTTP/1.1 abc\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nabc",
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n",
        b"HTTP/1.1 200 OK\r\n" + b"a: b\r\n" * 200 + b"\r\n",
    ],
)
@pytest.mark.parametrize("is_streamed", [False, True])
def test_an_answer_that_is_none(answer: bytes, *, is_streamed: bool) -> None:
    """Damage is an error, never a shorter answer."""
    with pytest.raises(HTTPException), answered(answer) as response:
        list(iter(lambda: read_some(response, 2), b"") if is_streamed else response.read())


def test_no_answer_is_told_from_a_bad_one() -> None:
    """A connection that was closed for being idle may be made again."""
    with pytest.raises(RemoteDisconnected), answered():
        pass


@pytest.mark.parametrize("address", ["/a b", "/a\r\nHost: x", "/ü"])
def test_an_address_cannot_end_the_line(address: str) -> None:
    """A name that the user typed never becomes another header or request."""
    near, far = socket.socketpair()
    with near, far, pytest.raises(HTTPException, match="cannot send a request"):
        Connection(lambda: near, "docker").send("GET", address, None, {})


def test_a_bad_header_is_not_quoted() -> None:
    """It may have a token."""
    near, far = socket.socketpair()
    with near, far, pytest.raises(HTTPException) as raised:
        Connection(lambda: near, "docker", "sesame\nX").send("GET", "/x", None, {})
    assert "sesame" not in str(raised.value)


def test_a_hijacked_connection_has_two_directions_that_end_separately() -> None:
    """Output that arrives with the head is kept, and more follows the end of the input."""
    near, far = socket.socketpair()
    with far, closing(Connection(lambda: near, "docker")) as connection:
        connection.send("POST", "/attach", b"{}", {})
        assert far.recv(1 << 16).endswith(b"\r\n\r\n{}")
        far.sendall(b"HTTP/1.1 200 OK\r\n\r\nearly")
        response = connection.receive()
        assert read_some(response, 100) == b"early"
        connection.send_more(b"input")
        connection.shut(socket.SHUT_WR)
        assert (far.recv(100), far.recv(100)) == (b"input", b"")
        far.sendall(b"late")
        far.shutdown(socket.SHUT_WR)
        assert (read_some(response, 100), read_some(response, 100)) == (b"late", b"")


def test_input_goes_on_after_the_output_has_ended() -> None:
    """The end of a response does not close the socket."""
    near, far = socket.socketpair()
    with far, closing(Connection(lambda: near, "docker")) as connection:
        connection.send("POST", "/attach", None, {})
        far.recv(1 << 16)
        far.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
        far.shutdown(socket.SHUT_WR)
        assert read_some(connection.receive(), 100) == b""
        connection.send_more(b"input")
        assert far.recv(100) == b"input"
