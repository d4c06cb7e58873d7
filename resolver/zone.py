"""The resolver's copy of the cluster's names. Pure.

A name belongs to a network, and only containers on that network can resolve it. `Zone.update`
changes the copy by records, each of which replaces the record with the same key; the time for that
does not depend on the size of the copy.

Since every node holds a copy, it is made to take little memory. A record is one object. Its names,
in the binary form of DNS messages, are joined in one `bytes`, and its addresses (IPv4, IPv6 or
both) in another. IDs are `bytes` as well, which take less memory than text. The index of addresses
is made for the first query that needs it, and dropped at the next change.
"""

from __future__ import annotations

from resolver import message

TASKS = message.name_of("tasks")[:-1]
IPV4_BYTES, IPV6_BYTES = 4, 16

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    # The network's ID and name.
    NetworkRecord = tuple[str, str]
    # The network's ID; the service's ID, names and binary addresses.
    ServiceRecord = tuple[str, bytes, tuple[str, ...], bytes]
    # The network's ID; the endpoint's ID, names and binary addresses; the ID of the service whose
    # names resolve to this endpoint, b"" for none.
    EndpointRecord = tuple[str, bytes, tuple[str, ...], bytes, bytes]
    Records = tuple[
        tuple[NetworkRecord, ...], tuple[ServiceRecord, ...], tuple[EndpointRecord, ...]
    ]
    # The IDs of networks; then (network ID, ID) of services, and of endpoints.
    Keys = tuple[tuple[str, ...], tuple[tuple[str, bytes], ...], tuple[tuple[str, bytes], ...]]


class ZoneEndpoint:
    """A container on a network. `service` is the service whose names resolve to it, if any."""

    __slots__ = ("addresses", "names", "service")

    def __init__(self, names: bytes, addresses: bytes) -> None:
        self.names = names
        self.addresses = addresses
        self.service: ZoneService | None = None

    def found(self) -> list[bytes]:
        """Return the joined addresses that the endpoint's own names resolve to."""
        return [self.addresses]


class ZoneService:
    """A service on a network. `serving` are the endpoints that its names can resolve to."""

    __slots__ = ("addresses", "id", "names", "serving")

    def __init__(self, service_id: bytes) -> None:
        self.id = service_id
        self.names = b""
        self.addresses = b""
        # Most services have one task. Its endpoint is stored without a tuple, to save memory.
        self.serving: ZoneEndpoint | tuple[ZoneEndpoint, ...] = ()

    def found(self) -> list[bytes]:
        """Return the virtual address; without one (mode dnsrr), the addresses of the endpoints."""
        return [self.addresses] if self.addresses else self.found_tasks()

    def found_tasks(self) -> list[bytes]:
        """Return the addresses of the endpoints, which `tasks.NAME` resolves to."""
        return [endpoint.addresses for endpoint in _several(self.serving)]


Owner = ZoneEndpoint | ZoneService


def _several[T](one: T | tuple[T, ...]) -> tuple[T, ...]:
    """Return a tuple of values. To save memory, a single value is stored without a tuple."""
    return one if isinstance(one, tuple) else (one,)


def _one[T](several: tuple[T, ...]) -> T | tuple[T, ...]:
    """Return what to store for a tuple of values, so that `_several` gives the same tuple."""
    return several[0] if len(several) == 1 else several


