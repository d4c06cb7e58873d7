"""Forwards queries for names outside the cluster to name servers.

`exchange` decides which server is asked when; this module has the sockets and timers. Each query is
sent from a socket of its own that is connected to its server, so the kernel chooses a random port
and accepts packets from that server only. A random ID is sent, and the answer must repeat it and
the question. All this together keeps forged answers out. Source: RFC 5452.
"""

from __future__ import annotations

import contextlib
import errno
import os
import socket

from resolver import message, resolvconf, routes
from resolver.exchange import Exchange, ServerHealth, is_failure
from resolver.loop import READABLE, WRITABLE, Loop

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

    from resolver.inside import InsideSockets
    from resolver.view import Forwarded

PORT = 53
IN_FLIGHT_MAX = 2048
"""How many forwarded queries may wait for an answer."""
IN_FLIGHT_EACH_MAX = 256
"""How many of them may belong to one container, so that it leaves room for the others."""
_HOST_FILE = "/etc/resolv.conf"
_HOST_FILE_SECONDS = 1.0
_TICK_SECONDS = 0.1
_NO_ROUTE = frozenset({errno.ENETUNREACH, errno.EADDRNOTAVAIL})


class Upstream:
    """Forwards queries, and keeps those that wait for an answer."""

    def __init__(self, loop: Loop, host_file: str = _HOST_FILE, port: int = PORT) -> None:
        self.loop = loop
        self.health = ServerHealth()
        self.port = port
        self._host_file = host_file
        self._host_servers: tuple[str, ...] = ()
        self._host_domains: tuple[bytes, ...] = ()
        self._host_read = -_HOST_FILE_SECONDS
        self._asked: dict[str, dict[ForwardedQuery, None]] = {}
        self._count = 0
        self._is_ticking = False

    def ask(
        self,
        asker: str,
        servers: tuple[str, ...],
        forwarded: Forwarded,
        answer: Callable[[bytes], None],
        *,
        is_stream: bool,
        inside: InsideSockets | None = None,
    ) -> None:
        """Forward a query to name servers.

        Args:
            asker: the ID of the container that sent the query.
            servers: the name servers to ask; if empty, those of the host.
            forwarded: the query.
            answer: called once with the answer for the client, before this method returns or later.
            is_stream: whether the query came by TCP. It is then forwarded by TCP as well.
            inside: opens the sockets in the container's namespace; None: they are the host's.
        """
        if not servers:
            self._read_host_file()
            servers = self._host_servers
        if not servers:
            # No name server exists, so no other names exist than those of the cluster.
            code = message.NO_SUCH_NAME
            answer(forwarded.instead or message.write_answer(forwarded.query, code))
            return
        if len(self._asked.get(asker, ())) >= IN_FLIGHT_EACH_MAX:
            answer(message.write_answer(forwarded.query, message.SERVER_FAILURE))
            return
        # A search whose query is given up may at once forward a query with the next domain.
        while self._count >= IN_FLIGHT_MAX:
            greediest = max(self._asked.values(), key=len)
            next(iter(greediest)).give_up()
        mine = self._asked.setdefault(asker, {})
        asked = ForwardedQuery(self, asker, servers, forwarded, answer, is_stream=is_stream)
        asked.inside = inside
        mine[asked] = None
        self._count += 1
        if not self._is_ticking:
            self._is_ticking = True
            self.loop.after(_TICK_SECONDS, self._tick)
        asked.go_on()

    def host_domains(self) -> tuple[bytes, ...]:
        """Return the search domains of the host in binary form."""
        self._read_host_file()
        return self._host_domains

    def is_asked_by(self, asker: str) -> bool:
        """Return whether forwarded queries of a container wait for an answer."""
        return asker in self._asked

    def give_up(self, asker: str) -> None:
        """Give up the forwarded queries of a container that was detached."""
        while asker in self._asked:
            next(iter(self._asked[asker])).give_up()

    def ended(self, asked: ForwardedQuery) -> None:
        """Remove a query that has its answer."""
        mine = self._asked[asked.asker]
        del mine[asked]
        self._count -= 1
        if not mine:
            del self._asked[asked.asker]

    def _tick(self) -> None:
        """Check the deadlines of all queries.

        A timer for each query would cost more, since most are answered long before their deadline.
        """
        now = self.loop.now()
        for asked in [asked for mine in self._asked.values() for asked in mine]:
            asked.look_at_clock(now)
        self._is_ticking = self._count > 0
        if self._is_ticking:
            self.loop.after(_TICK_SECONDS, self._tick)

    def _read_host_file(self) -> None:
        """Read the host's /etc/resolv.conf, at most once a second."""
        now = self.loop.now()
        if now - self._host_read < _HOST_FILE_SECONDS:
            return
        self._host_read = now
        try:
            with open(self._host_file, encoding="utf-8", errors="replace") as file:  # noqa: PTH123 -- pathlib costs this process a megabyte
                servers, search, _ = resolvconf.parse(file.read())
        except OSError:
            # Without this file the host has no name server but itself. Source: resolv.conf(5).
            servers, search = [], []
        self._host_servers = tuple(servers)
        self._host_domains = message.names_of(search)


