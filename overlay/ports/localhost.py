"""`LocalhostRelay`: makes published TCP ports answer on [::1] of the node.

The kernel lets no packet from [::1] leave the node, whatever rules translate it. So a rule
redirects these connections to one socket of this process, which passes bytes on to the same port of
127.0.0.1, from where rules lead to a task. A port that does not answer by IPv4 is relayed to its
container. The published ports themselves are not bound, so programs of the node can listen on them.
It is meant for people and checks on the node itself: its connections end with the daemon.
"""

from __future__ import annotations

import abc
import asyncio
import contextlib
import socket
import zlib
from collections.abc import Mapping, Sequence
from typing import override

import structlog

from overlay.gwbridge.links import has_ipv6
from overlay.gwbridge.rules import IS_KEPT
from overlay.kernel.netns import in_new_thread, uncancelled
from overlay.kernel.nft import NftError, closing_soon, open_nft
from overlay.kernel.tables import Chain, Table, chain
from overlay.ports.listeners import mark_as_relay
from overlay.ports.ranges import PortRange, merged, runs_of, written
from proto.errors import reason_of

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

CONNECTIONS_MAX = 256
_CHUNK_BYTES = 1 << 16
_WAITING_MAX = 64
# Above the ports that the kernel and `docker run` hand out.
_OWN_PORTS = range(61_000, 65_536)
# Source: linux/netfilter_ipv6/ip6_tables.h; the answer is a `sockaddr_in6`.
_ORIGINAL_DESTINATION, _ADDRESS_BYTES = 80, 28


Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class Relay(abc.ABC):
    """A socket at an IPv6 `address`, and the chains in `table` that redirect connections there."""

    def __init__(self, table: Table, address: str) -> None:
        """Relay nothing yet."""
        self._table = table
        self._address = address
        self._server: asyncio.Server | None = None
        self._chains: list[Chain] | None = None
        self._connections: set[asyncio.Task[None]] = set()

    @abc.abstractmethod
    async def _connect(self, address: str, number: int) -> Streams | None:
        """Connect to where an address and port of the node lead; None if they are not published."""

    async def check(self) -> None:
        """Write the rules again if another program has changed them."""
        if self._chains:
            await self._write(self._chains)

    async def close(self) -> None:
        """End all connections. The rules stay, and lead to the next daemon's socket."""
        if self._server is not None:
            self._server.close()
        self._server = self._chains = None
        for connection in self._connections:
            connection.cancel()
        await asyncio.gather(*self._connections, return_exceptions=True)

    async def destroy(self) -> None:
        """End all connections, and remove the rules."""
        await self.close()
        await self._write([])

    async def _set_rules(self, chains: list[Chain]) -> None:
        if chains != self._chains:
            self._chains = chains
            await self._write(chains)

    async def _write(self, chains: list[Chain]) -> None:
        def write() -> None:
            if not self._table.has(chains):
                with closing_soon(open_nft()) as nft:
                    self._table.write(nft, chains)

        try:
            await uncancelled(in_new_thread(write))
        except (OSError, NftError) as error:
            log.warning("ports_not_relayed", address=self._address, reason=reason_of(error))

    async def _own_port(self) -> int | None:
        """Return the socket's port, after opening it if necessary; None if that is impossible."""
        if self._server is None and has_ipv6():
            try:
                await self._listen()
            except OSError as error:
                log.debug("ports_not_relayed", address=self._address, reason=reason_of(error))
        return None if self._server is None else int(self._server.sockets[0].getsockname()[1])

    async def _listen(self) -> None:
        listener = socket.socket(socket.AF_INET6, socket.SOCK_STREAM)
        try:
            mark_as_relay(listener)
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            # The same port after each restart, so that the rules stay as they are.
            name = f"{self._table} {self._table.only[0]}"
            try:
                listener.bind(
                    (self._address, _OWN_PORTS[zlib.crc32(name.encode()) % len(_OWN_PORTS)])
                )
            except OSError:
                listener.bind((self._address, 0))
            self._server = await asyncio.start_server(
                self._accept, sock=listener, limit=_CHUNK_BYTES, backlog=_WAITING_MAX
            )
        except BaseException:
            listener.close()
            raise

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if len(self._connections) >= CONNECTIONS_MAX:
            writer.transport.abort()
            return
        connection = asyncio.create_task(self._relay(reader, writer))
        self._connections.add(connection)
        connection.add_done_callback(self._connections.discard)
        connection.add_done_callback(lambda _: writer.close())

    async def _relay(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Pass bytes both ways until both sides have ended; a failure of one resets the other."""
        try:
            asked = writer.get_extra_info("socket").getsockopt(
                socket.IPPROTO_IPV6, _ORIGINAL_DESTINATION, _ADDRESS_BYTES
            )
            address = socket.inet_ntop(socket.AF_INET6, asked[8:24])
            far = await self._connect(address, int.from_bytes(asked[2:4], "big"))
        except OSError:
            far = None
        if far is None:
            writer.transport.abort()
            return
        far_reader, far_writer = far
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(_pass(reader, far_writer))
                group.create_task(_pass(far_reader, writer))
        except* OSError:
            writer.transport.abort()
            far_writer.transport.abort()
        finally:
            far_writer.close()


class LocalhostRelay(Relay):
    """Relays a set of ports of [::1], which may be another relay's as well.

    Args:
        table: the IPv6 table of the daemon's NAT bridge.
        name: of the relay's chain there.
    """

    def __init__(self, table: str = "swarm", name: str = "sw_relay") -> None:
        """Relay nothing yet."""
        super().__init__(Table("ip6", table, only=(name,)), "::1")
        self._ports: Sequence[range] = ()
        self._direct: Sequence[PortRange] = ()

    async def serve(self, ports: Mapping[int, tuple[str, int] | None]) -> None:
        """Relay exactly these ports, except for those that another program uses.

        Each leads to its address and port, or without them to the same port of 127.0.0.1.
        """
        direct = [
            PortRange(protocol="tcp", first=port, last=port, target=to[1], backends=(to[0],))
            for port, to in ports.items()
            if to is not None
        ]
        await self.serve_ranges(runs_of(ports), direct)

    async def serve_ranges(self, ports: Sequence[range], direct: Sequence[PortRange] = ()) -> None:
        """Relay exactly these ports to 127.0.0.1, and those of `direct` to their first backend."""
        self._ports, self._direct = merged((*ports, *(span.numbers for span in direct))), direct
        own = await self._own_port() if self._ports else None
        name = self._table.only[0]
        await self._set_rules([] if own is None else [relay_chain(name, self._ports, own)])

    @override
    async def _connect(self, address: str, number: int) -> Streams | None:
        for span in self._direct:
            if number in span.numbers:
                backend = (span.backends or span.backends6)[0]
                return await asyncio.open_connection(backend, span.port(number).target_port)
        if any(number in span for span in self._ports):
            return await asyncio.open_connection("127.0.0.1", number)
        return None


def relay_chain(name: str, ports: Sequence[range], own: int) -> Chain:
    """Return the chain that redirects some ports of [::1] to the relay's own port."""
    redirect = f"ip6 daddr ::1 tcp dport {{ {', '.join(map(written, ports))} }} redirect to :{own}"
    return chain(name, "type nat hook output priority -100", f"{IS_KEPT} accept", redirect)


async def _pass(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    while chunk := await reader.read(_CHUNK_BYTES):
        writer.write(chunk)
        await writer.drain()
    with contextlib.suppress(OSError):
        writer.write_eof()
