"""Allocates the addresses of the node's bridge.

Pure. `choose_pool` picks a network that nothing on the node uses yet; `AddressPool` hands out its
addresses one after the other. Invariants (`AddressPool.check`): an address has one owner, an owner
one address; network, gateway and broadcast addresses are never handed out; a freed address comes
last in turn, so that a peer that still sends to the old owner does not reach a new one.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable, Iterator, Sequence

import msgspec

from proto.errors import InvalidError, ResourceExhaustedError
from proto.networking.networks import mesh_network
from proto.objects import DATA_PATH_PORT

# Docker's default address pools without 172.17.0.0/16, which dockerd takes for docker0, at the end.
CANDIDATES: tuple[ipaddress.IPv4Network, ...] = (
    *(ipaddress.IPv4Network(f"172.{second}.0.0/16") for second in range(18, 32)),
    ipaddress.IPv4Network("172.17.0.0/16"),
    *(ipaddress.IPv4Network(f"192.168.{third}.0/20") for third in range(0, 256, 16)),
)
# Docker's default bridge has the first, and AWS's default network the second.
_COMMON = (ipaddress.IPv4Network("172.17.0.0/16"), ipaddress.IPv4Network("172.31.0.0/16"))
SPARE_CANDIDATES = (*(pool for pool in reversed(CANDIDATES) if pool not in _COMMON), *_COMMON)
"""For bridges that Docker does not have: users' own subnets are rarely at this end."""
DEFAULT_BRIDGE_CANDIDATES = (ipaddress.IPv4Network("172.17.0.0/16"), *SPARE_CANDIDATES)
"""For the network `bridge`. Programs expect the node at 172.17.0.1, the address of docker0."""

# A route shorter than this is a default route in disguise (VPNs set 0.0.0.0/1 and 128.0.0.0/1).
_ROUTE_PREFIX_MIN = 8
# Network, gateway, one container, broadcast.
_POOL_PREFIX_MAX = 29
NETWORK_PREFIX_MAX = 30
"""The smallest IPv4 subnet that a user may give a network."""


class AddressPools(msgspec.Struct, frozen=True):
    """Where networks come from that no user names: bases with the prefix length of their parts.

    Without any, Docker's own are taken.
    """

    pools: tuple[tuple[str, int], ...] = ()

    @staticmethod
    def of(pools: Iterable[tuple[ipaddress.IPv4Network, int]]) -> AddressPools:
        """Take pools that an operator has chosen.

        Raises:
            InvalidError: the parts do not fit into their base, or are too small.
        """
        found = []
        for base, length in pools:
            if not base.prefixlen <= length <= _POOL_PREFIX_MAX:
                raise InvalidError(
                    f"address pool {base}: the subnet size must be {base.prefixlen} to "
                    f"{_POOL_PREFIX_MAX}, not {length}"
                )
            found.append((str(base), length))
        return AddressPools(tuple(found))

    def candidates(self) -> Iterator[ipaddress.IPv4Network]:
        """Yield the networks in order."""
        if not self.pools:
            yield from CANDIDATES
        for base, length in self.pools:
            yield from ipaddress.IPv4Network(base).subnets(new_prefix=length)


def first_free(
    candidates: Iterable[ipaddress.IPv4Network], occupied: Iterable[ipaddress.IPv4Network]
) -> ipaddress.IPv4Network | None:
    """Return the first candidate that overlaps with none of the node's routes and addresses."""
    taken = [network for network in occupied if network.prefixlen >= _ROUTE_PREFIX_MIN]
    return next((pool for pool in candidates if not any(map(pool.overlaps, taken))), None)


def choose_pool(
    requested: str,
    occupied: Sequence[ipaddress.IPv4Network],
    pools: AddressPools = AddressPools(),  # noqa: B008 -- frozen
    prefix_max: int = _POOL_PREFIX_MAX,
) -> ipaddress.IPv4Network:
    """Pick the bridge's network.

    Args:
        requested: a network in CIDR notation, or "" for the first candidate that is free.
        occupied: networks of the node's addresses and routes, without those of the bridge.
        pools: has the candidates.
        prefix_max: the prefix length of the smallest network that may be requested.

    Raises:
        InvalidError: the requested network is malformed, too small or in use.
        ResourceExhaustedError: none of the candidates is free.
    """
    taken = [network for network in occupied if network.prefixlen >= _ROUTE_PREFIX_MIN]
    if requested:
        pool = _parse(requested, prefix_max)
        conflict = next((network for network in taken if network.overlaps(pool)), None)
        if conflict is not None:
            raise InvalidError(
                f"address pool {pool} overlaps with the node's route or address {conflict}; "
                "choose another pool"
            )
        return pool
    if free := first_free(pools.candidates(), taken):
        return free
    if pools.pools:
        raise ResourceExhaustedError(
            "every subnet of the default address pools "
            f"({', '.join((base for base, _ in pools.pools))}) overlaps with a route or address "
            "of this node; specify a subnet, or start swarmd with another --default-address-pool"
        )
    raise ResourceExhaustedError(
        "every default address pool for containers (172.17-31.0.0/16, 192.168.0.0/16) overlaps "
        "with a route or address of this node; set a pool for the gateway bridge"
    )


