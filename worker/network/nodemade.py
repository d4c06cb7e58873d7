"""Completes networks of the swarm that each node makes by settings of its own.

Such a network (`docker network create --scope swarm --config-from lan -d macvlan NAME`) has a name
in the swarm, and nothing else: the subnet and the parent link are in the settings that the node has
under the name `lan`. So the node chooses the addresses of its containers, and keeps them in a file
for the next daemon. Other nodes do not learn them: a name leads to containers of the same node.
Where several nodes stand in one subnet outside, each needs an `--ip-range` of its own: an address
that is in use is noticed (`overlay.macvlan.arp`), but not one that two nodes choose at the same
moment.

Without such settings a node has no part of the network, and containers cannot join it there.
"""

from __future__ import annotations

import asyncio
import hashlib
import ipaddress
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

import msgspec
import structlog

from disk.replace import replace_file
from proto.errors import NotFoundError, RuntimeFailedError, SwarmError, reason_of
from proto.ids import ContainerID, NetworkID, TaskID, container_id_of
from proto.networking.networks import Endpoint, NetworkPlace, NetworkUpdate, OverlayNetwork
from proto.objects import Network
from worker.network.addressing import JoinedNetwork, PlaceRequest, made_from, placed, seen_as

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

_SPREAD_ADDRESSES_MIN = 2**32


class _Known(msgspec.Struct):
    """What the file has: the places of containers, by network."""

    places: dict[NetworkID, dict[ContainerID, JoinedNetwork]] = {}


