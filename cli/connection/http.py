"""HTTP/1.1 as a client, as much of it as the Engine API needs.

Python's `http.client` does the same, but it reads headers with the library for e-mails, and loads
TLS. That takes 15 ms of the 60 that a whole `swarm service ls` may take.

Source: RFC 9112.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterable, Mapping
from io import BufferedReader
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from cli.connection.tlsstream import TlsStream

LINE_BYTES_MAX = 1 << 16
HEADERS_MAX = 100
# Statuses without a body.
_NO_CONTENT = 204
_NOT_MODIFIED = 304


class HttpError(Exception):
    """What the other side sent is not HTTP, or ended too early."""


class ClosedError(HttpError):
    """The other side closed the connection instead of answering."""


class Response:
    """An answer, whose body is read piece by piece.

    Attributes:
        status: the status, such as 200.
    """

    def __init__(self, file: BufferedReader) -> None:
        """Read the head of an answer from a connection.

        Raises:
            ClosedError: the connection was closed, and no answer came.
            HttpError: the answer is not HTTP.
            OSError: the connection broke.
        """
        self._file = file
        self.status = self._read_status()
        self._headers = self._read_headers()
        self._is_chunked = self.header("transfer-encoding").lower() == "chunked"
        # How much of the body, or of its present chunk, is still to come; None: until the end.
        self._left: int | None = 0
        self._has_begun = False
        self._has_ended = self.status in {_NO_CONTENT, _NOT_MODIFIED}
        if not self._is_chunked and not self._has_ended:
            length = self.header("content-length")
            self._left = _number(length, 10) if length else None
            self._has_ended = self._left == 0

    def header(self, name: str) -> str:
        """Return a header's value, "" without one. The name is in small letters."""
        return self._headers.get(name, "")

    @property
    def is_last(self) -> bool:
        """Whether the connection takes no further request after this answer."""
        has_no_end = not self._is_chunked and self._left is None
        return has_no_end or self.header("connection").lower() == "close"

    def read(self, bytes_max: int | None = None) -> bytes:
        """Read the rest of the body, or its first `bytes_max` bytes."""
        parts: list[bytes] = []
        size = 0
        while bytes_max is None or size < bytes_max:
            part = self.read_some(LINE_BYTES_MAX if bytes_max is None else bytes_max - size)
            if not part:
                break
            parts.append(part)
            size += len(part)
        return b"".join(parts)

    def read_some(self, bytes_max: int) -> bytes:
        """Wait for a part of the body and return it; nothing at its end.

        Raises:
            HttpError: the body ended too early.
            OSError: the connection broke.
        """
        if self._is_chunked and not self._left and not self._has_ended:
            self._begin_chunk()
        if self._has_ended:
            return b""
        part = self._file.read1(bytes_max if self._left is None else min(bytes_max, self._left))
        if self._left is None:
            self._has_ended = not part
            return part
        if not part:
            raise HttpError("the response was truncated")
        self._left -= len(part)
        self._has_ended = not self._left and not self._is_chunked
        return part

    def _begin_chunk(self) -> None:
        """Read the size of the next chunk; after the last one, what follows the body."""
        if self._has_begun:
            self._line()  # the end of the former one
        self._has_begun = True
        self._left = _number(self._line().partition(b";")[0].decode("latin-1"), 16)
        if not self._left:
            while self._line():
                pass
            self._has_ended = True

    def _read_status(self) -> int:
        """Read the first line of the answer; pass over answers that say to go on."""
        while True:
            line = self._file.readline(LINE_BYTES_MAX)
            if not line:
                raise ClosedError("the connection was closed without a response")
            version, _, rest = line.partition(b" ")
            if not version.startswith(b"HTTP/1."):
                raise HttpError("the response is not HTTP")
            status = _number(rest[:3].decode("latin-1"), 10)
            if status >= 200:  # noqa: PLR2004 -- below: informational, another answer follows
                return status
            self._read_headers()

    def _read_headers(self) -> dict[str, str]:
        headers: dict[str, str] = {}
        for _ in range(HEADERS_MAX):
            line = self._line()
            if not line:
                return headers
            name, _, value = line.decode("latin-1").partition(":")
            headers[name.lower()] = value.strip()
        raise HttpError(f"the response has more than {HEADERS_MAX} headers")

    def _line(self) -> bytes:
        line = self._file.readline(LINE_BYTES_MAX)
        if not line.endswith(b"\n"):
            raise HttpError("the response was truncated")
        return line.rstrip(b"\r\n")


