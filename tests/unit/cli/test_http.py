"""The command line's HTTP client reads what servers may send, and says what they may not."""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cli.connection.http import Connection, HttpError, Request, Response


@contextmanager
def answered(*pieces: bytes) -> Iterator[Response]:
    """Answer a request with these pieces, each of them sent alone, and close the connection."""
    near, far = socket.socketpair()

    def serve() -> None:
        # The client goes as soon as it has what it wants.
        with far, suppress(ConnectionError):
            far.recv(1 << 16)
            for piece in pieces:
                far.sendall(piece)

    thread = threading.Thread(target=serve)
    thread.start()
    connection = Connection(lambda: near, "docker")
    try:
        connection.send(Request("GET", "/x", None, {}))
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
        assert response.read_some() == b""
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
        b"HTTP/1.1 200 OK\r\nContent-Le",
        pytest.param(b"HTTP/1.1 200 OK\r\n" + b"a: b\r\n" * 400_000 + b"\r\n", id="endless"),
    ],
)
@pytest.mark.parametrize("is_streamed", [False, True])
def test_an_answer_that_is_none(answer: bytes, *, is_streamed: bool) -> None:
    """Damage is an error, never a shorter answer."""
    with pytest.raises(HttpError), answered(answer) as response:
        list(iter(response.read_some, b"") if is_streamed else response.read())


def test_no_answer_is_told_from_a_bad_one() -> None:
    """A connection that was closed for being idle may be made again."""
    with pytest.raises(ConnectionResetError), answered():
        pass


@pytest.mark.parametrize("address", ["/a b", "/a\r\nHost: x", "/ü"])
def test_an_address_cannot_end_the_line(address: str) -> None:
    """A name that the user typed never becomes another header or request."""
    near, far = socket.socketpair()
    with near, far, pytest.raises(HttpError, match="cannot send a request"):
        Connection(lambda: near, "docker").send(Request("GET", address, None, {}))


def test_a_bad_header_is_not_quoted() -> None:
    """It may have a token."""
    near, far = socket.socketpair()
    with near, far, pytest.raises(HttpError) as raised:
        Connection(lambda: near, "docker", "sesame\nX").send(Request("GET", "/x", None, {}))
    assert "sesame" not in str(raised.value)


def test_a_hijacked_connection_has_two_directions_that_end_separately() -> None:
    """Output that arrives with the head is kept, and more follows the end of the input."""
    near, far = socket.socketpair()
    with far, closing(Connection(lambda: near, "docker")) as connection:
        connection.send(Request("POST", "/attach", b"{}", {}))
        assert far.recv(1 << 16).endswith(b"\r\n\r\n{}")
        far.sendall(b"HTTP/1.1 200 OK\r\n\r\nearly")
        response = connection.receive()
        assert response.read_some() == b"early"
        connection.send_more(b"input")
        connection.shut(socket.SHUT_WR)
        assert (far.recv(100), far.recv(100)) == (b"input", b"")
        far.sendall(b"late")
        far.shutdown(socket.SHUT_WR)
        assert (response.read_some(), response.read_some()) == (b"late", b"")


def test_input_goes_on_after_the_output_has_ended() -> None:
    """The end of a response does not close the socket."""
    near, far = socket.socketpair()
    with far, closing(Connection(lambda: near, "docker")) as connection:
        connection.send(Request("POST", "/attach", None, {}))
        far.recv(1 << 16)
        far.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
        far.shutdown(socket.SHUT_WR)
        assert connection.receive().read_some() == b""
        connection.send_more(b"input")
        assert far.recv(100) == b"input"


def test_responses_that_arrive_together_stay_apart() -> None:
    """The requests go in one write, and each response has its own head and body."""
    near, far = socket.socketpair()
    with far, closing(Connection(lambda: near, "docker")) as connection:
        connection.send(Request("GET", "/a", None, {}), Request("GET", "/b", None, {}))
        assert far.recv(1 << 16).count(b" HTTP/1.1\r\n") == 2
        far.sendall(
            b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\nX: 1\r\n\r\na"
            b"HTTP/1.1 404 No\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nb\r\n0\r\n\r\n"
        )
        found = [connection.receive(), connection.receive()]
        seen = [(each.status, each.headers.get("x"), each.read()) for each in found]
    assert seen == [(200, "1", b"a"), (404, None, b"b")]


def test_the_response_to_head_has_no_body() -> None:
    """Its length is that of a GET, and the connection goes on."""
    near, far = socket.socketpair()
    with far, closing(Connection(lambda: near, "docker")) as connection:
        connection.send(Request("HEAD", "/a", None, {}))
        far.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n")
        assert connection.receive_head().read() == b""
        connection.send(Request("GET", "/a", None, {}))
        far.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nOK")
        assert connection.receive().read() == b"OK"


def test_an_empty_part_does_not_end_an_upload() -> None:
    """A chunk without data would be the last one."""
    near, far = socket.socketpair()
    with far, closing(Connection(lambda: near, "docker")) as connection:
        connection.send(Request("PUT", "/a", iter([b"a", b"", b"b" * 16]), {}))
        body = far.recv(1 << 16).partition(b"\r\n\r\n")[2]
    assert body == b"1\r\na\r\n10\r\n" + b"b" * 16 + b"\r\n0\r\n\r\n"
