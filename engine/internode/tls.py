"""Serves the application on the API port over TLS, to managers, clients and nodes that join.

Anybody can connect to this port, so the cost of a connection is limited. Until its first byte
arrives, it only takes a socket and a timer. If that byte does not begin a TLS handshake, the
connection is closed. The handshake and the head of a request have time limits. If there are too
many connections, the one that has been silent for the longest time is closed, so that nobody can
keep managers out by opening many. When the certificates change, the port stays open, and the next
handshake uses the new ones.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import resource
import socket
import ssl
from collections import Counter
from collections.abc import Callable
from typing import NamedTuple, override

import structlog
from aiohttp import web
from aiohttp.typedefs import Middleware
from aiohttp.web_protocol import RequestHandler

from engine.gate.entrances import ENTRANCE
from engine.http.requests import BACKEND, CALLER, CLIENT, CLOCK, PEERS
from engine.http.transport.handedon import HandedOn
from engine.http.transport.idle import IdleGuard
from engine.http.transport.listening import listen_on
from engine.http.transport.serverlog import SERVER_LOGGER
from engine.http.transport.servernames import ServerNames
from engine.nodes.forwarding.access import CALLERS, Callers, only_certified
from manager.authority.root import create_root
from pki.identity import Credentials
from proto.errors import reason_of
from proto.parsing.address import join_port

# A connection with TLS takes 300 KiB, most of which is asyncio's buffer, so this many take 150 MiB.
CONNECTIONS_MAX = 512
# File descriptors that are reserved for the rest of the daemon.
DESCRIPTORS_RESERVED = 512
# Handshakes take processor time. After this many, other work of the event loop gets its turn.
ACCEPTS_PER_TURN = 32
FIRST_BYTE_SECONDS_MAX = 10.0
HANDSHAKE_SECONDS_MAX = 10.0
HEAD_SECONDS_MAX = 10.0
IDLE_SECONDS_MAX = 90.0
SHUTDOWN_SECONDS_MAX = 5.0
TLS_SHUTDOWN_SECONDS_MAX = 2.0
NO_ROOM_SECONDS = 0.1
TLS_HANDSHAKE_BYTE = b"\x16"
_NO_ROOM = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM})
_GONE = frozenset({errno.ECONNABORTED, errno.EPROTO, errno.EPERM, errno.ENETDOWN})

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


class PortOptions(NamedTuple):
    """How a listener differs from the API port, whose sources the kernel limits.

    Attributes:
        admit: authenticates callers.
        names: chooses the server's certificate; None for the node's own.
        option: the option that the address comes from, for messages.
        source_of: returns what counts as one source, given an IP address.
        source_connections_max: the largest number of connections of one source; None for no limit.
    """

    admit: Middleware = only_certified
    names: ServerNames | None = None
    option: str = "--listen-addr"
    source_of: Callable[[str], str] = str
    source_connections_max: int | None = None


_API_PORT = PortOptions()


class _TlsConnection(HandedOn):
    """A connection with TLS: passes everything on to aiohttp, and reports its end."""

    def __init__(
        self,
        handler: RequestHandler,
        accepted: socket.socket,
        ended: Callable[[_TlsConnection], None],
    ) -> None:
        super().__init__(handler)
        self.accepted = accepted
        self._ended = ended
        self._transport: asyncio.Transport | None = None

    @property
    def is_made(self) -> bool:
        """Whether the handshake was completed; only then is the connection's end reported."""
        return self._transport is not None

    def abort(self) -> None:
        """Close the connection at once, without TLS's closing message."""
        # asyncio cannot abort a TLS transport that was closed twice.
        if self._transport is not None and not self._transport.is_closing():
            self._transport.abort()
            return
        with contextlib.suppress(OSError):  # The connection may be closed already.
            self.accepted.shutdown(socket.SHUT_RDWR)

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport
        self.handler.connection_made(transport)

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        self.handler.connection_lost(exc)
        self._ended(self)