class Connection:
    """A connection that is made with the first request, and again when it was closed."""

    def __init__(
        self, connect: Callable[[], socket.socket | TlsStream], host: str, token: str = ""
    ) -> None:
        """Use `connect` to reach the other side, which is told the name `host` and a token."""
        self._connect = connect
        self._headers = {"Host": host, "Accept-Encoding": "identity"}
        if token:
            self._headers["Authorization"] = f"Bearer {token}"
        self._socket: socket.socket | TlsStream | None = None
        self._file: BufferedReader | None = None

    def open(self) -> None:
        """Connect, unless that was done; raises `OSError`."""
        if self._socket is None:
            self._socket = self._connect()
            self._file = self._socket.makefile("rb")

    def read_raw(self, bytes_max: int) -> bytes:
        """Wait for data and return it unparsed; nothing at the end. Raises `OSError`."""
        assert self._file is not None, "it is open"
        return self._file.read1(bytes_max)

    def send(
        self,
        method: str,
        address: str,
        body: bytes | Iterable[bytes] | None,
        headers: Mapping[str, str],
    ) -> None:
        """Send a request; a body in parts is sent as they come.

        Raises:
            HttpError: the address or a header cannot be sent.
            OSError: the connection cannot be made, or broke.
        """
        sent = {**self._headers, **headers}
        if isinstance(body, bytes):
            sent["Content-Length"] = str(len(body))
        elif body is not None:
            sent["Transfer-Encoding"] = "chunked"
        elif method not in {"GET", "HEAD"}:
            sent["Content-Length"] = "0"
        lines = [f"{method} {address} HTTP/1.1", *(f"{name}: {sent[name]}" for name in sent)]
        if " " in address or not all(line.isascii() and line.isprintable() for line in lines):
            raise HttpError(f"cannot send a request for {address!r}")
        self.open()
        assert self._socket is not None
        head = "\r\n".join([*lines, "", ""]).encode()
        if body is None or isinstance(body, bytes):
            self._socket.sendall(head + (body or b""))
            return
        self._socket.sendall(head)
        for part in body:
            if part:
                self._socket.sendall(b"%x\r\n%b\r\n" % (len(part), part))
        self._socket.sendall(b"0\r\n\r\n")

    def receive(self) -> Response:
        """Wait for the answer to the last request; errors as for `Response`."""
        assert self._file is not None, "no request was sent"
        return Response(self._file)

    def send_more(self, data: bytes) -> None:
        """Send data after a request whose answer is a stream.

        Raises:
            OSError: the connection is closed.
        """
        self._open_socket().sendall(data)

    def shut(self, directions: int) -> None:
        """Close one or both directions (`socket.SHUT_WR`, `SHUT_RDWR`), also under other threads.

        Raises:
            OSError: the connection is closed already.
        """
        self._open_socket().shutdown(directions)

    def _open_socket(self) -> socket.socket | TlsStream:
        opened = self._socket
        if opened is None:
            raise BrokenPipeError("the connection is closed")
        return opened

    def close(self) -> None:
        """Close the connection; what was not read of an answer is lost."""
        if self._file is not None:
            self._file.close()
            self._file = None
        if self._socket is not None:
            self._socket.close()
            self._socket = None


def _number(text: str, base: int) -> int:
    try:
        value = int(text, base)
    except ValueError:
        value = -1
    if value < 0:
        raise HttpError(f"invalid number in the response: {text[:20]!r}")
    return value