class ZoneNetwork:
    """The names on one network.

    Attributes:
        name: the network's name in binary form.
        is_whole: whether all names on the network are known. Before that, no name can be denied.
    """

    __slots__ = ("_by_address", "_endpoints", "_names", "_services", "is_whole", "name")

    def __init__(self) -> None:
        self.name = b""
        self.is_whole = False
        self._services: dict[bytes, ZoneService] = {}
        self._endpoints: dict[bytes, ZoneEndpoint] = {}
        # Most names have one owner, which is stored without a tuple.
        self._names: dict[bytes, Owner | tuple[Owner, ...]] = {}
        self._by_address: dict[bytes, bytes] | None = None

    def set_service(self, service_id: bytes, names: bytes, addresses: bytes) -> None:
        """Add or change a service."""
        service = self._service(service_id)
        if service.names != names:
            self._unname(service, service_id)
            service.names = names
            self._name(service, service_id)
        service.addresses = addresses
        self._by_address = None

    def remove_service(self, service_id: bytes) -> None:
        """Remove a service and its names. Its endpoints keep their own names."""
        service = self._services.get(service_id)
        if service is not None:
            self._unname(service, service_id)
            service.names = service.addresses = b""
            self._drop_if_empty(service)
            self._by_address = None

    def set_endpoint(
        self, endpoint_id: bytes, names: bytes, addresses: bytes, serves: bytes
    ) -> None:
        """Add or change an endpoint.

        Args:
            endpoint_id: the key of the endpoint.
            names: the container's own names on this network, joined.
            addresses: its addresses, joined.
            serves: the ID of the service whose names resolve to the endpoint; b"" for none.
        """
        self.remove_endpoint(endpoint_id)
        endpoint = self._endpoints[endpoint_id] = ZoneEndpoint(names, addresses)
        self._name(endpoint, endpoint_id)
        if serves:
            service = endpoint.service = self._service(serves)
            service.serving = _one((*_several(service.serving), endpoint))

    def remove_endpoint(self, endpoint_id: bytes) -> None:
        """Remove an endpoint."""
        endpoint = self._endpoints.pop(endpoint_id, None)
        if endpoint is None:
            return
        self._by_address = None
        self._unname(endpoint, endpoint_id)
        service = endpoint.service
        if service is not None:
            others = (other for other in _several(service.serving) if other is not endpoint)
            service.serving = _one(tuple(others))
            self._drop_if_empty(service)

    def keep_only(self, services: set[bytes], endpoints: set[bytes]) -> None:
        """Remove all services and endpoints but these."""
        for endpoint_id in self._endpoints.keys() - endpoints:
            self.remove_endpoint(endpoint_id)
        for service_id in self._services.keys() - services:
            self.remove_service(service_id)

    def find(self, name: bytes) -> list[bytes] | None:
        """Return the joined addresses of each record with a name; None if no record has it.

        If a service and containers have the same name, the name resolves to the service alone.
        """
        owners = self._owners(name)
        if owners:
            services = [owner for owner in owners if isinstance(owner, ZoneService)]
            return [addresses for owner in services or owners for addresses in owner.found()]
        if not name.startswith(TASKS):
            return None
        services = [
            owner for owner in self._owners(name[len(TASKS) :]) if isinstance(owner, ZoneService)
        ]
        if not services:
            return None
        return [addresses for service in services for addresses in service.found_tasks()]

    def name_at(self, address: bytes) -> bytes | None:
        """Return the first name of the record that has an address, with the network's name."""
        if self._by_address is None:
            self._by_address = {
                single: owner.names
                for records in (self._services, self._endpoints)
                for owner in records.values()
                if owner.names
                for single in split(owner.addresses)
            }
        names = self._by_address.get(address)
        return None if names is None else next(split_names(names))[:-1] + self.name

    def check(self) -> None:
        """Verify that the index of names fits the records."""
        records: tuple[Owner, ...] = (*self._services.values(), *self._endpoints.values())
        for name in self._names:
            owners = {id(owner) for owner in self._owners(name)}
            assert owners == {id(one) for one in records if name in split_names(one.names)}
        for owner in records:
            for name in split_names(owner.names):
                assert owner in self._owners(name)
        endpoints = {id(endpoint) for endpoint in self._endpoints.values()}
        for service in self._services.values():
            assert service.names or service.serving
            for endpoint in _several(service.serving):
                assert endpoint.service is service
                assert id(endpoint) in endpoints

    def _service(self, service_id: bytes) -> ZoneService:
        """Return a service, and add it if needed: its endpoints may be known first."""
        service = self._services.get(service_id)
        if service is None:
            service = self._services[service_id] = ZoneService(service_id)
        return service

    def _drop_if_empty(self, service: ZoneService) -> None:
        if not service.names and not service.serving:
            del self._services[service.id]

    def _owners(self, name: bytes) -> tuple[Owner, ...]:
        owners = self._indexed_owners(name)
        endpoint = self._endpoints.get(_last_label(name))
        if endpoint is not None and name in split_names(endpoint.names):
            return (*owners, endpoint)
        return owners

    def _indexed_owners(self, name: bytes) -> tuple[Owner, ...]:
        return _several(self._names.get(name, ()))

    def _name(self, owner: Owner, owner_id: bytes) -> None:
        for name in self._names_to_index(owner, owner_id):
            # A record with a single name shares the object with the index, to save memory.
            key = owner.names if name == owner.names else name
            self._names[key] = _one((*self._indexed_owners(name), owner))

    def _unname(self, owner: Owner, owner_id: bytes) -> None:
        for name in self._names_to_index(owner, owner_id):
            others = tuple(other for other in self._indexed_owners(name) if other is not owner)
            if others:
                self._names[name] = _one(others)
            else:
                del self._names[name]

    @staticmethod
    def _names_to_index(owner: Owner, owner_id: bytes) -> Iterable[bytes]:
        """Return the names of an owner that the index `_names` needs.

        It does not need the full name of a task, which ends with the endpoint's ID: `_owners` finds
        the endpoint by that.
        """
        names = dict.fromkeys(split_names(owner.names))
        if isinstance(owner, ZoneService):
            return names
        return [name for name in names if _last_label(name) != owner_id]