class _Room:
    """All connections of the listener, and the limit of their number."""

    def __init__(
        self,
        make_handler: Callable[[], RequestHandler],
        guard: IdleGuard,
        *,
        connections_max: int,
        seconds_max: float,
        options: PortOptions = _API_PORT,
    ) -> None:
        self._options = options
        self._sources: dict[socket.socket, str] = {}
        self._counts: Counter[str] = Counter()
        self._make_handler = make_handler
        self._guard = guard
        self._connections_max = connections_max
        self._seconds_max = seconds_max
        self._silent: dict[socket.socket, asyncio.TimerHandle] = {}
        self._open: dict[RequestHandler, _TlsConnection] = {}
        self._beginning: set[asyncio.Task[None]] = set()
        self._loop = asyncio.get_running_loop()

    @property
    def count(self) -> int:
        return len(self._silent) + len(self._open)

    def take(self, accepted: socket.socket, names: ServerNames, address: str = "") -> None:
        """Wait for a connection's first byte, and then begin TLS with the names of that time."""
        limit = self._options.source_connections_max
        source = self._options.source_of(address.removeprefix("::ffff:"))
        is_over = limit is not None and self._counts[source] >= limit
        if is_over or (self.count >= self._connections_max and not self._make_room()):
            accepted.close()
            return
        self._sources[accepted] = source
        self._counts[source] += 1
        accepted.setblocking(False)
        self._silent[accepted] = self._loop.call_later(
            min(FIRST_BYTE_SECONDS_MAX, self._seconds_max), self._refuse, accepted
        )
        self._loop.add_reader(accepted, self._on_first_byte, accepted, names)

    def _make_room(self) -> bool:
        """Close the connection that has been silent for the longest time.

        Connections before their first byte and connections between requests are two groups; the
        connection comes from the larger one. So a few new connections do not replace each other
        while many old ones are idle.
        """
        if len(self._silent) > self._guard.waiting_count:
            self._refuse(next(iter(self._silent)))
            return True
        handler = self._guard.longest_waiting()
        if handler is None:
            return False
        self._guard.forget(handler)
        self._open.pop(handler).abort()
        return True

    def _uncount(self, accepted: socket.socket) -> None:
        source = self._sources.pop(accepted, None)
        if source is not None:
            self._counts[source] -= 1
            if not self._counts[source]:
                del self._counts[source]

    def _refuse(self, accepted: socket.socket) -> None:
        self._uncount(accepted)
        self._stop_waiting(accepted)
        accepted.close()

    def _stop_waiting(self, accepted: socket.socket) -> None:
        self._silent.pop(accepted).cancel()
        self._loop.remove_reader(accepted)

    def _on_first_byte(self, accepted: socket.socket, names: ServerNames) -> None:
        try:
            first = accepted.recv(1, socket.MSG_PEEK)
        except BlockingIOError:
            return
        except OSError:
            first = b""
        if first != TLS_HANDSHAKE_BYTE:
            self._refuse(accepted)
            return
        self._stop_waiting(accepted)
        handler = self._make_handler()
        connection = _TlsConnection(handler, accepted, self._on_ended)
        self._open[handler] = connection
        self._guard.watch(handler)
        task = self._loop.create_task(
            self._shake_hands(connection, accepted, names.context_for(accepted))
        )
        self._beginning.add(task)
        task.add_done_callback(self._beginning.discard)

    async def _shake_hands(
        self, connection: _TlsConnection, accepted: socket.socket, context: ssl.SSLContext
    ) -> None:
        try:
            await self._loop.connect_accepted_socket(
                lambda: connection,
                accepted,
                ssl=context,
                ssl_handshake_timeout=min(HANDSHAKE_SECONDS_MAX, self._seconds_max),
                ssl_shutdown_timeout=TLS_SHUTDOWN_SECONDS_MAX,
            )
        except OSError as error:
            log.debug("handshake_failed", error=reason_of(error))
            accepted.close()
            # The traceback forms a cycle that holds asyncio's 256 KiB buffer for the connection
            # until the next garbage collection, which an idle daemon may not run for hours.
            error.__traceback__ = None
        finally:
            if not connection.is_made:
                self._on_ended(connection)

    def _on_ended(self, connection: _TlsConnection) -> None:
        self._uncount(connection.accepted)
        self._open.pop(connection.handler, None)
        self._guard.forget(connection.handler)

    def refuse_all(self) -> None:
        """Close all connections that have not begun TLS."""
        for accepted in tuple(self._silent):
            self._refuse(accepted)

    async def close(self) -> None:
        """Close the remaining connections, after the requests have had time to end."""
        for connection in tuple(self._open.values()):
            connection.abort()
        if self._beginning:
            await asyncio.wait(self._beginning)
        while self._open:  # noqa: ASYNC110 -- one or two iterations of the event loop
            await asyncio.sleep(0)


