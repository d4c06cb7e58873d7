"""Connects stand-alone containers with the networks of their node, which has them for them alone.

`bridge` is there always. Its containers reach each other by address. Networks that users create
have names, too, and are kept apart from each other. In the kernel they are made as those of a
cluster with one node, and share another bridge for the way out of containers that are not on
`bridge`. Both bridges are others than that of tasks, so stand-alone containers and tasks reach each
other by published ports only.

Everything is made when the first container needs it. The kernel may not answer: see `disk.steps`.
"""

from __future__ import annotations

import asyncio
import hashlib
import ipaddress
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from functools import lru_cache, partial
from pathlib import Path
from typing import Any, TypeVar

import msgspec
import structlog

from disk import jobthread
from disk.replace import replace_file
from disk.steps import BlockingSteps
from overlay.api import Attachment, NodeNetwork, PublishedPort
from overlay.arp import answered
from overlay.ipam import AddressPools
from overlay.macvlan import ParentLinks, own_addresses
from overlay.parents import MODES, OPTION_PARENT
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
from proto.networks import NetworkPlace, NetworkUpdate
from proto.objects import AttachedContainer, Network, NetworkSpec, NodePort, SubnetConfig
from worker.addressing import (
    BRIDGE_NAME,
    HERE,
    JoinedNetwork,
    PlaceRequest,
    endpoints_of,
    new_network,
    place_request,
    placed,
    preferred_way_out,
    update_of,
)
from worker.networking import ContainerNetworks, NameSettings
from worker.runtime import hostdns
from worker.standalone.cluster import ClusterNetworks
from worker.standalone.configurations import (
    check_configuration,
    check_options,
    check_removal,
    configured,
)
from worker.standalone.hostports import has_address
from worker.standalone.record import Record
from worker.standalone.sharing import network_of
from worker.summary import NetworkMembership

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

STEP_SECONDS_MAX = 60.0
"""The time limit of a change of the bridge."""

_SHORT_ID_LENGTH = 12
"""The length of the IDs that clients show."""

T = TypeVar("T")

_BRIDGE = "the network bridge"
_PARENTS = "the parent interfaces of networks"
BRIDGE_ID = hashlib.sha256(b"bridge").hexdigest()
"""The ID of the network `bridge`, which is the same on all nodes."""


@lru_cache(maxsize=2)
def _bridge_at(gateway: ipaddress.IPv4Interface | None) -> Network:
    """Describe the network `bridge`; every description of a container asks for it."""
    subnets: tuple[SubnetConfig, ...] = ()
    if gateway is not None:
        subnets = (SubnetConfig(subnet=str(gateway.network), gateway=str(gateway.ip)),)
    options = {"com.docker.network.bridge.default_bridge": "true"}
    spec = NetworkSpec(name=BRIDGE_NAME, driver=BRIDGE_NAME, options=options)
    return Network(id=NetworkID(BRIDGE_ID), spec=spec, subnets=subnets)