class Zone:
    """The names on all networks of the node.

    Attributes:
        generation: a number that grows with every change, after which older answers are void.
        networks: the networks by their ID.
    """

    def __init__(self) -> None:
        self.generation = 0
        self.networks: dict[str, ZoneNetwork] = {}
        # While a complete copy arrives in parts: the services and endpoints that it has contained
        # so far, by network. All others are removed with its last part, and resolve until then.
        self._named: dict[str, tuple[set[bytes], set[bytes]]] | None = None

    def update(
        self,
        found: Records,
        gone: Keys,
        is_last: bool = True,  # noqa: FBT001, FBT002 -- as the request has it
        is_complete: bool = False,  # noqa: FBT001, FBT002 -- the same
    ) -> None:
        """Change the copy.

        Args:
            found: records to add, or to put in the place of the record with the same key.
            gone: keys of records to remove. None of them is in `found`.
            is_last: whether this is the last part of a change.
            is_complete: whether this is a part of a complete copy. All records that no part of it
                contains are removed with the last part.
        """
        self.generation += 1
        if is_complete and self._named is None:
            self._named = {}
        self._set(*found)
        self._remove(*gone)
        if is_last:
            self._end_change()

    def give_up_change(self) -> None:
        """Give up a complete copy of which the remaining parts will not come."""
        self._named = None

    def is_whole(self, network_ids: Iterable[str]) -> bool:
        """Return whether all names on these networks are known."""
        known = (self.networks.get(network_id) for network_id in network_ids)
        return all(network is not None and network.is_whole for network in known)

    def check(self) -> None:
        """Verify the indexes of all networks."""
        for network in self.networks.values():
            network.check()

    def _set(
        self,
        networks: tuple[NetworkRecord, ...],
        services: tuple[ServiceRecord, ...],
        endpoints: tuple[EndpointRecord, ...],
    ) -> None:
        for network_id, name in networks:
            self._network(network_id).name = message.name_of(name)
        for network_id, service_id, names, addresses in services:
            network = self._network(network_id)
            network.set_service(service_id, join_names(names), addresses)
            if self._named is not None:
                self._named[network_id][0].add(service_id)
        for network_id, endpoint_id, names, addresses, serves in endpoints:
            network = self._network(network_id)
            network.set_endpoint(endpoint_id, join_names(names), addresses, serves)
            if self._named is not None:
                self._named[network_id][1].add(endpoint_id)

    def _remove(
        self,
        networks: tuple[str, ...],
        services: tuple[tuple[str, bytes], ...],
        endpoints: tuple[tuple[str, bytes], ...],
    ) -> None:
        for network_id, service_id in services:
            if network_id in self.networks:
                self.networks[network_id].remove_service(service_id)
        for network_id, endpoint_id in endpoints:
            if network_id in self.networks:
                self.networks[network_id].remove_endpoint(endpoint_id)
        for network_id in networks:
            self.networks.pop(network_id, None)

    def _network(self, network_id: str) -> ZoneNetwork:
        """Return a network, and add it if needed: its records may come before its name."""
        if self._named is not None and network_id not in self._named:
            self._named[network_id] = (set(), set())
        network = self.networks.get(network_id)
        if network is None:
            network = self.networks[network_id] = ZoneNetwork()
        return network

    def _end_change(self) -> None:
        if self._named is not None:
            for network_id in self.networks.keys() - self._named.keys():
                del self.networks[network_id]
            for network_id, (service_ids, endpoint_ids) in self._named.items():
                self.networks[network_id].keep_only(service_ids, endpoint_ids)
            self._named = None
        for network in self.networks.values():
            network.is_whole = True


def split(addresses: bytes) -> Iterator[bytes]:
    """Yield the single addresses of a record."""
    rest = len(addresses) % IPV6_BYTES
    if rest:
        yield addresses[:rest]
    if len(addresses) > rest:
        yield addresses[rest:]


def split_names(names: bytes) -> Iterator[bytes]:
    """Yield the single names of a record."""
    start = at = 0
    while at < len(names):
        if names[at]:
            at += 1 + names[at]
        else:
            at += 1
            yield names[start:at]
            start = at


def _last_label(name: bytes) -> bytes:
    """Return the last label of a name; b"" for the root."""
    return (message.labels_of(name) or [b""])[-1]


def join_names(names: Iterable[str]) -> bytes:
    """Return names as a record has them, without those that are not valid in DNS."""
    return b"".join(message.names_of(names))
