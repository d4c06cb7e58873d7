"""Allocates addresses to tasks and services on their networks. Pure.

Which addresses are in use is read from the tasks, services and nodes in the store, by an index.
There is no second record that could differ from them, and a new leader knows as much as the old
one. The search for a free address begins at one that follows from the owner's ID. In a network that
is not nearly full, the first address tried is mostly free, and one that was just released is not
reused soon, while other nodes may still have it in their caches.
"""

from __future__ import annotations

import hashlib
import ipaddress
from collections.abc import Iterable, Sequence
from functools import lru_cache

import msgspec

from manager.allocator.fixed import holder_of, kept_addresses
from manager.store import View
from proto.errors import ConflictError, InvalidError, ResourceExhaustedError
from proto.ids import NetworkID, ServiceID
from proto.networking.fixed_addresses import IPAddress
from proto.objects import Network, NetworkAddresses, RetiringService, SubnetConfig

_HASH_BYTES = 8
# Parsing a subnet takes longer than finding a free address in it.
_CACHED_RANGES = 64


class Range(msgspec.Struct, frozen=True):
    """The addresses of a subnet that may be allocated.

    Attributes:
        is_ipv4: whether they are IPv4 addresses, else IPv6.
        prefix_length: the subnet's.
        first: the first address, as a number.
        last: the last address, as a number.
        reserved: addresses in between that may not be allocated.
    """

    is_ipv4: bool
    prefix_length: int
    first: int
    last: int
    reserved: frozenset[int]

    def address(self, number: int) -> IPAddress:
        """Return the address with this number."""
        return ipaddress.IPv4Address(number) if self.is_ipv4 else ipaddress.IPv6Address(number)

    def text(self, number: int) -> str:
        """Return an address as the store has it, such as `10.0.1.5/24`."""
        return f"{self.address(number)}/{self.prefix_length}"


def range_of(config: SubnetConfig) -> Range:
    """Return the addresses of a subnet that may be allocated.

    The network's own address, its broadcast address, the gateway and those that the spec reserves
    may not.
    """
    addresses = _parse_range(config.subnet, config.ip_range, config.gateway)
    if not config.reserved:
        return addresses
    reserved = {int(ipaddress.ip_address(address)) for address in config.reserved.values()}
    return msgspec.structs.replace(addresses, reserved=addresses.reserved | reserved)


@lru_cache(maxsize=_CACHED_RANGES)
def _parse_range(cidr: str, ip_range: str, gateway: str) -> Range:
    subnet = ipaddress.ip_network(cidr)
    part = ipaddress.ip_network(ip_range or cidr)
    reserved = {int(subnet.network_address), int(ipaddress.ip_address(gateway))}
    if subnet.version == 4:  # noqa: PLR2004 -- the version of the protocol
        reserved.add(int(subnet.broadcast_address))
    return Range(
        subnet.version == 4,  # noqa: PLR2004 -- the same
        subnet.prefixlen,
        int(part.network_address),
        int(part.broadcast_address),
        frozenset(reserved),
    )


