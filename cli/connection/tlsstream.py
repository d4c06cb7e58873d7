"""TLS for the client, with two directions that end separately.

A command in a container may wait for the end of its input before it writes anything. Python's
`SSLSocket` cannot end one direction alone, and must not be used by two threads at once, one of
which reads while the other writes. Here the library only encrypts and decrypts, under a lock that
is never held while a thread waits for the other side.
"""

from __future__ import annotations

import contextlib
import io
import socket
import ssl
import threading
from typing import override

PIECE_BYTES = 1 << 16


class TlsStream(io.RawIOBase):
    """A TLS connection that one thread may read while another writes."""

    def __init__(self, plain: socket.socket, context: ssl.SSLContext, host: str) -> None:
        """Shake hands on a connected socket, which belongs to this object from now on.

        Raises:
            OSError: the handshake failed, or the other side's certificate is not for `host`.
        """
        super().__init__()
        self._plain = plain
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname=host)
        self._using = threading.Lock()
        self._sending = threading.Lock()
        # What was decrypted, and not read yet.
        self._ready = bytearray()
        while True:
            try:
                self._tls.do_handshake()
                break
            except ssl.SSLWantReadError:
                self._plain.sendall(self._outgoing.read())
                self._take(self._plain.recv(PIECE_BYTES))
            except ssl.SSLError:
                with contextlib.suppress(OSError):  # The other side may have gone.
                    self._plain.sendall(self._outgoing.read())
                raise
        self._plain.sendall(self._outgoing.read())

    def _take(self, data: bytes) -> None:
        """Give the library what has arrived; nothing means the end."""
        if data:
            self._incoming.write(data)
        else:
            self._incoming.write_eof()

    def _decrypt(self) -> bool:
        """Decrypt what has arrived; return whether more may come."""
        try:
            while data := self._tls.read(PIECE_BYTES):
                self._ready += data
        except ssl.SSLWantReadError:
            return True
        except ssl.SSLZeroReturnError, ssl.SSLEOFError:
            pass
        return False

    @override
    def readable(self) -> bool:
        return True

    @override
    def readinto(self, buffer: object) -> int:
        """Wait for data; return 0 at the end. Only one thread may call this."""
        view = memoryview(buffer)  # type: ignore[arg-type]  # of whoever reads
        while True:
            with self._using:
                has_more = bool(self._ready) or self._decrypt()
                if self._ready or not has_more:
                    size = min(len(view), len(self._ready))
                    view[:size] = self._ready[:size]
                    del self._ready[:size]
                    return size
            data = self._plain.recv(PIECE_BYTES)
            with self._using:
                self._take(data)

    def makefile(self, _mode: str) -> io.BufferedReader:
        """Return a reader, as a socket does."""
        return io.BufferedReader(self)

    def sendall(self, data: bytes) -> None:
        """Send data; waits until the other side takes it."""
        rest = memoryview(data)
        while rest:
            with self._sending:
                with self._using:
                    rest = rest[self._tls.write(rest[:PIECE_BYTES]) :]
                    encrypted = self._outgoing.read()
                self._plain.sendall(encrypted)

    def shutdown(self, directions: int) -> None:
        """Close one's own direction (`socket.SHUT_WR`) or both."""
        if directions != socket.SHUT_WR:
            self._plain.shutdown(directions)
            return
        with self._sending:
            with self._using:
                # The library would discard data that it finds when it waits for the answer.
                self._decrypt()
                with contextlib.suppress(ssl.SSLError):  # The other side goes on.
                    self._tls.unwrap()
                encrypted = self._outgoing.read()
            self._plain.sendall(encrypted)

    @override
    def close(self) -> None:
        if not self.closed:
            self._plain.close()
        super().close()
