"""Keeps the networks of a node's standalone containers, and the containers' addresses on them.

`bridge` always exists; its containers reach each other by address. Networks that users create have
DNS names too, and are isolated from each other. `connections` puts containers on them.

A bridge network is a Linux bridge (`overlay.bridges`). One that an earlier version has created is
an overlay network of this node alone, which its VNI shows. It becomes a Linux bridge once no
container is on it, if that changes neither its subnet nor what its options do.
"""

from __future__ import annotations

import asyncio
import hashlib
import ipaddress
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from functools import lru_cache, partial
from pathlib import Path
from typing import Any

import msgspec
import structlog

from disk import jobthread
from disk.replace import replace_file
from overlay.api import Attachment, NodeNetwork
from overlay.bridges import options as bridge_options
from overlay.bridges.devices import BridgePort
from overlay.bridges.driver import UserBridges
from overlay.bridges.options import Bridge, bridge_of, has_bridge_options
from overlay.gwbridge.ipam import AddressPools, first_free
from overlay.instance import Instance
from overlay.macvlan.arp import answered
from overlay.macvlan.devices import ParentLinks, own_addresses
from overlay.macvlan.parents import MODES, OPTION_PARENT
from proto.access.collections import ROOT
from proto.clock import Clock
from proto.errors import (
    ConflictError,
    DeniedError,
    NotFoundError,
    RuntimeFailedError,
    SwarmError,
    reason_of,
)
from proto.ids import ContainerID, NetworkID
from proto.networking.mtu import OPTION_MTU
from proto.networking.networks import NetworkUpdate
from proto.objects import (
    ALL_ADDRESSES,
    AttachedContainer,
    Network,
    NetworkSpec,
    NodePort,
    SubnetConfig,
)
from resolver.api import Asker
from resolver.client import ResolverProcess
from worker.network.addressing import (
    BRIDGE_NAME,
    JoinedNetwork,
    PlaceRequest,
    all_requests,
    as_linux_bridge,
    endpoints_of,
    is_linux_bridge,
    new_network,
    place_request,
    placed,
    seen_as,
    update_of,
)
from worker.network.networking import ContainerNetworks, NameSettings
from worker.network.reach.fence import Fence
from worker.network.reach.policy import KnownPolicy, Scope
from worker.runtime.spec import hostdns
from worker.standalone import layout
from worker.standalone.cluster import ClusterNetworks
from worker.standalone.configurations import (
    check_configuration,
    check_options,
    check_removal,
    configured,
)
from worker.standalone.connections import STEP_SECONDS_MAX, Connections, port_of
from worker.standalone.dns import ContainerDns
from worker.standalone.hostports import has_address
from worker.standalone.layout import ContainerInterface
from worker.standalone.netchecks import check_network
from worker.standalone.record import Record
from worker.standalone.sharing import network_of
from worker.task.summary import NetworkMembership

__all__ = ["BRIDGE_ID", "STEP_SECONDS_MAX", "StandaloneNetworks"]

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

_SHORT_ID_LENGTH = 12
"""The length of the IDs that clients show."""

_BRIDGES = "the bridges of networks"
_PARENTS = "the parent interfaces of networks"
BRIDGE_ID = hashlib.sha256(b"bridge").hexdigest()
"""The ID of the network `bridge`, which is the same on all nodes."""


@lru_cache(maxsize=2)
def _bridge_at(gateway: ipaddress.IPv4Interface | None, instance: Instance) -> Network:
    """Describe the network `bridge`; every description of a container asks for it."""
    subnets: tuple[SubnetConfig, ...] = ()
    if gateway is not None:
        subnets = (SubnetConfig(subnet=str(gateway.network), gateway=str(gateway.ip)),)
    options = {
        bridge_options.DEFAULT_BRIDGE: "true",
        bridge_options.ICC: str(instance.is_open).lower(),
        bridge_options.MASQUERADE: "true",
        bridge_options.HOST_BINDING: ALL_ADDRESSES,
        bridge_options.NAME: instance.bridge,
        OPTION_MTU: str(bridge_options.MTU_DEFAULT),
    }
    spec = NetworkSpec(name=BRIDGE_NAME, driver=BRIDGE_NAME, options=options)
    return Network(id=NetworkID(BRIDGE_ID), spec=spec, subnets=subnets)