def reported_networks(
    found: Iterable[ipaddress.IPv4Network], most: int
) -> tuple[ipaddress.IPv4Network, ...]:
    """Choose which networks of a node's addresses and routes the managers are told; sorted.

    Left out are those that are inside of others, default routes, and those that no network of
    containers may have anyway: of this machine alone, of multicast, and of the routing mesh.

    Args:
        found: the networks.
        most: how many are told; the largest ones are preferred.
    """
    mesh = mesh_network(DATA_PATH_PORT)
    wanted = {
        network
        for network in found
        if network.prefixlen >= _ROUTE_PREFIX_MIN
        and not (network.is_loopback or network.is_link_local or network.is_multicast)
        and not (network.is_reserved or network.overlaps(mesh))
    }
    merged = sorted(ipaddress.collapse_addresses(wanted), key=lambda one: (one.prefixlen, one))
    return tuple(sorted(merged[:most]))


def _parse(requested: str, prefix_max: int) -> ipaddress.IPv4Network:
    try:
        pool = ipaddress.IPv4Network(requested)
    except ValueError as error:
        raise InvalidError(f"address pool {requested!r} is not an IPv4 network: {error}") from error
    if pool.prefixlen > prefix_max:
        raise InvalidError(f"address pool {pool} is too small: use /{prefix_max} or larger")
    return pool


class AddressPool:
    """Hands out the addresses of one network, in turn."""

    def __init__(self, network: ipaddress.IPv4Network) -> None:
        self.network = network
        self.gateway = network.network_address + 1
        self._first = int(network.network_address) + 2
        self._last = int(network.broadcast_address) - 1
        self._next = self._first
        self._owner_of: dict[int, str] = {}
        self._address_of: dict[str, int] = {}

    def allocate(self, owner: str) -> ipaddress.IPv4Address:
        """Give `owner` the next free address; the one it has already, if any.

        Raises:
            ResourceExhaustedError: every address is in use.
        """
        known = self._address_of.get(owner)
        if known is not None:
            return ipaddress.IPv4Address(known)
        size = self._last - self._first + 1
        if len(self._owner_of) == size:
            raise ResourceExhaustedError(
                f"all {size} addresses of {self.network} are in use; remove containers from this "
                "node or set a larger pool for the gateway bridge"
            )
        address = self._next
        while address in self._owner_of:
            address = self._after(address)
        self._take(owner, address)
        return ipaddress.IPv4Address(address)

    def reserve(self, owner: str, address: ipaddress.IPv4Address) -> bool:
        """Record an address that `owner` has already.

        Returns:
            False, with nothing changed, when the address is outside the pool or another's, or
            when the owner has a different one.
        """
        number = int(address)
        if not self._first <= number <= self._last:
            return False
        if self._owner_of.get(number, owner) != owner:
            return False
        if self._address_of.get(owner, number) != number:
            return False
        self._take(owner, number)
        return True

    def release(self, owner: str) -> ipaddress.IPv4Address | None:
        """Free the owner's address; None when it had none."""
        address = self._address_of.pop(owner, None)
        if address is None:
            return None
        del self._owner_of[address]
        return ipaddress.IPv4Address(address)

    def check(self) -> None:
        """Assert every invariant of the module's first paragraph that can be seen from a state."""
        assert len(self._owner_of) == len(self._address_of)
        for owner, address in self._address_of.items():
            assert self._owner_of[address] == owner
            assert self._first <= address <= self._last
        assert self._first <= self._next <= self._last

    def _take(self, owner: str, address: int) -> None:
        self._owner_of[address] = owner
        self._address_of[owner] = address
        self._next = self._after(address)

    def _after(self, address: int) -> int:
        return self._first if address == self._last else address + 1
