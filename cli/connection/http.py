"""A connection with a daemon: HTTP/1.1 requests, whose responses llhttp parses.

Several requests may be sent before the first response is read. The socket stays open after a
response has ended, since `exec` and `attach` go on sending then. `http.client` can do neither, and
takes longer to import than most commands need for their requests.
"""

from __future__ import annotations

import io
import socket
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, NamedTuple

from httptools import HttpParserError, HttpParserUpgrade, HttpResponseParser

if TYPE_CHECKING:
    from cli.connection.tlsstream import TlsStream

CHUNK_BYTES = 1 << 16
_HEAD_BYTES_MAX = 1 << 20
_FINAL_STATUS_MIN = 200


class HttpError(Exception):
    """A request cannot be written as HTTP, or a response is not HTTP or has ended too early."""


class Response:
    """The head of a response, and the part of its body that has arrived.

    Attributes:
        headers: by their names in lower case.
        will_close: whether the connection takes no further request.
    """

    def __init__(self, fetch_more: Callable[[], None]) -> None:
        """Begin empty; `fetch_more` waits for data and has it parsed."""
        self.status = 0
        self.headers: dict[str, str] = {}
        self.will_close = False
        self.is_complete = False
        self.parts: list[bytes] = []
        self._fetch_more = fetch_more

    def read_some(self) -> bytes:
        """Wait for a part of the body; nothing at its end. Raises `HttpError` or `OSError`."""
        while not self.parts and not self.is_complete:
            self._fetch_more()
        data = b"".join(self.parts)
        self.parts.clear()
        return data

    def read(self, bytes_max: int | None = None) -> bytes:
        """Wait for the whole body, or its first bytes. Errors are as for `read_some`."""
        body = bytearray()
        while (bytes_max is None or len(body) < bytes_max) and (data := self.read_some()):
            body += data
        return bytes(body[:bytes_max])


class _ResponseReader:
    """Turns a connection's data into responses; the parser calls the methods named `on_`."""

    def __init__(self, read: Callable[[], bytes]) -> None:
        self._read = read
        self._parser = HttpResponseParser(self)
        self._heads: deque[Response] = deque()
        self._current: Response | None = None
        self._head_bytes = 0
        # What has arrived before the damage can still be read.
        self._damage = ""

    def receive(self) -> Response:
        while not self._heads:
            self._fetch_more()
        return self._heads.popleft()

    def _fetch_more(self) -> None:
        if self._damage:
            raise HttpError(self._damage)
        if not (data := self._read()):
            self._end()
            return
        try:
            self._parser.feed_data(data)
        except (HttpParserError, HttpParserUpgrade) as error:
            self._damage = f"the response is not valid HTTP: {error}"
        if self._current is not None and not self._current.status:
            self._head_bytes += len(data)
            if self._head_bytes > _HEAD_BYTES_MAX:
                self._damage = "the head of the response is too long"

    def _end(self) -> None:
        response = self._current
        if response is None:
            raise ConnectionResetError("the connection was closed without a response")
        if not response.status or response.headers.keys() & {"content-length", "transfer-encoding"}:
            raise HttpError("the response has ended too early")
        self.on_message_complete()

    def on_message_begin(self) -> None:
        self._current, self._head_bytes = Response(self._fetch_more), 0

    def on_header(self, name: bytes, value: bytes) -> None:
        assert self._current is not None
        self._current.headers[name.decode("latin-1").lower()] = value.decode("latin-1")

    def on_headers_complete(self) -> None:
        assert self._current is not None
        self._current.status = self._parser.get_status_code()
        self._current.will_close = not self._parser.should_keep_alive()
        if self._current.status >= _FINAL_STATUS_MIN:
            self._heads.append(self._current)

    def on_body(self, body: bytes) -> None:
        assert self._current is not None
        if body:
            self._current.parts.append(body)

    def on_message_complete(self) -> None:
        assert self._current is not None
        self._current.is_complete, self._current = True, None


class Request(NamedTuple):
    """What to send; a body in parts is sent as they come."""

    method: str
    address: str
    body: bytes | Iterable[bytes] | None
    headers: Mapping[str, str]

    def encode(self, common_headers: Mapping[str, str]) -> bytes:
        """Return the head, and the body unless it comes in parts.

        Raises:
            HttpError: the address or a header cannot be sent.
        """
        headers = {**common_headers, **self.headers}
        whole = self.body if isinstance(self.body, bytes) else b""
        if not isinstance(self.body, bytes | None):
            headers["Transfer-Encoding"] = "chunked"
        elif whole or self.method not in {"GET", "HEAD"}:
            headers["Content-Length"] = str(len(whole))
        lines = [f"{self.method} {self.address} HTTP/1.1"]
        lines += (f"{name}: {value}" for name, value in headers.items())
        if " " in self.address or not all(line.isascii() and line.isprintable() for line in lines):
            # The message must not quote a header, which may have credentials.
            raise HttpError(f"cannot send a request for {self.address!r}")
        return "\r\n".join([*lines, "", ""]).encode() + whole


class Connection:
    """A connection that is made with the first request, and again when it was closed."""

    def __init__(
        self, connect: Callable[[], socket.socket | TlsStream], host: str, token: str = ""
    ) -> None:
        """Use `connect` to reach the other side, which is told the name `host` and a token."""
        self._connect = connect
        self._headers = {"Host": host, "Accept-Encoding": "identity"}
        self._headers |= {"Authorization": f"Bearer {token}"} if token else {}
        self._socket: socket.socket | TlsStream | None = None
        self._file: io.BufferedReader | None = None
        self._responses = _ResponseReader(self.read_raw)

    def open(self) -> None:
        """Connect, unless that was done; raises `OSError`."""
        if self._socket is None:
            self._socket = self._connect()
            self._file = self._socket.makefile("rb")
            self._responses = _ResponseReader(self.read_raw)

    def read_raw(self) -> bytes:
        """Wait for data and return it unparsed; nothing at the end. Raises `OSError`."""
        file = self._file
        if file is None:
            raise BrokenPipeError("the connection is closed")
        return file.read1(CHUNK_BYTES)

    def send(self, *requests: Request) -> None:
        """Send requests, of which only the last may have a body in parts.

        Raises:
            HttpError: an address or a header cannot be sent.
            OSError: the connection cannot be made, or broke.
        """
        data = b"".join(request.encode(self._headers) for request in requests)
        self.open()
        # It is one write, since a server may answer the first head and close.
        self.send_more(data)
        if not isinstance(parts := requests[-1].body, bytes | None):
            for part in filter(None, parts):
                self.send_more(b"%X\r\n%b\r\n" % (len(part), part))
            self.send_more(b"0\r\n\r\n")

    def receive(self) -> Response:
        """Wait for the head of the next response.

        Raises:
            HttpError: the response is not HTTP.
            OSError: the connection broke; `ConnectionResetError` also if no response came.
        """
        return self._responses.receive()

    def receive_head(self) -> Response:
        """Wait for the response to a HEAD request, after which no other was sent."""
        response = self.receive()
        # The parser waits for the body that the head describes.
        response.is_complete, self._responses = True, _ResponseReader(self.read_raw)
        return response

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