class TlsListener:
    """An open API port; `serve_tls` creates it."""

    def __init__(
        self,
        listening: socket.socket,
        names: ServerNames,
        runner: web.AppRunner,
        room: _Room,
        guard: IdleGuard,
    ) -> None:
        """Take over the objects that `serve_tls` has created, and begin to accept connections."""
        self._listening = listening
        self._names = names
        self._runner = runner
        self._room = room
        self._guard = guard
        self._pause: asyncio.TimerHandle | None = None
        self._loop = asyncio.get_running_loop()
        host, port = listening.getsockname()[:2]
        self.address = join_port(host, port)
        self._loop.add_reader(listening, self._on_acceptable)

    @property
    def connection_count(self) -> int:
        """The number of connections, including those before and in the handshake."""
        return self._room.count

    def reload(self) -> None:
        """Use the present credentials for new connections; existing ones stay open."""
        self._names.reload()
        log.info("api_credentials_reloaded", address=self.address)

    async def close(self) -> None:
        """Stop accepting connections, end streams, and finish requests."""
        self._loop.remove_reader(self._listening)
        if self._pause is not None:
            self._pause.cancel()
        self._listening.close()
        self._room.refuse_all()
        await self._runner.cleanup()
        self._guard.close()
        await self._room.close()
        log.info("api_closed", address=self.address)

    def _on_acceptable(self) -> None:
        for _ in range(ACCEPTS_PER_TURN):
            try:
                accepted, address = self._listening.accept()
            except BlockingIOError:
                return
            except OSError as error:
                if error.errno in _GONE:
                    continue
                if error.errno not in _NO_ROOM:
                    raise
                log.warning("connections_not_accepted", address=self.address, error=error.strerror)
                self._loop.remove_reader(self._listening)
                self._pause = self._loop.call_later(NO_ROOM_SECONDS, self._go_on)
                return
            self._room.take(accepted, self._names, address[0])

    def _go_on(self) -> None:
        self._loop.add_reader(self._listening, self._on_acceptable)


async def serve_tls(
    app: web.Application,
    listen_addr: str,
    credentials: Callable[[], Credentials],
    *,
    connections_max: int = CONNECTIONS_MAX,
    head_seconds_max: float = HEAD_SECONDS_MAX,
    options: PortOptions = _API_PORT,
) -> TlsListener:
    """Serve the application on the API port.

    Args:
        app: the result of `make_app`; each listener needs its own.
        listen_addr: `host:port` with an IP address as the host.
        credentials: returns the credentials; called now and at each `reload`, and must be quick.
        connections_max: the largest number of connections. If there are more, the one that has
            been silent for the longest time is closed.
        head_seconds_max: how long a client may take for the handshake, and for a request.
        options: for another port than the API port.

    Raises:
        InvalidError: the address cannot be read.
        InUseError: another program listens on this address.
        UnavailableError: the address does not belong to this machine, or may not be used.
    """
    listening = listen_on(listen_addr, options.option)
    guard = IdleGuard(
        head_seconds_max,
        lambda request: (
            IDLE_SECONDS_MAX if CALLER in request or CLIENT in request else head_seconds_max
        ),
    )
    # For a caller without a certificate, the time limit includes sending the body and
    # reading a refusal.
    callers = app[CALLERS] = Callers(app[BACKEND], app[CLOCK])
    guarded = guard.middleware()
    app[ENTRANCE].admit = lambda request, handler: options.admit(
        request, lambda admitted: guarded(admitted, handler)
    )
    app.on_cleanup.append(lambda _app: callers.close())
    runner = web.AppRunner(
        app,
        access_log=None,
        logger=SERVER_LOGGER,
        handler_cancellation=True,
        auto_decompress=False,  # As in the Engine: whoever takes archives unpacks them.
        keepalive_timeout=IDLE_SECONDS_MAX,
        shutdown_timeout=SHUTDOWN_SECONDS_MAX,
    )
    try:
        await runner.setup()
        make_handler = runner.server
        assert make_handler is not None
        room = _Room(
            make_handler,
            guard,
            connections_max=_room_for(connections_max),
            seconds_max=head_seconds_max,
            options=options,
        )
        peers = app[PEERS]
        names = options.names or ServerNames(
            credentials, lambda hosts: None if peers is None else peers.credentials_for(hosts)
        )
        listener = TlsListener(listening, names, runner, room, guard)
    except BaseException:
        listening.close()
        await runner.cleanup()
        raise
    log.info("api_served", address=listener.address)
    return listener


def throwaway_credentials(now: float) -> Credentials:
    """Make self-signed credentials for a locked manager, which cannot read its own key.

    They prove nothing. But with them the manager can tell nodes that want to join that it is
    locked. It accepts no client certificates.

    Args:
        now: seconds since the epoch.
    """
    root = create_root(now)
    pem = root.certificate_pem.encode("ascii")
    return Credentials(certificate_pem=pem, key_pem=root.key_pem.encode("ascii"), roots_pem=pem)


def _room_for(connections_max: int) -> int:
    """Raise the limit of open files as far as possible; return how many connections it allows."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = min(hard, connections_max + 2 * DESCRIPTORS_RESERVED)
    if soft < wanted:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
        soft = wanted
    return max(1, min(connections_max, soft - DESCRIPTORS_RESERVED))
