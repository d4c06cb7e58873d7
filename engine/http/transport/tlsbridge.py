"""Gives whoever takes a connection over a plain socket, although the client speaks TLS.

asyncio closes a connection with TLS as soon as the client has ended its own direction. But a client
that sends input to a command ends its direction, and then waits for the rest of the output. So the
bridge takes the connection from asyncio's TLS layer, and copies between the client and one end of a
pair of sockets, each direction for itself.

Clients end their direction by TLS's closing message. If TCP ends as well, the client has gone.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl
from collections.abc import AsyncIterator
from typing import override

from proto.system.machine import create_socket_pair

PIECE_BYTES = 1 << 16
LINGER_SECONDS_MAX = 30.0
"""How long a client may take to close the connection after the end of the output.

After this the bridge closes it. The kernel still delivers what the client has not read yet.
"""


class _Inner(asyncio.Protocol):
    """The bridge's end of the pair of sockets."""

    def __init__(self, bridge: _Bridge) -> None:
        self._bridge = bridge

    @override
    def data_received(self, data: bytes) -> None:
        self._bridge.send(data)

    @override
    def eof_received(self) -> bool:
        self._bridge.finish()
        return True

    @override
    def pause_writing(self) -> None:
        self._bridge.outer.pause_reading()

    @override
    def resume_writing(self) -> None:
        if not self._bridge.outer.is_closing():
            self._bridge.outer.resume_reading()

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        self._bridge.finish()


class _Bridge(asyncio.Protocol):
    """The client's end: decrypts and encrypts.

    Attributes:
        outer: the TCP connection.
    """

    def __init__(self, transport: asyncio.Transport) -> None:
        """Get the parts of asyncio's TLS layer, which has no public way to be left."""
        self.layer = transport._ssl_protocol  # type: ignore[attr-defined]  # noqa: SLF001 -- see above
        self.outer: asyncio.Transport = self.layer._transport  # noqa: SLF001
        self._tls: ssl.SSLObject = self.layer._sslobj  # noqa: SLF001
        self._incoming: ssl.MemoryBIO = self.layer._incoming  # noqa: SLF001
        self._outgoing: ssl.MemoryBIO = self.layer._outgoing  # noqa: SLF001
        self._inner: asyncio.Transport | None = None
        self._linger: asyncio.TimerHandle | None = None
        self._has_input_ended = False

    def begin(self, inner: asyncio.Transport) -> None:
        """Copy from now on, beginning with what the TLS layer has received already."""
        self._inner = inner
        self.outer.set_protocol(self)
        if not self.outer.is_reading():
            self.outer.resume_reading()
        self._decrypt()

    @override
    def data_received(self, data: bytes) -> None:
        self._incoming.write(data)
        self._decrypt()

    def _decrypt(self) -> None:
        """Pass the client's data on; what comes after the end of the conversation is discarded."""
        assert self._inner is not None
        try:
            while data := self._tls.read(PIECE_BYTES):
                if not self._inner.is_closing():
                    self._inner.write(data)
            if not self._has_input_ended and not self._inner.is_closing():
                self._inner.write_eof()
            self._has_input_ended = True
        except ssl.SSLWantReadError:
            self._flush()  # TLS may have an answer of its own, as to a change of keys.
        except ssl.SSLError:
            self.outer.abort()

    def send(self, data: bytes) -> None:
        """Send data to the client."""
        rest = memoryview(data)
        while rest:
            rest = rest[self._tls.write(rest) :]
        self._flush()

    def _flush(self) -> None:
        data = self._outgoing.read()
        if data and not self.outer.is_closing():
            self.outer.write(data)

    def finish(self) -> None:
        """Tell the client that the output has ended, and wait for it to close the connection.

        If this end closed the connection while the client is still sending, the client could lose
        the last output.
        """
        if self._linger is not None or self.outer.is_closing():
            return
        with contextlib.suppress(ssl.SSLError):  # It has no closing message of the client yet.
            self._tls.unwrap()
        self._flush()
        self.outer.write_eof()
        loop = asyncio.get_running_loop()
        self._linger = loop.call_later(LINGER_SECONDS_MAX, self.outer.close)

    @override
    def pause_writing(self) -> None:
        if self._inner is not None and not self._inner.is_closing():
            self._inner.pause_reading()

    @override
    def resume_writing(self) -> None:
        if self._inner is not None and not self._inner.is_closing():
            self._inner.resume_reading()

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        if self._linger is not None:
            self._linger.cancel()
        if self._inner is not None:
            self._inner.close()


@contextlib.asynccontextmanager
async def bridged(transport: asyncio.Transport) -> AsyncIterator[socket.socket]:
    """Yield a socket that is connected with a client through TLS; whoever gets it closes it.

    If the block is cancelled, the client's connection is cut off at once.
    """
    bridge = _Bridge(transport)
    own, other = create_socket_pair()
    own.setblocking(False)
    loop = asyncio.get_running_loop()
    try:
        inner, _ = await loop.create_unix_connection(lambda: _Inner(bridge), sock=other)
    except BaseException:  # The client has gone already.
        own.close()
        other.close()
        raise
    bridge.begin(inner)
    try:
        yield own
    except BaseException:
        bridge.outer.abort()
        raise
    finally:
        # For aiohttp the connection has ended. What is left of it belongs to the bridge.
        bridge.layer.connection_lost(None)
