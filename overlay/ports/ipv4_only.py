"""`Ipv4Fallback`: serves IPv6 clients of a published TCP port whose program listens on IPv4 only.

The kernel cannot translate between the IP versions, and only the container knows how its program
listens. So IPv6 is tried first. If the container refuses a connection, a rule drops the refusal and
notes the node's address and port in a set. The client repeats its request a second later, and from
then on such connections are redirected to one socket of this process, which relays them over IPv4.
The program then sees the bridge's gateway as its client, as behind Docker's userland proxy.

The relay tries IPv6 again for each connection, and clears the set when that succeeds: the program
was only slow to start.
"""

from __future__ import annotations

import asyncio
import ipaddress
import itertools
import socket
from collections.abc import Sequence
from typing import override

import structlog

from overlay.gwbridge.rules import IS_KEPT
from overlay.kernel.netns import in_new_thread
from overlay.kernel.nft import NftError, closing_soon, open_nft
from overlay.kernel.tables import Chain, Table, chain
from overlay.names import ipv6_of
from overlay.ports.localhost import Relay, Streams
from overlay.ports.ranges import PortRange, merged, written
from proto.errors import reason_of
from proto.objects import ALL_ADDRESSES6

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

_SET = "sw_ipv4_only"
_CHAINS = (
    "sw_ipv4_learn",
    "sw_ipv4_unreachable",
    "sw_ipv4_prerouting",
    "sw_ipv4_output",
    "sw_ipv4_input",
)
_ELEMENTS_MAX = 65_536
# A container on this node answers at once, unless it has no IPv6 address.
_IPV6_SECONDS_MAX = 0.05


class Ipv4Fallback(Relay):
    """The fallback for the ports of one NAT bridge, whose IPv6 table is named `table`."""

    def __init__(self, table: str) -> None:
        """Relay nothing yet."""
        super().__init__(fallback_table(table), ALL_ADDRESSES6)
        self._spans: Sequence[PortRange] = ()
        self._turns = itertools.count()
        self._is_clearing = False

    async def serve(self, spans: Sequence[PortRange]) -> None:
        """Stand by for those of these ports that IPv6 clients can reach over TCP."""
        self._spans = [
            span
            for span in spans
            if span.protocol == "tcp"
            and span.backends
            and (not span.address or ":" in span.address)
            and span.address != "::1"
        ]
        own = await self._own_port() if self._spans else None
        await self._set_rules([] if own is None else fallback_chains(self._spans, own))

    @override
    async def _connect(self, address: str, number: int) -> Streams | None:
        places = {"", ALL_ADDRESSES6, address}
        span = next((s for s in self._spans if number in s.numbers and s.address in places), None)
        if span is None:
            return None
        port, turn = span.port(number).target_port, next(self._turns)
        backend = span.backends[turn % len(span.backends)]
        backends6 = span.backends6 or (str(ipv6_of(ipaddress.IPv4Interface(backend)).ip),)
        try:
            async with asyncio.timeout(_IPV6_SECONDS_MAX):
                streams = await asyncio.open_connection(
                    backends6[turn % len(backends6)], port, family=socket.AF_INET6
                )
        except OSError:
            return await asyncio.open_connection(backend, port)
        try:
            await self._clear()
        except BaseException:
            streams[1].transport.abort()
            raise
        return streams

    async def _clear(self) -> None:
        def flush() -> None:
            with closing_soon(open_nft()) as nft:
                nft.run(f"flush set {self._table} {_SET}\n")

        if self._is_clearing:
            return
        self._is_clearing = True
        try:
            await in_new_thread(flush)
        except NftError as error:
            log.warning("ipv4_fallback_not_cleared", reason=reason_of(error))
        finally:
            self._is_clearing = False


def fallback_table(name: str) -> Table:
    """Return the fallback's part of an IPv6 table."""
    declaration = (
        f"add set ip6 {name} {_SET} {{ type ipv6_addr . inet_service; size {_ELEMENTS_MAX}; "
        "flags dynamic, timeout; timeout 1d; }"
    )
    return Table("ip6", name, _CHAINS, (declaration,))


def fallback_chains(spans: Sequence[PortRange], own: int) -> list[Chain]:
    """Return the chains for some ranges; `own` is the relay's port."""
    ports = f"{{ {', '.join(map(written, merged(span.numbers for span in spans)))} }}"
    note = (
        f"ct status dnat ct protocol tcp ct original proto-dst {ports} "
        f"update @{_SET} {{ ct original ip6 daddr . ct original proto-dst }}"
    )
    # The kernel forgets a connection whose first reply is a reset. That has sequence number 0.
    is_refused = 'tcp flags == rst | ack tcp sequence 0 ct direction reply iifname != "swmesh*"'
    redirect = (
        f"{IS_KEPT} accept",
        f"ip6 daddr . tcp dport @{_SET} tcp dport {ports} fib daddr type local dnat to :{own}",
    )
    learn, unreachable, prerouting, output, arriving = _CHAINS
    return [
        chain(learn, "type filter hook prerouting priority -150", f"{is_refused} {note} drop"),
        # A container without an IPv6 address: this connection fails, but later ones are relayed.
        chain(
            unreachable,
            "type filter hook output priority -150",
            f"icmpv6 type destination-unreachable ct state related {note}",
        ),
        chain(prerouting, "type nat hook prerouting priority -102", *redirect),
        chain(output, "type nat hook output priority -102", *redirect),
        chain(
            arriving,
            "type filter hook input priority 0",
            f"tcp dport {own} ct status & dnat == 0 ct state new reject with tcp reset",
        ),
    ]