class AddressAllocator:
    """Allocates addresses during one transaction, or one pass of the orchestrator.

    It remembers the addresses that it has allocated, because the view does not have them yet.
    In a transaction, a full network gains a subnet if it can (see `growth`).

    Attributes:
        growing: the full networks that could not grow only because the view is no transaction.
    """

    def __init__(self, view: View) -> None:
        """Allocate addresses that no task or service in `view` has."""
        self._view = view
        self._given: set[tuple[str, str]] = set()
        self._ranges: dict[tuple[str, str], Range] = {}
        self._exhausted: set[tuple[str, Range]] = set()
        self.growing: set[NetworkID] = set()
        self._kept: dict[str, dict[IPAddress, ServiceID]] = {}
        # The error message for each full network. A large one takes long to search, so it is
        # searched only once.
        self._full: dict[str, str] = {}

    def keep(self, network: Network, addresses: Iterable[IPAddress], service_id: ServiceID) -> None:
        """Keep addresses for the tasks of a service that is not in the view yet."""
        self._kept_on(network).update(dict.fromkeys(addresses, service_id))

    def _kept_on(self, network: Network) -> dict[IPAddress, ServiceID]:
        if network.id not in self._kept:
            self._kept[network.id] = kept_addresses(self._view, network.id)
        return self._kept[network.id]

    def allocate(
        self,
        network: Network,
        owner: str,
        wanted: Iterable[str] = (),
        service_id: str = "",
    ) -> NetworkAddresses:
        """Allocate an address of each IP version that a network has.

        Args:
            network: the network, which must not be one that is being removed.
            owner: the ID of the task, service or container that gets the addresses.
            wanted: addresses that it is to get, one for each family at most.
            service_id: the service of a task, which may want what is kept for its service.

        Raises:
            InvalidError: a wanted address is not in the network's subnet.
            ConflictError: it is taken.
            ResourceExhaustedError: a subnet has no free address; the message says what uses them.
        """
        if network.id in self._full and not wanted:
            raise ResourceExhaustedError(self._full[network.id])
        found = tuple(
            self._wanted(network, ranges, wanted, service_id) or self._find(network, ranges, owner)
            for ranges in self._ranges_of(network)
        )
        self._given |= {(network.id, address) for address in found}
        return NetworkAddresses(network_id=network.id, addresses=found)

    def _ranges_of(self, network: Network) -> list[list[Range]]:
        """Return the addresses of a network's subnets, by IP version."""
        found: dict[bool, list[Range]] = {}
        # It may have grown since the caller read it.
        for config in (self._view.networks.get(network.id) or network).subnets:
            key = (network.id, config.subnet)
            if key not in self._ranges:
                self._ranges[key] = range_of(config)
            found.setdefault(self._ranges[key].is_ipv4, []).append(self._ranges[key])
        return list(found.values())

    def _wanted(
        self, network: Network, ranges: Sequence[Range], wanted: Iterable[str], service_id: str
    ) -> str:
        """Return the wanted address of the subnets' IP version; "" if there is none."""
        for text in wanted:
            address = ipaddress.ip_address(text)
            if (address.version == 4) is not ranges[0].is_ipv4:  # noqa: PLR2004 -- the same
                continue
            subnets = {ipaddress.ip_network(r.text(r.first), strict=False): r for r in ranges}
            addresses = next((subnets[whole] for whole in subnets if address in whole), None)
            if addresses is None:
                raise InvalidError(
                    f"{address} is not in the subnet {' or '.join(map(str, subnets))} of network "
                    f"{network.spec.name}"
                )
            found = addresses.text(int(address))
            holder = holder_of(self._view, network.id, found)
            if self._kept_on(network).get(address, service_id) != service_id:
                holder = holder or "a service with fixed task addresses"
            if holder:
                raise ConflictError(f"Address already in use: {address}, by {holder}")
            if int(address) in addresses.reserved or (network.id, found) in self._given:
                raise ConflictError(f"Address already in use: {address}")
            return found
        return ""

    def _find(self, network: Network, ranges: Sequence[Range], owner: str) -> str:
        # The newest subnet has the most room.
        for addresses in reversed(ranges):
            if (network.id, addresses) not in self._exhausted:
                if found := self._free_in(network, addresses, owner):
                    return found
                self._exhausted.add((network.id, addresses))
        # Workers use `range_of`, and are not to load the store and the scheduler.
        from manager.allocator.growth import grow, obstacle  # noqa: PLC0415 -- see above
        from manager.store import Transaction  # noqa: PLC0415 -- the same

        remedy = "use a network with a larger --subnet"
        if ranges[0].is_ipv4:
            remedy = obstacle(self._view, self._view.networks.get(network.id) or network)
        if not remedy and isinstance(self._view, Transaction) and grow(self._view, network.id):
            return self._find(network, self._ranges_of(network)[0], owner)
        if not remedy:
            self.growing.add(network.id)
            remedy = "wait until it has gained another subnet"
        reason = self._full[network.id] = self._explain(network, ranges, remedy)
        raise ResourceExhaustedError(reason)

    def _free_in(self, network: Network, addresses: Range, owner: str) -> str:
        count = addresses.last - addresses.first + 1
        digest = hashlib.blake2b(owner.encode(), digest_size=_HASH_BYTES).digest()
        start = int.from_bytes(digest, "big") % count
        kept, retiring = self._kept_on(network), self._view.table(RetiringService)
        last_resort = ""
        for step in range(count):
            number = addresses.first + (start + step) % count
            if number in addresses.reserved or (kept and addresses.address(number) in kept):
                continue
            text = addresses.text(number)
            if (network.id, text) not in self._given and not self._is_taken(network, text):
                if not retiring.count("address", (network.id, text)):
                    return text
                last_resort = text  # The retiring service ends if its VIP is taken.
        return last_resort

    def _is_taken(self, network: Network, address: str) -> bool:
        key = (network.id, address)
        return bool(
            self._view.tasks.count("address", key)
            or self._view.services.count("address", key)
            or self._view.nodes.count("address", key)
        )

    def _explain(self, network: Network, ranges: Sequence[Range], remedy: str) -> str:
        tasks = self._view.tasks.count("address", (network.id, ""))
        services = self._view.services.count("address", (network.id, ""))
        alone = sum(
            one.network_id == network.id
            for node in self._view.nodes.find("address", (network.id, ""))
            for one in node.attachments
        )
        others = f", {_count(alone, 'standalone container')}" if alone else ""
        if fixed := len(self._kept_on(network)):
            others += f", {_count(fixed, 'fixed address', 'es')} reserved for services"
        total = sum(
            r.last - r.first + 1 - sum(r.first <= number <= r.last for number in r.reserved)
            for r in ranges
        )
        gateway = network.subnets[0 if ranges[0].is_ipv4 else -1].gateway
        return (
            f"network {network.spec.name} has no free IP address: all {total} are used, by "
            f"{_count(tasks, 'task')}{others} and {_count(services, 'service')} ({gateway} is the "
            f"gateway); remove some of them, or {remedy}"
        )


def _count(number: int, noun: str, ending: str = "s") -> str:
    return f"{number} {noun}{'' if number == 1 else ending}"
