"""Answers DNS queries on sockets in the containers' network namespaces.

No container can delay another for long: the server answers a few datagrams of one container, then
those of the next, and each has a limited number of connections and forwarded queries. Queries that
come before the copy of the names wait in their socket, since a late answer is better than an error.
"""

from __future__ import annotations

import contextlib
import socket

from resolver import message
from resolver.loop import Loop
from resolver.search import Search, is_searched
from resolver.streams import QUERY_BYTES_MAX, TcpConnection, TcpConnections
from resolver.upstream import Upstream
from resolver.view import Forwarded, NameView
from resolver.zone import Zone

DATAGRAMS_MAX = 16
"""How many queries of one container are answered before the next container's: some 0.2 ms."""
FORWARDED_MAX = 4
"""How many of these queries may be forwarded to name servers, which takes longer."""
COPY_SECONDS_MAX = 2.0
"""How long queries wait for the first copy of the names. Clients repeat a query after 5 s."""
SEARCH_SECONDS_MAX = 3.5
"""How long a short name is searched for. If no name server answers, the client hears it in time."""
RETIRE_SECONDS_MAX = 4.0
"""How long a process that was told to end waits for answers of name servers."""
_RETIRE_STEP_SECONDS = 0.05
# This datagram is no DNS query. It only shows that queries from inside the container arrive here.
_PROBE = b"?"

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

    from resolver.inside import InsideSockets

    # A socket for datagrams, a listener, and a client's socket that is connected to 127.0.0.11.
    Sockets = tuple[socket.socket, socket.socket, socket.socket]


class Container:
    """One container: its sockets, and the names that it can resolve."""

    def __init__(
        self,
        container_id: str,
        loop: Loop,
        upstream: Upstream,
        sockets: Sockets,
    ) -> None:
        self.id = container_id
        self._loop = loop
        self._upstream = upstream
        self._datagrams, listener, self._probe = sockets
        self._streams = TcpConnections(loop, listener, self._answer_stream)
        self._is_listening = False
        self._is_reached = True
        self.view: NameView
        self.queries = 0
        self.forwarded = 0
        self._servers: tuple[str, ...] = ()
        self._inside: InsideSockets | None = None
        self._domains: tuple[bytes, ...] | None = None
        for channel in sockets:
            channel.setblocking(False)

    def configure(
        self, view: NameView, servers: tuple[str, ...], domains: tuple[bytes, ...] | None
    ) -> None:
        """Set which names the container can resolve, and where its other queries go.

        Args:
            view: the names that the container can resolve.
            servers: the name servers for all other names; if empty, those of the host.
            domains: the search domains in binary form; None: those of the host.
        """
        self.view = view
        self._servers = servers
        self._domains = domains
        if view.is_whole():
            self.listen()
        else:
            self._loop.after(COPY_SECONDS_MAX, self.listen)

    def ask_from(self, inside: InsideSockets | None) -> None:
        """Set from where the container's name servers are asked; None is the host."""
        if self._inside is not None:
            self._inside.close()
        self._inside = inside

    def listen(self) -> None:
        """Begin to answer queries, if that has not begun yet."""
        if not self._is_listening and self._datagrams.fileno() >= 0:
            self._is_listening = True
            self._loop.watch(self._datagrams.fileno(), self.read)
            self._streams.listen()

    def is_reached(self) -> bool:
        """Return whether queries from inside the container still arrive here."""
        if self._is_listening:
            self._is_reached = False
            with contextlib.suppress(OSError):
                self._probe.send(_PROBE)
            # On the loopback link, a datagram has arrived when `send` returns.
            self.read()
        return self._is_reached and (self._inside is None or self._inside.is_usable())

    def close(self) -> None:
        """Close all sockets, because they would keep the container's namespace in existence."""
        self._streams.close()
        for channel in (self._datagrams, self._probe):
            self._loop.forget(channel.fileno())
            channel.close()
        # First, since a search whose query is given up goes on with the next domain.
        if self._inside is not None:
            self._inside.close()
        self._upstream.give_up(self.id)

    def read(self) -> None:
        """Answer the next few datagrams."""
        receive, send, answer = self._datagrams.recvfrom, self._datagrams.sendto, self.view.answer
        forwarded = 0
        for count in range(DATAGRAMS_MAX):
            try:
                data, client = receive(QUERY_BYTES_MAX)
            except OSError:
                self.queries += count
                return
            found = answer(data)
            if found.__class__ is bytes:
                try:
                    send(found, client)
                except OSError:
                    # The client has ended or does not read. The answer is lost, as on a network.
                    continue
            elif found is not None:
                self._forward(found, client)  # type: ignore[arg-type] # one of two classes
                forwarded += 1
                if forwarded == FORWARDED_MAX:
                    break
            elif data == _PROBE:
                self._is_reached = True
                self.queries -= 1
        self.queries += count + 1
        # More datagrams are waiting, which came from inside the container as well.
        self._is_reached = True

    def _forward(self, forwarded: Forwarded, client: Any) -> None:
        def answer(data: bytes) -> None:
            try:
                self._datagrams.sendto(data, client)
            except OSError:
                return

        self._ask_others(forwarded, answer, is_stream=False)

    def _answer_stream(self, stream: TcpConnection, data: bytes) -> None:
        self.queries += 1
        found = self.view.answer_stream(data)
        if found is None:
            stream.close()
        elif isinstance(found, bytes):
            stream.write(found)
        else:
            self._ask_others(found, stream.write_later, is_stream=True)

    def _ask_others(
        self, forwarded: Forwarded, answer: Callable[[bytes], None], *, is_stream: bool
    ) -> None:
        self.forwarded += 1

        def ask(question: Forwarded, answer: Callable[[bytes], None]) -> None:
            self._upstream.ask(
                self.id, self._servers, question, answer, is_stream=is_stream, inside=self._inside
            )

        domains = self._upstream.host_domains() if self._domains is None else self._domains
        if domains and is_searched(forwarded):
            bytes_max = message.TCP_BYTES_MAX if is_stream else forwarded.query.udp_bytes_max
            end = self._loop.now() + SEARCH_SECONDS_MAX
            search = Search(
                ask,
                forwarded,
                domains,
                answer,
                bytes_max=bytes_max,
                is_late=lambda: self._loop.now() >= end,
            )
            search.go_on()
        else:
            ask(forwarded, answer)


