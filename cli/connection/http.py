"""A connection with a daemon, on which `http.client` speaks HTTP.

`http.client` closes its socket as soon as a response has no length, but `exec` and `attach` go on
sending then. So it only borrows the socket, for one request at a time.
"""

from __future__ import annotations

import io
import socket
from collections.abc import Callable, Iterable, Mapping
from http.client import HTTPConnection, HTTPException, HTTPResponse, IncompleteRead
from typing import TYPE_CHECKING, Any, override

if TYPE_CHECKING:
    from cli.connection.tlsstream import TlsStream


class _BorrowedSocket(io.RawIOBase):
    """What `http.client` needs of a socket. Closing it leaves the real one open."""

    def __init__(self, file: io.BufferedReader, sendall: Callable[[bytes], None]) -> None:
        self._file = file
        self.sendall = sendall

    def makefile(self, _mode: str) -> io.BufferedReader:
        return io.BufferedReader(_BorrowedSocket(self._file, self.sendall))

    @override
    def readable(self) -> bool:
        return True

    @override
    def readinto(self, buffer: Any) -> int:
        data = self._file.read1(len(buffer))
        buffer[: len(data)] = data
        return len(data)


def read_some(response: HTTPResponse, bytes_max: int) -> bytes:
    """Wait for a part of a body and return it; nothing at its end.

    Raises:
        HTTPException: the body ended too early.
        OSError: the connection broke.
    """
    part = response.read1(bytes_max)
    if not part and response.length:
        raise IncompleteRead(b"", response.length)
    return part


class Connection:
    """A connection that is made with the first request, and again when it was closed."""

    def __init__(
        self, connect: Callable[[], socket.socket | TlsStream], host: str, token: str = ""
    ) -> None:
        """Use `connect` to reach the other side, which is told the name `host` and a token."""
        self._connect = connect
        self._headers = {"Host": host} | ({"Authorization": f"Bearer {token}"} if token else {})
        self._socket: socket.socket | TlsStream | None = None
        self._file: io.BufferedReader | None = None
        self._request: HTTPConnection | None = None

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
            HTTPException: the address or a header cannot be sent.
            OSError: the connection cannot be made, or broke.
        """
        sent = {**self._headers, **headers}
        is_chunked = body is not None and not isinstance(body, bytes)
        if is_chunked:
            sent["Transfer-Encoding"] = "chunked"
        elif isinstance(body, bytes) or method not in {"GET", "HEAD"}:
            sent["Content-Length"] = str(len(body) if isinstance(body, bytes) else 0)
        request = self._request = HTTPConnection("docker")
        try:
            request.putrequest(method, address, skip_host=True)
            for name, value in sent.items():
                request.putheader(name, value)
        except ValueError, HTTPException:
            # Its own message would quote the header, which may have credentials.
            raise HTTPException(f"cannot send a request for {address!r}") from None
        self.open()
        assert self._file is not None
        # Head and body go in one write, since a server may answer the head and close.
        parts: list[bytes] = []
        request.sock = _BorrowedSocket(self._file, self.send_more if is_chunked else parts.append)
        request.endheaders(body, encode_chunked=is_chunked)
        if parts:
            self.send_more(b"".join(parts))

    def receive(self) -> HTTPResponse:
        """Wait for the head of the response to the last request.

        Raises:
            HTTPException: the response is not HTTP; `RemoteDisconnected` if none came.
            OSError: the connection broke.
        """
        assert self._request is not None, "a request was sent"
        return self._request.getresponse()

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