class NodeMadeNetworks:
    """The part of these networks that is on this node.

    All methods but `save` are for the event loop, and wait for nothing.
    """

    def __init__(self, file: Path, own: Callable[[], Sequence[Network]]) -> None:
        """Read the places of an earlier daemon's containers.

        Args:
            file: keeps them.
            own: returns the node's own networks, with those that only hold settings.
        """
        self._file = file
        self._own = own
        self._told: dict[NetworkID, OverlayNetwork] = {}
        self._endpoints: dict[tuple[NetworkID, str], Endpoint] = {}
        self._saving = asyncio.Lock()
        try:
            self._known = msgspec.json.decode(file.read_bytes(), type=_Known)
        except FileNotFoundError:
            self._known = _Known()
        except msgspec.MsgspecError as error:
            # The addresses of containers that run now may be given to others.
            log.warning("container_places_lost", file=str(file), reason=reason_of(error))
            self._known = _Known()

    def adopt(self, live: Iterable[ContainerID]) -> None:
        """Forget the places of containers that are gone."""
        kept = set(live)
        for container_id in {one for each in self._known.places.values() for one in each} - kept:
            self.release(container_id)

    def completed(self, update: NetworkUpdate) -> NetworkUpdate:
        """Return the managers' update with what only this node knows, and without what it lacks."""
        if update.is_complete:
            self._told.clear()
            self._endpoints.clear()
        for network_id in update.removed_networks:
            self._told.pop(network_id, None)
        for key in update.removed_endpoints:
            self._endpoints.pop(key, None)
        self._told |= {one.id: one for one in update.networks if one.config_from}
        if not self._told:
            return update
        own = [one for one in update.endpoints if one.network_id in self._told]
        self._endpoints |= {(one.network_id, one.id): one for one in own}
        others = tuple(one for one in update.endpoints if one.network_id not in self._told)
        return msgspec.structs.replace(
            update,
            networks=tuple(
                seen
                for one in update.networks
                if (seen := self._seen(one) if one.config_from else one) is not None
            ),
            endpoints=(*others, *self._placed_endpoints(own)),
        )

    def is_told(self, network_id: NetworkID) -> bool:
        """Tell whether the managers have told this node of such a network."""
        return network_id in self._told

    def place(
        self,
        container_id: ContainerID,
        network_id: NetworkID,
        wanted: Sequence[str] = (),
        occupied: frozenset[str] = frozenset(),
    ) -> NetworkPlace:
        """Choose the addresses of a container, or return those that it has; then call `save`.

        Args:
            container_id: the container.
            network_id: the network.
            wanted: the addresses that its user wants, one of each family at most.
            occupied: addresses that it must not get.

        Raises:
            NotFoundError: this node has no settings for the network.
            SwarmError: another network of this node has the subnet, or no address is free.
        """
        places = self._known.places.setdefault(network_id, {})
        found = places.get(container_id)
        if found is None:
            network = self._made(self._told[network_id])
            others = [one for each in self._known.places.values() for one in each.values()]
            taken = occupied | {text.partition("/")[0] for one in others for text in one.addresses}
            request = PlaceRequest(
                network.spec.name,
                address=next((one for one in wanted if ":" not in one), ""),
                address6=next((ip for ip in wanted if ":" in ip), "")
                or _spread_ipv6(network, container_id),
            )
            found = places[container_id] = placed(network, request, (), taken)
        return NetworkPlace(network_id=network_id, addresses=found.addresses)

    def users_of(self, settings: str) -> list[str]:
        """Return the networks with containers here that are made by some settings."""
        return sorted(
            one.name
            for one in self._told.values()
            if one.config_from == settings and self._known.places.get(one.id)
        )

    def addresses_of(self, container_id: ContainerID, network_id: NetworkID) -> tuple[str, ...]:
        """Return the addresses of a container on a network; empty if it is not there."""
        place = self._known.places.get(network_id, {}).get(container_id)
        return () if place is None else place.addresses

    def has(self, container_id: ContainerID) -> bool:
        """Tell whether a container has a place on such a network."""
        return any(container_id in places for places in self._known.places.values())

    def parent_of(self, network_id: NetworkID) -> str:
        """Return the name of the node's link on which a network stands.

        Raises:
            SwarmError: this node cannot have the network.
        """
        parent = seen_as(self._made(self._told[network_id])).parent
        return "" if parent is None else parent.name

    def leave(self, container_id: ContainerID, network_id: NetworkID) -> None:
        """Give up a container's addresses on one network; then call `save`."""
        self._known.places.get(network_id, {}).pop(container_id, None)

    def release(self, container_id: ContainerID) -> None:
        """Give up the addresses of a container that is gone; then call `save`."""
        for places in self._known.places.values():
            places.pop(container_id, None)

    def announced(self, network_ids: Iterable[NetworkID]) -> NetworkUpdate:
        """Return an update with these networks and this node's containers on them.

        It is not one of the managers, so it has neither a version nor a data-path port.
        """
        told = [self._told[one] for one in network_ids]
        ids = {one.id for one in told}
        endpoints = [one for one in self._endpoints.values() if one.network_id in ids]
        return NetworkUpdate(
            version=0,
            networks=tuple(seen for one in told if (seen := self._seen(one)) is not None),
            endpoints=tuple(self._placed_endpoints(endpoints)),
        )

    def _placed_endpoints(self, endpoints: Iterable[Endpoint]) -> list[Endpoint]:
        """Return the endpoints that are on this node, with their addresses."""
        found = []
        for one in endpoints:
            # The ID of a stand-alone container's endpoint has its node before it.
            _, _, alone = one.id.partition("/")
            container_id = ContainerID(alone) if alone else container_id_of(TaskID(one.id))
            place = self._known.places.get(one.network_id, {}).get(container_id)
            if place is not None:
                addresses = tuple(text.partition("/")[0] for text in place.addresses)
                found.append(msgspec.structs.replace(one, addresses=addresses))
        return found

    def _seen(self, told: OverlayNetwork) -> OverlayNetwork | None:
        """Return a network as it is on this node; None if it cannot have it."""
        try:
            seen = seen_as(self._made(told))
        except SwarmError:
            return None
        return msgspec.structs.replace(
            told,
            subnets=seen.subnets,
            mtu=seen.mtu,
            is_internal=seen.is_internal,
            parent=seen.parent,
        )

    def _made(self, told: OverlayNetwork) -> Network:
        own = self._own()
        settings = next(
            (one for one in own if one.spec.is_config_only and one.spec.name == told.config_from),
            None,
        )
        if settings is None:
            raise NotFoundError(
                "network",
                told.config_from,
                f'configuration network "{told.config_from}" does not exist on this node: create '
                "it with --config-only, or use a constraint to keep services on network "
                f"{told.name} off this node",
            )
        return made_from(told, settings, [one for one in own if not one.spec.is_config_only])

    async def save(self) -> None:
        """Store the places for the next daemon.

        Raises:
            RuntimeFailedError: the disk failed.
        """
        async with self._saving:
            places = {key: one for key, one in self._known.places.items() if one}
            data = msgspec.json.encode(_Known(places))
            try:
                self._file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
                await asyncio.to_thread(replace_file, self._file, data)
            except OSError as error:
                raise RuntimeFailedError(f"cannot write {self._file}: {error.strerror}") from error


def _spread_ipv6(network: Network, container_id: ContainerID) -> str:
    """Derive an IPv6 address from a container's ID, as other nodes may use the same range.

    Returns:
        "" if the network has no range that is large enough to make a collision improbable.
    """
    for subnet in network.subnets:
        area = ipaddress.ip_network(subnet.ip_range or subnet.subnet)
        if ":" in subnet.subnet and area.num_addresses >= _SPREAD_ADDRESSES_MIN:
            number = int.from_bytes(hashlib.sha256(container_id.encode()).digest(), "big")
            # The lower half is left to routers and to addresses that users choose.
            half = area.num_addresses // 2
            return str(area[half + number % half])
    return ""
