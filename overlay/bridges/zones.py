"""Separates the containers of different collections on a NAT bridge.

The containers of one collection form a zone. Frames pass only within a zone and to the node, and a
zone can use only its own MAC and IP addresses, also in ARP and neighbour advertisements. So nobody
takes over traffic that the node sends to another zone. Containers of `/` are in no zone: they may
use any address but those of the zones, and without zones the table does not exist.

Published ports stay open to all, because clients address them to the node.

The table is replaced as a whole, so a change costs in proportion to the containers in zones.
"""

from __future__ import annotations

import asyncio
import ipaddress
from collections.abc import Iterable, Mapping, Sequence

from overlay.instance import Instance
from overlay.kernel.netns import in_new_thread, uncancelled
from overlay.kernel.nft import NftError, closing_soon, open_nft
from overlay.kernel.tables import Chain, Table, chain
from overlay.names import Owner, ipv6_of, link_name
from proto.errors import RuntimeFailedError, reason_of
from proto.ids import ContainerID

# Before `isolation_rules` and br_netfilter, which translates published ports.
_PRIORITY = -300
# Source: RFC 4861, section 4.4. nftables 1.0.6 has no name for the target address.
_ADVERTISED = "icmpv6 type nd-neighbor-advert @th,64,128"
_NOT_LINK_LOCAL = "@th,64,16 != 0xfe80"
# A VLAN tag with the ID 0 would hide a packet from some rules, but not from the node.
_UNTAGGED = "ether type { 8021q, 8021ad } drop"


class _Members:
    """Some containers, as sets for rules."""

    def __init__(self, owners: Sequence[Owner]) -> None:
        ipv6 = [ipv6_of(owner.interface).ip for owner in owners]
        self.ports = ", ".join(f'"{link_name(owner.container_id)}"' for owner in owners)
        self.macs = ", ".join(owner.link_address for owner in owners)
        self.ipv4 = ", ".join(str(owner.interface.ip) for owner in owners)
        self.ipv6 = ", ".join(map(str, ipv6))
        self.advertised = ", ".join(hex(int(address)) for address in ipv6)


def zone_chains(
    zones: Sequence[Sequence[Owner]], gateway: ipaddress.IPv4Interface, *, is_open: bool
) -> list[Chain]:
    """Return the rules for these zones. Pure.

    Args:
        zones: the containers of each collection.
        gateway: the bridge's address.
        is_open: whether the bridge lets containers reach each other. If not, the kernel isolates
            its ports, and only the addresses have to be checked.
    """
    if not zones:
        return []

    def by_port(kind: str) -> str:
        targets = (
            f'"{link_name(owner.container_id)}" : goto sw_{kind}-{i}'
            for i, zone in enumerate(zones)
            for owner in zone
        )
        return f"iifname vmap {{ {', '.join(targets)} }}"

    members, everyone = list(map(_Members, zones)), _Members([o for zone in zones for o in zone])
    chains = [
        chain(f"sw_from-{i}", "", *_from_zone(zone, gateway, is_open=is_open))
        for i, zone in enumerate(members)
    ]
    prerouting = (by_port("from"), *_from_outside(everyone, is_open=is_open))
    chains.append(chain("sw_prerouting", _hook("prerouting"), *prerouting))
    if is_open:
        chains += [
            chain(f"sw_within-{i}", "", f"oifname != {{ {zone.ports} }} drop")
            for i, zone in enumerate(members)
        ]
        # br_netfilter bridges a frame for the node again after it has translated a published port.
        forward = ("meta pkttype host accept", by_port("within"))
        chains.append(
            chain("sw_forward", _hook("forward"), *forward, f"oifname {{ {everyone.ports} }} drop")
        )
    return chains


def _hook(name: str) -> str:
    return f"type filter hook {name} priority {_PRIORITY}"


def _from_zone(zone: _Members, gateway: ipaddress.IPv4Interface, *, is_open: bool) -> list[str]:
    # The node would route IPv4 between two ports of an open bridge; it never does that for IPv6.
    reachable = f"{zone.ipv4}, {gateway.ip}, {gateway.network.broadcast_address}"
    routed = [f"ip daddr {gateway.network} ip daddr != {{ {reachable} }} drop"] if is_open else []
    return [
        _UNTAGGED,
        f"ether saddr != {{ {zone.macs} }} drop",
        *routed,
        f"ip saddr {{ {zone.ipv4} }} accept",
        f"arp saddr ip {{ {zone.ipv4}, 0.0.0.0 }} arp saddr ether {{ {zone.macs} }} accept",
        f"{_ADVERTISED} != {{ {zone.advertised} }} {_NOT_LINK_LOCAL} drop",
        f"ip6 saddr {{ {zone.ipv6}, fe80::/10, :: }} accept",
        "drop",
    ]