class ForwardedQuery:
    """One forwarded query, with its sockets and the function that takes the answer."""

    __slots__ = (
        "_answer",
        "_exchange",
        "_forwarded",
        "_is_stream",
        "_open",
        "_upstream",
        "asker",
        "inside",
    )

    def __init__(
        self,
        upstream: Upstream,
        asker: str,
        servers: tuple[str, ...],
        forwarded: Forwarded,
        answer: Callable[[bytes], None],
        *,
        is_stream: bool,
    ) -> None:
        self.asker = asker
        self.inside: InsideSockets | None = None
        self._upstream = upstream
        self._forwarded = forwarded
        self._answer = answer
        self._is_stream = is_stream
        self._exchange = Exchange(upstream.health.order(servers, upstream.loop.now()))
        self._open: dict[socket.socket, None] | None = {}

    def go_on(self) -> None:
        """Send the query to the next server, or give up if none is left."""
        while self._open is not None:
            server = self._exchange.next_server(self._upstream.loop.now())
            if server is None:
                self.give_up()
                return
            try:
                self._send(server)
            except OSError:
                if self._exchange.take_failure(server):
                    continue
            return

    def give_up(self) -> None:
        """Send the client the best answer that there is without asking any further server."""
        refusal = self._exchange.refusal
        query = self._forwarded.query
        if self._forwarded.instead is not None:
            self._end(self._forwarded.instead)
        elif refusal is not None:
            self._end(self._forwarded.data[:2] + refusal[2:])
        else:
            self._end(message.write_answer(query, message.SERVER_FAILURE))

    def look_at_clock(self, now: float) -> None:
        """Ask the next server if the last one has not answered in time."""
        if self._exchange.deadline <= now:
            for server in self._exchange.silent():
                self._upstream.health.note_silence(server, now)
            self.go_on()

    def _send(self, server: str) -> None:
        inside = self.inside
        if inside is not None and inside.is_for(server):
            try:
                self._send_from(inside, server)
            except OSError as error:
                # Such as an IPv4 server of a container that has only IPv6.
                if error.errno not in _NO_ROUTE or not inside.may_use_host:
                    raise
            else:
                return
        self._send_from(None, server)

    def _send_from(self, inside: InsideSockets | None, server: str) -> None:
        kind = socket.SOCK_STREAM if self._is_stream else socket.SOCK_DGRAM
        family, address = _socket_address(server, self._upstream.port)
        if inside is None:
            channel = socket.socket(family, kind | socket.SOCK_NONBLOCK)
        else:
            channel = inside.open(family, kind)
        query_id = os.urandom(2)
        question = query_id + self._forwarded.data[2:]
        assert self._open is not None
        self._open[channel] = None
        try:
            if self._is_stream:
                _Stream(self, channel, server, question).connect(address)
            else:
                channel.connect(address)
                channel.send(question)
                self.watch(channel, lambda: self._receive(channel, server, query_id))
        except OSError:
            self.close(channel)
            raise

    def watch(
        self, channel: socket.socket, handler: Callable[[], None], events: int = READABLE
    ) -> None:
        """Call a handler when one of the sockets is ready."""
        self._upstream.loop.watch(channel.fileno(), handler, events)

    def close(self, channel: socket.socket) -> None:
        """Close one of the sockets."""
        if self._open is not None and channel in self._open:
            del self._open[channel]
            self._upstream.loop.forget(channel.fileno())
            channel.close()

    def fail(self, channel: socket.socket, server: str, refusal: bytes | None = None) -> None:
        """Note that a server failed, and ask the next one if it is time."""
        self.close(channel)
        if self._exchange.take_failure(server, refusal):
            self.go_on()

    def take(self, channel: socket.socket, server: str, query_id: bytes, data: bytes) -> bool:
        """Examine a message from a server; return whether it is that server's answer."""
        question = self._forwarded.query.question
        if not message.is_answer_to(data, int.from_bytes(query_id, "big"), question):
            return False
        self._upstream.health.note_answer(server)
        if is_failure(data):
            self.fail(channel, server, data)
        elif self._forwarded.instead is not None and message.code_of(data) == message.NO_SUCH_NAME:
            self._end(self._forwarded.instead)
        elif self._is_useless(data):
            self._end(message.write_answer(self._forwarded.query))
        else:
            self._end(self._forwarded.data[:2] + data[2:])
        return True

    def _is_useless(self, data: bytes) -> bool:
        """Tell whether to hide IPv4 addresses. Those from a container's own servers never are."""
        is_ipv4 = self._forwarded.query.kind == message.A
        return is_ipv4 and self.inside is None and routes.is_unreachable(data)

    def _receive(self, channel: socket.socket, server: str, query_id: bytes) -> None:
        try:
            data = channel.recv(message.TCP_BYTES_MAX)
        except BlockingIOError:
            return
        except OSError:
            self.fail(channel, server)
            return
        self.take(channel, server, query_id, data)

    def _end(self, data: bytes) -> None:
        assert self._open is not None
        for channel in list(self._open):
            self.close(channel)
        self._open = None
        self._upstream.ended(self)
        self._answer(data)


