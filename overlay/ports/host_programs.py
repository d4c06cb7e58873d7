"""`KeptPorts`: leaves a published port to the program of the node that listens on it.

Published ports are translations in the kernel, not sockets, so a program can listen on one at any
time. Its new connections are marked (`rules.KEPT_MARK`), and the rules of the NAT bridge and of the
mesh pass over marked connections. The program keeps exactly the addresses that it listens on.
Connections that other nodes pass on through the mesh are not marked: tasks here still serve them.

The table exists only while a port is kept, and stays in force while the daemon is stopped.
"""

from __future__ import annotations

import asyncio
import bisect
from collections.abc import Iterable, Mapping, Sequence
from operator import attrgetter

import structlog

from overlay.gwbridge import links
from overlay.gwbridge.rules import KEPT_MARK
from overlay.kernel.netns import in_new_thread, uncancelled
from overlay.kernel.nft import NftError, closing_soon, open_nft
from overlay.kernel.tables import Chain, Table, chain
from overlay.ports.listeners import listeners, may_be_clients
from proto.errors import reason_of
from proto.objects import ALL_ADDRESSES, ALL_ADDRESSES6, Listener

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

LOOK_SECONDS = 1.0
"""How soon a program that starts or ends is noticed."""

Published = Mapping[str, Sequence[range]]
"""Port numbers by protocol, in order and without overlaps."""


class KeptPorts:
    """Watches the published ports of one bridge, or of the mesh.

    Args:
        name: of the table with these ports; this one's name is derived from it.
    """

    def __init__(self, name: str) -> None:
        """Watch nothing yet, and leave the kernel as it is."""
        self._table = Table("inet", f"{name}_kept")
        self._published: Published | None = None
        self._kept: frozenset[Listener] | None = None
        self._clients: frozenset[Listener] = frozenset()
        self._lock = asyncio.Lock()
        self._watching: asyncio.Task[None] | None = None

    async def follow(self, published: Published) -> None:
        """Watch exactly these ports; to be called before they are published."""
        if published == self._published:
            return
        self._published = published
        await self._update(is_first=True)
        if published and self._watching is None:
            self._watching = asyncio.create_task(self._watch())

    async def close(self) -> None:
        """Stop watching; the rules stay."""
        watching, self._watching = self._watching, None
        if watching is not None:
            watching.cancel()
            await asyncio.gather(watching, return_exceptions=True)
        self._published = self._kept = None

    async def destroy(self) -> None:
        """Stop watching, and remove the rules."""
        await self.follow({})
        await self.close()

    async def _watch(self) -> None:
        while self._published:
            await asyncio.sleep(LOOK_SECONDS)
            await self._update(is_first=False)
        self._watching = None

    async def _update(self, *, is_first: bool) -> None:
        async with self._lock:
            try:
                await uncancelled(in_new_thread(lambda: self._look(is_first=is_first)))
            except (OSError, NftError) as error:
                log.warning("ports_of_programs_not_updated", reason=reason_of(error))

    def _look(self, *, is_first: bool) -> None:
        published = self._published or {}
        found = frozenset(
            listener
            for listener in listeners(published)
            if _contains(published[listener.protocol], listener.port)
        )
        # A socket that may be a client's counts once it has been seen twice.
        clients = may_be_clients(found) if found else frozenset()
        kept = found if is_first else found - (clients - self._clients)
        self._clients = clients
        if not kept and self._kept == kept:
            return
        chains = kept_chains(kept)
        if not self._table.has(chains):
            with closing_soon(open_nft()) as nft:
                self._table.write(nft, chains)
        former = self._kept or frozenset()
        for listener in sorted(kept - former):
            log.warning("port_kept_by_program", listener=str(listener))
        for listener in sorted(former - kept):
            log.info("port_no_longer_kept", listener=str(listener))
        # A UDP flow would stay with the port's former owner for as long as its client sends.
        if changed := {listener.port for listener in kept ^ former if listener.protocol == "udp"}:
            links.forget_untranslated(changed, also_translated=True)
        self._kept = kept


def kept_chains(kept: Iterable[Listener]) -> list[Chain]:
    """Return the chains that mark new connections to programs of the node."""
    ports: dict[tuple[str, str], list[str]] = {}
    for listener in sorted(kept):
        ports.setdefault((listener.address, listener.protocol), []).append(str(listener.port))
    if not ports:
        return []
    rules = [
        f"{_match(address)}{protocol} dport {{ {', '.join(numbers)} }} fib daddr type local "
        f"ct mark set {KEPT_MARK:#x}"
        for (address, protocol), numbers in ports.items()
    ]
    jump = "ct state new jump sw_programs"
    return [
        chain("sw_programs", "", *rules),
        chain(
            "sw_arriving",
            "type filter hook prerouting priority -160",
            f'iifname != "swmesh*" {jump}',
        ),
        chain("sw_leaving", "type filter hook output priority -160", jump),
    ]


def _match(address: str) -> str:
    wide = {"": "", ALL_ADDRESSES: "meta nfproto ipv4 ", ALL_ADDRESSES6: "meta nfproto ipv6 "}
    return wide.get(address, f"{'ip6' if ':' in address else 'ip'} daddr {address} ")


def _contains(spans: Sequence[range], number: int) -> bool:
    position = bisect.bisect_right(spans, number, key=attrgetter("start"))
    return position > 0 and number in spans[position - 1]