class DnsServer:
    """Answers all containers of the node."""

    def __init__(self, loop: Loop, upstream: Upstream) -> None:
        self.zone = Zone()
        self.containers: dict[str, Container] = {}
        self._loop = loop
        self._upstream = upstream
        # Containers with the same networks and settings share a view, and so its prepared answers.
        self._views: dict[tuple[Any, ...], NameView] = {}
        self._retires_until: float | None = None
        # The counts of containers that are detached.
        self._queries = self._forwarded = 0

    def attach(
        self,
        container_id: str,
        sockets: Sockets | None,
        networks: tuple[str, ...],
        search: tuple[str, ...],
        servers: tuple[str, ...],
        *,
        is_forwarded: bool,
        links: tuple[tuple[str, str], ...],
        inside: InsideSockets | None = None,
    ) -> None:
        """Begin to answer a container, or change how an attached one is answered.

        Args:
            container_id: the container.
            sockets: its sockets; None for a container that is attached already.
            networks: IDs of the networks whose names it can resolve.
            search: its search domains; if empty, those of the host.
            servers: the name servers for other names; if empty, those of the host.
            is_forwarded: whether its queries for other names may be forwarded at all.
            links: names that only it uses, each with the name that it stands for.
            inside: opens the sockets for `servers` in its namespace; None: they are the host's.
        """
        container = self.containers.get(container_id)
        if sockets is not None:
            if container is not None:
                container.read()
                self._close(container)
            container = self.containers[container_id] = Container(
                container_id, self._loop, self._upstream, sockets
            )
        assert container is not None
        domains = message.names_of(search)
        key = (networks, domains, is_forwarded, links)
        view = self._views.get(key)
        if view is None:
            view = self._views[key] = NameView(
                self.zone,
                networks,
                domains,
                is_forwarded=is_forwarded,
                links={message.name_of(name): message.name_of(other) for name, other in links},
            )
        container.ask_from(inside)
        container.configure(view, servers, domains if search else None)

    def update(self, *change: Any) -> None:
        """Change the copy of the names, as `Zone.update` describes."""
        self.zone.update(*change)
        for container in self.containers.values():
            if container.view.is_whole():
                container.listen()

    def counts(self) -> tuple[int, int]:
        """Return how many queries came from containers, and how many of them were forwarded."""
        present = self.containers.values()
        return (
            self._queries + sum(one.queries for one in present),
            self._forwarded + sum(one.forwarded for one in present),
        )

    def unreached(self) -> list[str]:
        """Return the containers whose queries do not arrive here any more."""
        return [name for name, container in self.containers.items() if not container.is_reached()]

    def retire(self) -> None:
        """Stop answering containers, and end the loop when the last forwarded query is answered.

        Another process has opened sockets in the containers before, and gets all new queries.
        """
        if self._retires_until is None:
            self._retires_until = self._loop.now() + RETIRE_SECONDS_MAX
        is_late = self._loop.now() >= self._retires_until
        for container_id, container in list(self.containers.items()):
            container.read()
            if is_late or not self._upstream.is_asked_by(container_id):
                self.detach(container_id)
        if self.containers:
            self._loop.after(_RETIRE_STEP_SECONDS, self.retire)
        else:
            self._loop.end()

    def detach(self, container_id: str) -> None:
        """Stop answering a container, and close its sockets."""
        container = self.containers.pop(container_id, None)
        if container is not None:
            self._close(container)
        used = {other.view for other in self.containers.values()}
        self._views = {key: view for key, view in self._views.items() if view in used}

    def _close(self, container: Container) -> None:
        container.close()
        self._queries += container.queries
        self._forwarded += container.forwarded