class _Stream:
    """A query that is forwarded by TCP, with two bytes before each message for its length."""

    __slots__ = ("_asked", "_channel", "_id", "_received", "_rest", "_server")

    def __init__(
        self, asked: ForwardedQuery, channel: socket.socket, server: str, question: bytes
    ) -> None:
        self._asked = asked
        self._channel = channel
        self._server = server
        self._id = question[:2]
        self._rest = len(question).to_bytes(2, "big") + question
        self._received = b""

    def connect(self, address: Any) -> None:
        """Begin to connect. The query is sent when the connection stands."""
        with contextlib.suppress(BlockingIOError):
            self._channel.connect(address)
        self._asked.watch(self._channel, self._write, WRITABLE)

    def _write(self) -> None:
        try:
            self._rest = self._rest[self._channel.send(self._rest) :]
        except BlockingIOError:
            return
        except OSError:
            self._asked.fail(self._channel, self._server)
            return
        if not self._rest:
            self._asked.watch(self._channel, self._read)

    def _read(self) -> None:
        try:
            data = self._channel.recv(message.TCP_BYTES_MAX)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        self._received += data
        length = int.from_bytes(self._received[:2], "big")
        if len(self._received) >= 2 + length > 2:  # noqa: PLR2004 -- bytes of the length
            answer = self._received[2 : 2 + length]
            if not self._asked.take(self._channel, self._server, self._id, answer):
                self._asked.fail(self._channel, self._server)
        elif not data:
            self._asked.fail(self._channel, self._server)


def _socket_address(server: str, port: int) -> tuple[int, Any]:
    """Return the family and the socket address for a name server's address in resolv.conf.

    `getaddrinfo` is no help here: it loads modules, which this process no longer has the right to
    read.

    Raises:
        OSError: the address is malformed, or the interface behind its "%" does not exist.
    """
    host, _, interface = server.partition("%")
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    # `connect` would take a malformed address for a name and look it up.
    socket.inet_pton(family, host)
    if family == socket.AF_INET:
        return family, (host, port)
    return family, (host, port, 0, socket.if_nametoindex(interface) if interface else 0)