class StandaloneNetworks:
    """The networks of a node's own containers."""

    def __init__(
        self,
        file: Path,
        *,
        bridge: NodeNetwork,
        others: ContainerNetworks,
        data_path_port: int,
        occupied: Callable[[], Sequence[ipaddress.IPv4Network]],
        parents: ParentLinks,
        directories: tuple[Path, Path],
        clock: Clock,
        pools: AddressPools = AddressPools(),  # noqa: B008 -- frozen
        instance: Instance = Instance(),  # noqa: B008 -- frozen
        nameservers: tuple[str, ...] = (),
        policy: KnownPolicy | None = None,
    ) -> None:
        """Read the networks; `adopt` changes the kernel.

        Args:
            file: has the networks that users have created.
            bridge: the network `bridge`.
            others: has the gateway interfaces, and the networks that are no Linux bridges.
            data_path_port: a UDP port that no cluster on this machine uses.
            policy: the node's, on what the containers of users may reach.
            occupied: returns the networks of the machine's routes and addresses.
            parents: makes the links that macvlan networks stand on.
            directories: those of `bridge` and of `others`, in the daemon's run directory.
            clock: the time.
            pools: where networks get their subnets.
            instance: the daemon's; `is_open` is said of the network `bridge`.
            nameservers: are asked by containers that name none; empty means those of the host.
        """
        self._file = file
        self._pools = pools
        self._bridge = bridge
        self._others = others
        self._data_path_port = data_path_port
        self._occupied = occupied
        self._parents = parents
        self._directories = directories
        self._clock = clock
        self._lock = asyncio.Lock()
        self._default = instance.of_bridge(is_open=instance.is_open)
        self._nameservers = nameservers
        self._networks: dict[NetworkID, Network] = {one.id: one for one in _read(file)}
        self._places: dict[ContainerID, tuple[JoinedNetwork, ...]] = {}
        self._is_adopted = self._wants_default = False
        run = directories[0].parent
        self.bridges = UserBridges(instance.of_user_bridges())
        self.dns = ContainerDns(partial(ResolverProcess, run / "names"))
        fence = Fence(instance.of_bridge(), policy or KnownPolicy(file.with_name("reach")))
        self._connections = Connections(
            bridge, others, self.bridges, run / "netns", self.subnets, fence=fence
        )
        # Returns the networks of the swarm that this node makes by some settings.
        self.users_in_swarm: Callable[[str], Sequence[str]] = lambda _: ()

    @property
    def cluster(self) -> ClusterNetworks | None:
        """The containers' places on networks of the swarm."""
        return self._connections.cluster

    @cluster.setter
    def cluster(self, cluster: ClusterNetworks | None) -> None:
        self._connections.cluster = cluster

    # --- the networks ---

    @property
    def gateway(self) -> ipaddress.IPv4Interface | None:
        """The address of the network `bridge` on the node; None while it does not exist."""
        return self._bridge.gateway

    def bridge(self) -> Network:
        """Describe the network `bridge`; it has a subnet as soon as it exists."""
        return _bridge_at(self.gateway, self._default)

    def all(self) -> tuple[Network, ...]:
        """Return the networks that users have created, the oldest first."""
        return tuple(sorted(self._networks.values(), key=lambda one: (one.created_at, one.id)))

    def find(self, name: str) -> Network:
        """Return the network with a name, an ID or the beginning of one.

        Raises:
            NotFoundError: there is none.
        """
        networks = [self.bridge(), *self._networks.values()]
        for one in networks:
            if name in {one.id, one.spec.name}:
                return one
        found = [one for one in networks if name and one.id.startswith(name)]
        if len(found) != 1:
            raise NotFoundError("network", name, f"network {name} not found")
        return found[0]

    async def create(
        self,
        spec: NetworkSpec,
        network_id: NetworkID,
        *,
        collection: str = ROOT,
        avoided: Sequence[ipaddress.IPv4Network] = (),
    ) -> None:
        """Create a network in a collection; its subnet overlaps with none of `avoided`.

        Raises:
            ConflictError, InvalidError, ResourceExhaustedError: see `new_network`; or the network
                cannot have its parent link.
            DeniedError, NotFoundError: see `configurations`.
            RuntimeFailedError: the disk failed.
        """
        if spec.driver == BRIDGE_NAME:
            await self.create_default()  # It has the first choice of a subnet.
        async with self._lock:
            known = self.all()
            if spec.is_config_only:
                check_configuration(spec)
            check_network(spec)
            spec = configured(spec, known)
            check_options(spec)
            # A network with a parent link is usually one to which the node has routes.
            has_parent = spec.driver in MODES
            nat = (bridge for bridge in (self.gateway, self._others.gateway) if bridge is not None)
            occupied = [*avoided, *(bridge.network for bridge in nat)]
            if not has_parent:
                occupied += _without_wider(await asyncio.to_thread(self._occupied), spec)
            network = new_network(
                *(spec, network_id, known, occupied), now=self._clock.wall(), pools=self._pools
            )
            network = msgspec.structs.replace(as_linux_bridge(network), collection=collection)
            if has_parent:
                await self._change_parents(
                    lambda: self._parents.claim_for(network.spec, network_id)
                )
            former = self._networks
            try:
                if is_linux_bridge(network):
                    await self._check_bridge(network)
                await self._store({**former, network_id: network})
                await self._follow(network)
                if is_linux_bridge(network):
                    await self._step(partial(self.bridges.require, network_id))
            except SwarmError:
                if network_id in self._networks:
                    await self._store(former)
                await self._follow(network)
                raise

    async def _check_bridge(self, network: Network) -> None:
        """Refuse a bridge whose options are not valid, or whose name or subnet is in use."""
        bridge = bridge_of(network)
        for other in self._linux_bridges():
            if other.name == bridge.name:
                raise ConflictError(
                    f"cannot create network {bridge.network}: conflicts with network "
                    f"{other.network}: networks have same bridge name"
                )
        await self._step(partial(self.bridges.check, bridge))

    def _linux_bridges(self) -> list[Bridge]:
        return [bridge_of(network) for network in self.all() if is_linux_bridge(network)]

    async def _follow(self, changed: Network) -> None:
        """Change the kernel after a network was added or removed; the caller holds the lock."""
        await self._tell()
        if is_linux_bridge(changed):
            await self._step(partial(self.bridges.follow, self._linux_bridges()))
        else:
            await self._keep_parents()

    async def _convert(self, networks: Iterable[Network]) -> None:
        """Turn idle networks of earlier versions into Linux bridges; the caller has the lock."""
        if not self._default.opens_firewalls:
            return  # The operator's rules name the interfaces that these networks use now.
        for network in networks:
            is_old = network.spec.driver == BRIDGE_NAME and not is_linux_bridge(network)
            if not is_old or has_bridge_options(network.spec) or self.containers_on(network.id):
                continue
            converted = as_linux_bridge(network)
            occupied = await asyncio.to_thread(self._occupied)
            if first_free(_ipv4_subnets([network]), occupied) is None:
                continue
            try:
                await self._check_bridge(converted)
                await self._store({**self._networks, network.id: converted})
            except SwarmError as error:
                log.info("network_not_converted", network=network.spec.name, reason=error.message)
            else:
                await self._follow(converted)
                log.info("network_converted", network=network.spec.name)

    async def _step[T](self, work: Callable[[], Coroutine[Any, Any, T]], what: str = _BRIDGES) -> T:
        return await self._connections.step("were being changed", work, what)

    async def remove(self, name: str) -> Network:
        """Remove a network without containers, and return it.

        Raises:
            NotFoundError: there is none.
            ConflictError: a container is on it.
            DeniedError: it is `bridge`, or other networks have their settings from it.
            RuntimeFailedError: the disk failed.
        """
        async with self._lock:
            network = self.find(name)
            self.check_unused(network)
            rest = {key: one for key, one in self._networks.items() if key != network.id}
            await self._store(rest)
            await self._follow(network)
        return network

    def check_unused(self, network: Network) -> None:
        """Raise the error with which `remove` would refuse a network."""
        if network.id == BRIDGE_ID:
            raise DeniedError("bridge is a pre-defined network and cannot be removed")
        check_removal(network, self.all(), self.users_in_swarm(network.spec.name))
        if self.containers_on(network.id):
            raise ConflictError(
                f"error while removing network: network {network.spec.name} id {network.id} "
                "has active endpoints"
            )

    async def _keep_parents(self) -> None:
        """Have the parent links that the networks need, and no others.

        Raises:
            SwarmError: the kernel refuses, or does not answer.
        """
        networks = self.known().networks
        await self._change_parents(lambda: self._parents.follow(networks))

    async def _change_parents(self, change: Callable[[], None]) -> None:
        try:
            await self._step(lambda: asyncio.to_thread(change), _PARENTS)
        except OSError as error:
            raise RuntimeFailedError(
                f"cannot change the parent interfaces of networks: {reason_of(error)}"
            ) from error

    def memberships(self, record: Record, *, is_up: bool) -> tuple[NetworkMembership, ...]:
        """Describe the networks of a container; without a process it has no addresses."""
        kind, _ = network_of(record.spec.host)
        if kind == "container":
            return ()
        if kind != "bridge":
            return (NetworkMembership(name=kind, network_id=kind),)
        found = []
        places = {one.network_id: one for one in record.places if is_up}
        for name, settings in endpoints_of(record.spec).items():
            if not self._has(name):
                # It is one of the cluster, or was removed while the container did not run.
                abroad = self.cluster and self.cluster.membership(record.id, name)
                found += [_as_asked(abroad, settings)] if abroad else []
                continue
            network = self.find(name)
            place = places.get(network.id)
            if network.id == BRIDGE_ID and is_up and record.address:
                place = JoinedNetwork(network.id, (record.address,), mac=record.mac)
            found.append(_membership(network, place, settings))
        return tuple(found)

    def containers_on(self, network_id: NetworkID) -> Mapping[ContainerID, JoinedNetwork]:
        """Return the running containers on a network, with their places."""
        return {
            container_id: place
            for container_id, places in self._places.items()
            for place in places
            if place.network_id == network_id
        }

    def subnets(self) -> list[ipaddress.IPv4Network]:
        """Return the IPv4 subnets of all networks, which the node's addresses may not show."""
        return _ipv4_subnets(self._networks.values())

    async def _store(self, networks: dict[NetworkID, Network]) -> None:
        data = msgspec.json.encode(list(networks.values()))
        try:
            self._file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            await asyncio.to_thread(replace_file, self._file, data)
        except OSError as error:
            raise RuntimeFailedError(f"cannot write {self._file}: {error.strerror}") from error
        self._networks = networks

    def canonical_name(self, name: str) -> str:
        """Return the name of a network that a container may join.

        A network of the cluster keeps the name by which it is called. Whether there is one is known
        when the container starts, since this node may have to ask a manager.

        Raises:
            NotFoundError: there is none, and this node is in no swarm.
            DeniedError: it only holds settings for other networks.
        """
        if self._has(name):
            network = self.find(name)
            if network.spec.is_config_only:
                raise DeniedError(
                    f"cannot create endpoint on configuration-only network {network.spec.name}: "
                    "create a network from it with --config-from, and connect to that"
                )
            return network.spec.name
        if self.cluster is None or not self.cluster.is_member:
            raise NotFoundError("network", name, f"network {name} not found")
        return name

    def names_of(self, name: str) -> frozenset[str]:
        """Return what a container's settings may call a network, which may be gone."""
        if self._has(name):
            network = self.find(name)
            return frozenset({network.spec.name, network.id})
        abroad = self.cluster.names_of(name) if self.cluster is not None else frozenset[str]()
        return abroad | {name}

    # --- containers ---

    def guests(self) -> Mapping[ContainerID, Attachment]:
        """Return the running containers on networks of the cluster, with their places here."""
        return {} if self.cluster is None else self.cluster.guests(self._connections.guests())

    async def adopt(self, live: Iterable[Record]) -> None:
        """Create the networks; take over the places of running containers, and remove all others.

        After an error this may be called again, and goes on where it has stopped.

        Raises:
            SwarmError: the kernel refuses, or does not answer.
        """
        records = {record.id: record for record in live}
        if self.cluster is not None:
            self.cluster.adopt({record.id: record.attachments for record in records.values()})
        async with self._lock:
            self._places = {key: record.places for key, record in records.items() if record.places}
            ports = [
                BridgePort(container_id=key, network_id=place.network_id)
                for key, places in self._places.items()
                for place in places
            ]
            try:
                await self._step(partial(self.bridges.start, self._linux_bridges(), ports))
            except SwarmError as error:
                if records:
                    raise
                # The daemon has to start anyway; the driver tries again.
                log.warning("bridge_networks_not_created", reason=error.message)
            found = {key: (record, self._interfaces_of(record)) for key, record in records.items()}
            for key, (record, interfaces) in found.items():
                for link in interfaces:
                    if link.kind == "bridge":
                        self.bridges.describe(
                            port_of(self.bridges, key, link, has_ports=bool(record.ports))
                        )
            await self._keep_parents()
            # A daemon that was killed may have left something of containers that never ran.
            await self._connections.adopt(found, self._directories)
            await self.dns.start(frozenset(records))
            await self._tell()
            await self._convert(self.all())
            self._is_adopted = True
        if self._wants_default or self._linux_bridges():
            await self.create_default()

    async def create_default(self) -> None:
        """Create the network `bridge` before its first container; a failure is only logged.

        Containers on other networks, and tasks, expect the node at its address.
        """
        self._wants_default = True
        if self._is_adopted and self.gateway is None:
            try:
                await self._connections.start_bridge()
            except SwarmError as error:
                log.warning("default_bridge_not_created", reason=error.message)

    async def leave_cluster(self) -> None:
        """Forget the swarm, and remove the network `bridge` if only its tasks have needed it.

        Raises:
            SwarmError: the kernel refuses.
        """
        if self.cluster is not None:
            self.cluster.left()
        self._wants_default = False
        if not self._networks:
            await self._connections.remove_unused_bridge()

    def _interfaces_of(self, record: Record) -> list[ContainerInterface]:
        requests = all_requests(record.spec)
        return self._interfaces(record.id, requests, is_on_bridge=record.is_on_bridge)

    def _interfaces(
        self, container_id: ContainerID, requests: Sequence[PlaceRequest], *, is_on_bridge: bool
    ) -> list[ContainerInterface]:
        """Describe the interfaces for a container's places, in the order of its requests."""
        asked = {request.network: request for request in requests}
        found = []
        if is_on_bridge:
            request = asked.get(BRIDGE_NAME, PlaceRequest(BRIDGE_NAME))
            found.append(ContainerInterface(kind="default", request=request))
        for place in self._places.get(container_id, ()):
            network = self._networks.get(place.network_id)
            if network is None:
                continue  # The file of the networks was damaged.
            name = network.spec.name
            request = asked.get(name, PlaceRequest(name, gateway_priority=place.gateway_priority))
            if bridge := self.bridges.get(network.id):
                found.append(layout.on_bridge(bridge, place, request))
                continue
            link = ContainerInterface(
                kind="overlay",
                request=request,
                network_id=network.id,
                addresses=place.addresses,
                mac=place.mac,
            )
            found.append(layout.on_network(link, seen_as(network)))
        if self.cluster is not None:
            found += self.cluster.interfaces(container_id, asked)
        order = {name: i for i, name in enumerate(asked)}
        return sorted(found, key=lambda link: order.get(link.request.network, len(order)))

    async def place_all(
        self,
        container_id: ContainerID,
        requests: Sequence[PlaceRequest],
        names: tuple[str, ...],
        pinned: Mapping[str, NetworkID] | None = None,
    ) -> tuple[tuple[JoinedNetwork, ...], tuple[AttachedContainer, ...]]:
        """Choose a container's addresses on its networks, or have the managers choose them.

        The names in `pinned` stand only for the networks with these IDs.

        Returns:
            Its places on networks of this node, and those on networks of the cluster.

        Raises:
            NotFoundError: there is no such network.
            ConflictError: it is refused.
            SwarmError: see `placed` and `ClusterNetworks.place`.
        """
        self._check_pinned(requests, pinned or {})
        own = [one for one in requests if self._has(one.network)]
        others = [one for one in requests if one not in own]
        if others and (self.cluster is None or not self.cluster.is_member):
            name = others[0].network
            raise NotFoundError("network", name, f"network {name} not found")
        if own:
            async with self._lock:
                await self._convert([self.find(request.network) for request in own])
            self._check_pinned(requests, pinned or {})
        places = await self._choose(container_id, own, names)
        if self.cluster is None:
            return places, ()
        return places, await self.cluster.place(container_id, others, names)

    def _check_pinned(
        self, requests: Iterable[PlaceRequest], pinned: Mapping[str, NetworkID]
    ) -> None:
        for name in (request.network for request in requests):
            if name in pinned and pinned[name] not in self._networks:
                raise NotFoundError(
                    "network",
                    name,
                    f"network {name} not found: it was removed; connect the container to a network "
                    "again, or recreate it",
                )

    async def _choose(
        self, container_id: ContainerID, requests: Sequence[PlaceRequest], names: tuple[str, ...]
    ) -> tuple[JoinedNetwork, ...]:
        """Choose a container's addresses as `place`, on networks outside those that nobody has."""
        if not any(self.find(one.network).spec.driver in MODES for one in requests):
            return self.place(container_id, requests, names)
        occupied = await asyncio.to_thread(own_addresses)
        former = self._places.get(container_id, ())
        while True:
            places = self.place(container_id, requests, names, occupied)
            new = [one for one in places if one not in former]
            found = await jobthread.begin(partial(self._answered, new))
            if not found:
                return places
            occupied |= found
            self._places[container_id] = former
            if not former:
                del self._places[container_id]

    def _answered(self, places: Iterable[JoinedNetwork]) -> frozenset[str]:
        """Return the addresses that other machines outside have. This blocks."""
        found: frozenset[str] = frozenset()
        for one in places:
            parent = self.find(one.network_id).spec.options.get(OPTION_PARENT)
            if parent:
                found |= answered(parent, (text.partition("/")[0] for text in one.addresses))
        return found

    def _has(self, name: str) -> bool:
        """Tell whether a name means a network of this node, and not one of the swarm."""
        try:
            network = self.find(name)
        except NotFoundError:
            return False
        # A short name may be that of a network of the swarm, and the beginning of an ID by chance.
        is_in_swarm = self.cluster is not None and self.cluster.is_member
        is_exact = name in {network.id, network.spec.name} or len(name) >= _SHORT_ID_LENGTH
        return is_exact or not is_in_swarm

    def place(
        self,
        container_id: ContainerID,
        requests: Iterable[PlaceRequest],
        names: tuple[str, ...],
        occupied: frozenset[str] = frozenset(),
    ) -> tuple[JoinedNetwork, ...]:
        """Choose a container's addresses on the networks that it wants to join, and keep them.

        Args:
            container_id: the container; places that it has stay.
            requests: the networks.
            names: the names that lead to it on each of them.
            occupied: addresses that it must not get.

        Raises:
            NotFoundError: there is no such network.
            SwarmError: see `placed`.
        """
        former = {one.network_id: one for one in self._places.get(container_id, ())}
        found: list[JoinedNetwork] = []
        for request in requests:
            network = self.find(request.network)
            others = self.containers_on(network.id).values()
            taken = occupied | {
                address.partition("/")[0] for one in others for address in one.addresses
            }
            macs = frozenset(one.link_address for one in (*others, *found))
            kept = former.get(network.id)
            found.append(kept or placed(network, request, names, taken, macs))
        self._places[container_id] = tuple(found)
        if not found:
            del self._places[container_id]
        return tuple(found)

    async def attach(
        self,
        container_id: ContainerID,
        names: NameSettings,
        *,
        is_on_bridge: bool,
        namespace: str = "",
        asked: PlaceRequest = PlaceRequest(BRIDGE_NAME),  # noqa: B008 -- frozen
        requests: Sequence[PlaceRequest] = (),
        has_ports: bool = False,
        collection: str = ROOT,
        scope: Scope | None = None,
    ) -> Attachment | None:
        """Connect a container with the networks of its places, and perhaps `bridge`; idempotent.

        It leaves those that it has no place on any more.

        Args:
            container_id: the container.
            names: its settings for the resolver.
            is_on_bridge: whether it is on `bridge`.
            namespace: the network namespace of a running container.
            asked: what its user has said about `bridge`, unless `requests` has that.
            requests: what its user has said about each network, in order.
            has_ports: whether it publishes ports.
            collection: its own; on `bridge` it reaches only containers of the same.
            scope: None unless it has to be kept from the nodes.

        Returns:
            Its namespace, with its place on `bridge` or that of its gateway interface if it has
            one of them; None without any network.

        Raises:
            SwarmError: the kernel refuses, or does not answer.
        """
        if all(request.network != BRIDGE_NAME for request in requests):
            requests = (*requests, asked)
        wanted = partial(self._interfaces, container_id, requests, is_on_bridge=is_on_bridge)
        async with self._lock:  # No network changes its kind from now on.
            await self._tell()
        if not wanted():
            await self.detach(container_id)
            return None
        attachment = await self._connections.attach(
            container_id,
            wanted,
            namespace=namespace,
            has_ports=has_ports,
            collection=collection,
            scope=scope,
        )
        await self._resolve(container_id, wanted(), names)
        return attachment

    async def resume(self, record: Record, names: NameSettings) -> None:
        """Tell the resolver of an adopted container, which another process may have to answer.

        Raises:
            SwarmError: the resolver cannot be started, or the container has ended.
        """
        await self._resolve(record.id, self._interfaces_of(record), names)

    async def _resolve(
        self,
        container_id: ContainerID,
        interfaces: Sequence[ContainerInterface],
        names: NameSettings,
    ) -> None:
        networks = tuple(link.network_id for link in interfaces if link.network_id)
        servers = names.servers or self._nameservers
        # On `bridge` alone, the resolver is only needed to forward to the host's name servers.
        if not networks and (not interfaces or servers or not hostdns.needs_forwarder()):
            await self.dns.detach(container_id)
            return
        asker = Asker(
            container_id=container_id,
            netns_path=str(self._connections.namespace_of(container_id)),
            networks=networks,
            is_internal=all(link.is_internal for link in interfaces if not link.is_of_cluster),
            servers=servers,
            has_own_servers=bool(names.servers),
            search_domains=names.search_domains,
            links=names.links,
        )
        await self.dns.attach(asker, [link.network_id for link in interfaces if link.is_of_cluster])

    async def rename(
        self, container_id: ContainerID, former: str, places: tuple[JoinedNetwork, ...], name: str
    ) -> None:
        """Let other names lead to a container.

        Raises:
            SwarmError: the resolver does not answer.
        """
        if self.cluster is not None:
            self.cluster.rename(container_id, former, name)
        if container_id in self._places:
            self._places[container_id] = places
            async with self._lock:
                await self._tell()

    def is_connected(self, record: Record) -> bool:
        """Tell whether an adopted container certainly has all its networks."""
        if not endpoints_of(record.spec):
            return True
        return self._connections.is_complete(record.id)

    async def detach(self, container_id: ContainerID) -> None:
        """Disconnect a container, and publish its ports no longer; idempotent.

        Raises:
            SwarmError: the kernel refuses, or does not answer.
        """
        await self.dns.detach(container_id)
        if self.cluster is not None:
            await self.cluster.detach(container_id)
        await self._connections.detach(container_id)
        if self._places.pop(container_id, ()):
            async with self._lock:
                await self._tell()

    def host_binding(self, container_id: ContainerID) -> str:
        """Return the node's address for a container's ports that name none; "" for all."""
        return self._connections.host_binding(container_id)

    def can_publish(self, container_id: ContainerID) -> bool:
        """Tell whether a connected container has an interface to which ports can lead."""
        return self._connections.can_publish(container_id)

    async def publish(
        self, container_id: ContainerID, ports: tuple[NodePort, ...], address: str = ""
    ) -> None:
        """Publish exactly these ports of a container; they lead to `address`, or its way out.

        Raises:
            ConflictError: a task, or another daemon on this machine, has one of them; or this node
                does not have the address at which it is to answer.
            SwarmError: the kernel refuses, or does not answer.
        """
        for port in ports:
            if port.address and not has_address(port.address):
                raise ConflictError(
                    f"failed to bind host port for {port.address}:{port.published_port}: cannot "
                    "assign requested address"
                )
        await self._connections.publish(container_id, ports, address)

    def has_ports(self, container_id: ContainerID) -> bool:
        """Whether the node still has ports for a container, which may have ended."""
        return self._connections.has_ports(container_id)

    async def close(self) -> None:
        """Release the resources of this process; containers keep their networks."""
        await self.bridges.close()
        await self.dns.close()
        await self._connections.close()

    async def _tell(self) -> None:
        """Tell the kernel and the resolver what there is; the caller holds the lock."""
        known = self.known()
        await self.dns.follow(known)
        networks = tuple(
            item for item in known.networks if not is_linux_bridge(self._networks[item.id])
        )
        await self._connections.follow(
            msgspec.structs.replace(known, networks=networks, endpoints=())
        )

    def known(self) -> NetworkUpdate:
        """Describe all networks and the containers on them."""
        # The resolver may be that of an earlier daemon, and has to see a larger number.
        version = int(self._clock.wall() * 1000)
        return update_of(
            self._networks.values(),
            self._places,
            version=version,
            data_path_port=self._data_path_port,
        )