class _PublishedPorts:
    """The published ports behind one bridge, by container."""

    def __init__(
        self, publish: Callable[[tuple[PublishedPort, ...]], Coroutine[Any, Any, None]]
    ) -> None:
        self._publish = publish
        self._lock = asyncio.Lock()
        self._ports: dict[ContainerID, tuple[PublishedPort, ...]] = {}

    async def replace(self, ports: Mapping[ContainerID, tuple[PublishedPort, ...]]) -> None:
        """Publish the ports of all containers."""
        self._ports = {one: found for one, found in ports.items() if found}
        await self._publish(self._all())

    async def change(self, container_id: ContainerID, ports: tuple[PublishedPort, ...]) -> None:
        """Publish exactly these ports of one container; if that fails, nothing has changed."""
        async with self._lock:
            former = self._ports.get(container_id, ())
            if ports == former:
                return
            self._set(container_id, ports)
            try:
                await self._publish(self._all())
            except BaseException:
                self._set(container_id, former)
                raise

    def __contains__(self, container_id: object) -> bool:
        """Whether ports of a container are published, or are just being withdrawn."""
        return container_id in self._ports

    def _set(self, container_id: ContainerID, ports: tuple[PublishedPort, ...]) -> None:
        self._ports[container_id] = ports
        if not ports:
            del self._ports[container_id]

    def _all(self) -> tuple[PublishedPort, ...]:
        return tuple(sorted(port for ports in self._ports.values() for port in ports))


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
    ) -> None:
        """Read the networks; nothing is changed before the first container.

        Args:
            file: has the networks that users have created.
            bridge: the network `bridge`.
            others: connects containers with networks that users have created.
            data_path_port: a UDP port that no cluster on this machine uses.
            occupied: returns the networks of the machine's routes and addresses.
            parents: makes the links that macvlan networks stand on.
            directories: where the containers of `bridge`, and of the others, have their namespaces.
            clock: the time.
            pools: where networks get their subnets.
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
        self._steps = BlockingSteps("the kernel")
        self._bridge_ports = _PublishedPorts(self._publish_on_bridge)
        self._other_ports = _PublishedPorts(self._others.publish)
        self._networks: dict[NetworkID, Network] = {one.id: one for one in _read(file)}
        self._places: dict[ContainerID, tuple[JoinedNetwork, ...]] = {}
        # Which of both may know a container, also after a failure.
        self._on_bridge: set[ContainerID] = set()
        self._on_others: set[ContainerID] = set()
        # The adopted places on the bridge, until the others are adopted, too.
        self._adopted: dict[ContainerID, Attachment] = {}
        self._has_others = False
        # The places on a bridge of containers that are on networks of the cluster.
        self._bridged: dict[ContainerID, Attachment] = {}
        self.cluster: ClusterNetworks | None = None
        # Returns the networks of the swarm that this node makes by some settings.
        self.users_in_swarm: Callable[[str], Sequence[str]] = lambda _: ()

    # --- the networks ---

    @property
    def gateway(self) -> ipaddress.IPv4Interface | None:
        """The address of the network `bridge` on the node; None while it does not exist."""
        return self._bridge.gateway

    def bridge(self) -> Network:
        """Describe the network `bridge`; it has a subnet as soon as a container was on it."""
        return _bridge_at(self.gateway)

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

    async def create(self, spec: NetworkSpec, network_id: NetworkID) -> None:
        """Create a network.

        Raises:
            ConflictError, InvalidError, ResourceExhaustedError: see `new_network`; or the network
                cannot have its parent link.
            DeniedError, NotFoundError: see `configurations`.
            RuntimeFailedError: the disk failed.
        """
        async with self._lock:
            if not self._has_others:
                await self._start_others({})
            # The containers of all these networks are on one bridge, too, by which they go out.
            way_out = self._others.gateway
            # A network with a parent link is usually one to which the node has routes.
            has_parent = spec.driver in MODES
            occupied = [] if has_parent else [*await asyncio.to_thread(self._occupied)]
            if way_out is not None:
                occupied.append(way_out.network)
            known = self.all()
            if spec.is_config_only:
                check_configuration(spec)
            spec = configured(spec, known)
            check_options(spec)
            made = new_network(
                *(spec, network_id, known, occupied), now=self._clock.wall(), pools=self._pools
            )
            if has_parent:
                await self._change_parents(lambda: self._parents.claim_for(made.spec, network_id))
            try:
                await self._store({**self._networks, network_id: made})
            except SwarmError:
                await self._keep_parents()
                raise
            if has_parent:
                # Whoever checks the links of networks has to know whose this one is.
                await self._tell()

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
            if network.id == BRIDGE_ID:
                raise DeniedError("bridge is a pre-defined network and cannot be removed")
            check_removal(network, self.all(), self.users_in_swarm(network.spec.name))
            if self.containers_on(network.id):
                raise ConflictError(
                    f"error while removing network: network {network.spec.name} id {network.id} "
                    "has active endpoints"
                )
            rest = {key: one for key, one in self._networks.items() if key != network.id}
            await self._store(rest)
            await self._tell()
            await self._keep_parents()
        return network

    async def _keep_parents(self) -> None:
        """Have the parent links that the networks need, and no others.

        Raises:
            SwarmError: the kernel refuses, or does not answer.
        """
        networks = self.known().networks
        await self._change_parents(lambda: self._parents.follow(networks))

    async def _change_parents(self, change: Callable[[], None]) -> None:
        try:
            await self._step("were being changed", lambda: asyncio.to_thread(change), _PARENTS)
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

    def _subnets(self) -> list[ipaddress.IPv4Network]:
        """Return the subnets of all networks, which the node's addresses do not show."""
        return [
            ipaddress.IPv4Network(part.subnet)
            for one in self._networks.values()
            if not one.spec.is_config_only
            for part in one.subnets
            if ":" not in part.subnet
        ]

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
        return {} if self.cluster is None else self.cluster.guests(self._bridged)

    async def adopt(self, live: Iterable[Record]) -> None:
        """Take over the places of running containers with their ports, and remove all others.

        After an error this may be called again, and goes on where it has stopped.

        Raises:
            SwarmError: the kernel refuses, or does not answer.
        """
        records = {one.id: one for one in live}
        if self.cluster is not None:
            self.cluster.adopt({one.id: one.attachments for one in records.values()})
        on_bridge = frozenset(one.id for one in records.values() if one.is_on_bridge)
        async with self._lock:
            await self._keep_parents()
            # A daemon that was killed may have left something of containers that never ran.
            has_bridge, has_others = map(_has_files, self._directories)
            if (on_bridge or has_bridge) and self._bridge.gateway is None:
                self._adopted = await self._step(
                    "was being adopted", lambda: self._bridge.start(on_bridge, self._subnets())
                )
                self._on_bridge = set(self._adopted)
                await self._bridge_ports.replace(_ports_of(self._adopted, records))
            self._places = {one.id: one.places for one in records.values() if one.places}
            on_others = {one.id for one in records.values() if one.places or one.attachments}
            is_needed = has_others or on_others - on_bridge | self._places.keys()
            if (is_needed or self._forwarded(records)) and not self._has_others:
                await self._start_others(records)
            self._keep_bridged(self._adopted, records)
            self._adopted = {}

    @staticmethod
    def _forwarded(live: Mapping[ContainerID, Record]) -> set[ContainerID]:
        """Return the containers on `bridge` that use the resolver to reach the host's DNS."""
        found = {one.id for one in live.values() if one.is_on_bridge and not one.attachments}
        return found if found and hostdns.needs_forwarder() else set()

    async def _start_others(self, live: Mapping[ContainerID, Record]) -> None:
        known = self._places.keys() | self._forwarded(live)
        guests = {one: place for one, place in self._adopted.items() if one in known}
        abroad = {one.id for one in live.values() if one.attachments}
        own = frozenset((self._places.keys() | abroad) - self._on_bridge)
        attached = await self._others.start(own, HERE, guests, self._subnets())
        self._has_others = True
        self._on_others = {*attached, *guests}
        self._keep_bridged(attached, live)
        await self._tell()
        await self._other_ports.replace(_ports_of(attached, live))

    def _keep_bridged(
        self, attached: Mapping[ContainerID, Attachment], live: Mapping[ContainerID, Record]
    ) -> None:
        found = {key: one for key, one in attached.items() if key in live and live[key].attachments}
        self._bridged |= found

    async def place_all(
        self, container_id: ContainerID, requests: Sequence[PlaceRequest], names: tuple[str, ...]
    ) -> tuple[tuple[JoinedNetwork, ...], tuple[AttachedContainer, ...]]:
        """Choose a container's addresses on its networks, or have the managers choose them.

        Returns:
            Its places on networks of this node, and those on networks of the cluster.

        Raises:
            NotFoundError: there is no such network.
            ConflictError: it names networks of both kinds, or is refused.
            SwarmError: see `placed` and `ClusterNetworks.place`.
        """
        own = [one for one in requests if self._has(one.network)]
        others = [one for one in requests if one not in own]
        if own and others:
            raise ConflictError(
                f"network {others[0].network} is swarm-scoped and {own[0].network} is local: a "
                "container cannot be on both kinds; disconnect it from one of them first"
            )
        if others and (self.cluster is None or not self.cluster.is_member):
            name = others[0].network
            raise NotFoundError("network", name, f"network {name} not found")
        places = await self._choose(container_id, own, names)
        if self.cluster is None:
            return places, ()
        return places, await self.cluster.place(container_id, others, names)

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
    ) -> Attachment | None:
        """Connect a container with the networks of its places, and perhaps `bridge`; idempotent.

        It leaves those that it has no place on any more.

        Args:
            container_id: the container.
            names: its settings for the resolver.
            is_on_bridge: whether it is on `bridge`.
            namespace: the network namespace of a running container.
            asked: what its user has said about `bridge`.

        Returns:
            Its place on the bridge by which it leaves the node; None without any network.

        Raises:
            SwarmError: the kernel refuses, or does not answer.
        """
        places = self._places.get(container_id, ())
        cluster = self.cluster
        is_abroad = cluster is not None and cluster.has(container_id)
        # One that is on networks of the cluster only has its way out by the others' bridge.
        needs_others = bool(places) or (is_abroad and not is_on_bridge)
        # The others' resolver forwards its queries to a name server on the host's loopback.
        needs_forwarder = is_on_bridge and not is_abroad and hostdns.needs_forwarder()
        async with self._lock:
            if is_on_bridge and self._bridge.gateway is None:
                nobody: frozenset[ContainerID] = frozenset()
                await self._step(
                    "was being created", lambda: self._bridge.start(nobody, self._subnets())
                )
            if (needs_others or needs_forwarder) and not self._has_others:
                await self._start_others({})
            await self._tell()
        is_moving = is_on_bridge != (container_id in self._on_bridge)
        if cluster is not None and (is_moving or not is_abroad):
            await cluster.disconnect(container_id)
        # A container leaves the node by one bridge only, so it leaves the other one first.
        if is_moving or not needs_others:
            await self._leave_others(container_id)
        if not is_on_bridge:
            await self._leave_bridge(container_id)
        guest: Attachment | None = None
        if is_on_bridge:
            self._on_bridge.add(container_id)
            guest = await self._step(
                "was being connected",
                lambda: self._bridge.attach(container_id, namespace, asked.mac),
                f"container {container_id[:12]}",
            )
        attachment = guest
        if needs_others or needs_forwarder:
            self._on_others.add(container_id)
            bridge = asked.gateway_priority if is_on_bridge else None
            way_out = preferred_way_out(places, self._networks, bridge)
            joined = tuple(
                NetworkPlace(
                    network_id=one.network_id,
                    addresses=one.addresses,
                    mac=one.mac,
                    is_way_out=one.network_id == way_out,
                )
                for one in places
            )
            attachment = await self._others.attach(
                container_id, joined, names, guest=guest, namespace=namespace
            )
        if cluster is not None and is_abroad:
            assert attachment is not None  # It is on one of the bridges.
            self._bridged[container_id] = attachment
            await cluster.attach(attachment, names)
        return attachment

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
        # Of one that is on both, the kernel may have only one half.
        has_both = record.is_on_bridge and bool(record.places)
        return record.id in self._on_bridge | self._on_others and not has_both

    async def detach(self, container_id: ContainerID) -> None:
        """Disconnect a container, and publish its ports no longer; idempotent.

        Raises:
            SwarmError: the kernel refuses, or does not answer.
        """
        if self.cluster is not None:
            await self.cluster.detach(container_id)
        self._bridged.pop(container_id, None)
        had_places = self._places.pop(container_id, ())
        await self._leave_others(container_id)
        await self._leave_bridge(container_id)
        if had_places:
            async with self._lock:
                await self._tell()

    async def _leave_others(self, container_id: ContainerID) -> None:
        if container_id in self._on_others:
            await self._other_ports.change(container_id, ())
            await self._others.detach(container_id)
            self._on_others.discard(container_id)

    async def _leave_bridge(self, container_id: ContainerID) -> None:
        if container_id in self._on_bridge:
            await self._bridge_ports.change(container_id, ())
            what = f"container {container_id[:12]}"
            await self._step(
                "was being disconnected", lambda: self._bridge.detach(container_id), what
            )
            self._on_bridge.discard(container_id)

    async def publish(
        self, container_id: ContainerID, ports: tuple[NodePort, ...], address: str
    ) -> None:
        """Publish exactly these ports of a container, which has this address on its bridge.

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
        table = self._bridge_ports if container_id in self._on_bridge else self._other_ports
        await table.change(container_id, _published(ports, address))

    def has_ports(self, container_id: ContainerID) -> bool:
        """Whether the node still has ports for a container, which may have ended."""
        return container_id in self._bridge_ports or container_id in self._other_ports

    async def close(self) -> None:
        """Release the resources of this process; containers keep their networks."""
        if self._bridge.gateway is not None:
            await self._step("was being released", self._bridge.close)
        if self._has_others:
            await self._others.close()

    async def _tell(self) -> None:
        """Tell the kernel and the resolver what there is; the caller holds the lock."""
        if self._has_others:
            await self._others.update(self.known())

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

    async def _publish_on_bridge(self, ports: tuple[PublishedPort, ...]) -> None:
        await self._step("was having its ports published", lambda: self._bridge.publish(ports))

    async def _step(
        self, doing: str, work: Callable[[], Coroutine[Any, Any, T]], what: str = _BRIDGE
    ) -> T:
        return await self._steps.run(
            what,
            doing,
            lambda: asyncio.create_task(work()),
            seconds_max=STEP_SECONDS_MAX,
            former_seconds_max=STEP_SECONDS_MAX,
        )


def _membership(
    network: Network, place: JoinedNetwork | None, settings: object
) -> NetworkMembership:
    addresses = () if place is None else place.addresses
    gateways = {":" in one.subnet: one.gateway for one in network.subnets}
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
        aliases=request.aliases,
        links=request.links,
        mac=place.mac or request.mac,
        gateway_priority=request.gateway_priority,
        options=asked.get("DriverOpts") or {},
        wanted_addresses=asked.get("IPAMConfig") or {},
    )


def _ports_of(
    attached: Mapping[ContainerID, Attachment], live: Mapping[ContainerID, Record]
) -> dict[ContainerID, tuple[PublishedPort, ...]]:
    return {one: _published(live[one].ports, place.address) for one, place in attached.items()}


def _has_files(directory: Path) -> bool:
    return directory.is_dir() and any(directory.iterdir())


def _published(ports: Iterable[NodePort], address: str) -> tuple[PublishedPort, ...]:
    return tuple(
        PublishedPort(
            published_port=port.published_port,
            protocol=port.protocol,
            target_port=port.target_port,
            backends=(address,),
            address=port.address,
        )
        for port in ports
    )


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