def _from_outside(zones: _Members, *, is_open: bool) -> list[str]:
    return [
        'iifname != "sw*" accept',  # The hook is that of all bridges of the node.
        _UNTAGGED,
        f"ether saddr {{ {zones.macs} }} drop",
        f"ip saddr {{ {zones.ipv4} }} drop",
        *([f"ip daddr {{ {zones.ipv4} }} drop"] if is_open else []),
        f"arp saddr ip {{ {zones.ipv4} }} drop",
        f"ip6 saddr {{ {zones.ipv6} }} drop",
        f"{_ADVERTISED} {{ {zones.advertised} }} drop",
    ]


class Zones:
    """Keeps the rules of one bridge. A container is in them for as long as its link may exist."""

    def __init__(self, instance: Instance) -> None:
        """Begin without zones, and leave the kernel as it is."""
        self._table = Table("bridge", f"{instance.table}_zones")
        self._is_open = instance.is_open
        self._gateway: ipaddress.IPv4Interface | None = None
        self._collections: dict[ContainerID, str] = {}
        self._owners: dict[ContainerID, Owner] = {}
        # What the kernel has, as far as is known; None after a failure.
        self._in_force: Mapping[ContainerID, Owner] | None = {}
        self._chains: list[Chain] = []
        self._lock = asyncio.Lock()

    def assign(self, container_id: ContainerID, collection: str) -> None:
        """Note the collection of a container, before `start` or `add` gets it.

        A later one takes effect with the next change or check.
        """
        if container_id in self._owners and self._collections[container_id] != collection:
            self._in_force = None
        self._collections[container_id] = collection

    async def start(self, gateway: ipaddress.IPv4Interface | None, owners: Iterable[Owner]) -> None:
        """Set the rules for exactly these containers, whatever an earlier daemon has left."""
        self._gateway, known = gateway, self._collections
        self._owners = {o.container_id: o for o in owners if o.container_id in known}
        self._collections = {key: known[key] for key in self._owners}
        self._in_force = None
        await self._apply()

    async def add(self, owner: Owner) -> None:
        """Put a container into its zone, if it has one, before its link is created.

        Raises:
            RuntimeFailedError: the kernel refused, so the container must not be connected.
        """
        if owner.container_id in self._collections:
            self._owners[owner.container_id] = owner
        await self._apply()

    async def remove(self, container_ids: Iterable[ContainerID]) -> None:
        """Forget containers whose links are gone, before others get their addresses."""
        for container_id in container_ids:
            self._owners.pop(container_id, None)
            self._collections.pop(container_id, None)
        await self._apply()

    async def check(self) -> bool:
        """Write the rules again if another program has changed them; tell whether it has."""
        await self._apply()
        async with self._lock:
            return bool(self._chains) and await self._write(self._chains)

    async def _apply(self) -> None:
        if self._in_force == self._owners and not self._lock.locked():
            return
        async with self._lock:
            wanted = dict(self._owners)
            if wanted == self._in_force:
                return  # Containers that start together share a change.
            zones: dict[str, list[Owner]] = {}
            for container_id, owner in sorted(wanted.items()):
                zones.setdefault(self._collections[container_id], []).append(owner)
            chains = []
            if self._gateway is not None:
                chains = await asyncio.to_thread(
                    zone_chains, list(zones.values()), self._gateway, is_open=self._is_open
                )
            self._in_force = None
            await self._write(chains)
            self._in_force, self._chains = wanted, chains

    async def _write(self, chains: Sequence[Chain]) -> bool:
        def write() -> bool:
            if self._table.has(chains):
                return False
            with closing_soon(open_nft()) as nft:
                self._table.write(nft, chains)
            return True

        try:
            return await uncancelled(in_new_thread(write))
        except (OSError, NftError) as error:
            raise RuntimeFailedError(
                f"cannot isolate the containers of different collections: {reason_of(error)}; "
                "this needs a kernel with CONFIG_NF_TABLES_BRIDGE"
            ) from error