def _membership(
    network: Network, place: JoinedNetwork | None, settings: object
) -> NetworkMembership:
    addresses = () if place is None else place.addresses
    is_closed = network.spec.is_internal and is_linux_bridge(network)
    gateways = {":" in net.subnet: net.gateway for net in network.subnets if not is_closed}
    address = next((one for one in addresses if ":" not in one), "")
    address6 = next((one for one in addresses if ":" in one), "")
    shown = NetworkMembership(
        name=network.spec.name,
        network_id=network.id,
        address=address,
        gateway=gateways.get(False, "") if address else "",
        address6=address6,
        gateway6=gateways.get(True, "") if address6 else "",
        # With ipvlan it is that of the parent interface.
        mac="" if place is None or network.spec.driver == "ipvlan" else place.link_address,
        names=() if place is None else place.names,
    )
    return _as_asked(shown, settings)


def _as_asked(place: NetworkMembership, settings: object) -> NetworkMembership:
    """Add what the container's user has said about the network."""
    asked = settings if isinstance(settings, dict) else {}
    request = place_request(place.name, settings)
    return msgspec.structs.replace(
        place,
        # Docker's order: the container's name, its aliases, the others.
        names=tuple(dict.fromkeys((place.names[0], *request.aliases, *place.names)))
        if place.names
        else (),
        aliases=request.aliases,
        links=request.links,
        mac=place.mac or request.mac,
        gateway_priority=request.gateway_priority,
        options=asked.get("DriverOpts") or {},
        wanted_addresses=asked.get("IPAMConfig") or {},
    )


def _without_wider(
    occupied: Iterable[ipaddress.IPv4Network], spec: NetworkSpec
) -> list[ipaddress.IPv4Network]:
    """Leave out routes such as a VPN's 10.0.0.0/8, of which a user may give a network a part.

    The driver refuses a part of the subnet of an interface.
    """
    wanted = [config.subnet for config in spec.subnets if "." in config.subnet]
    subnets = [ipaddress.IPv4Network(text) for text in wanted if ":" not in text]
    return [
        network
        for network in occupied
        if not any(subnet != network and subnet.subnet_of(network) for subnet in subnets)
    ]


def _ipv4_subnets(networks: Iterable[Network]) -> list[ipaddress.IPv4Network]:
    return [
        ipaddress.IPv4Network(part.subnet)
        for network in networks
        if not network.spec.is_config_only
        for part in network.subnets
        if ":" not in part.subnet
    ]


def _read(file: Path) -> list[Network]:
    """Read the stored networks; a damaged file is kept under another name."""
    try:
        return msgspec.json.decode(file.read_bytes(), type=list[Network])
    except FileNotFoundError:
        return []
    except (OSError, msgspec.MsgspecError) as error:
        aside = file.with_name(f"{file.name}.damaged")
        log.error(  # noqa: TRY400 -- one line
            "networks_not_read", path=str(file), error=reason_of(error), set_aside_as=str(aside)
        )
        file.replace(aside)
        return []
