"""Connects containers to the node's bridge, the cluster's networks and the resolver.

The order matters: a container first gets its network namespace, then joins its networks, and then
can resolve names. It is disconnected in the opposite order. A container without networks of the
cluster is only on the node's bridge, and uses the host's name servers.

These steps take milliseconds, unless the kernel does not answer, for example because another
program holds its lock for network interfaces. Then they fail after a while; see `disk.steps`.
"""

from __future__ import annotations

import asyncio
import ipaddress
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from functools import partial
from types import MappingProxyType
from typing import Any, Protocol, override

import msgspec
import structlog

from disk.steps import BlockingSteps
from overlay.api import Attachment, NodeNetwork, Overlays, PortKey, PublishedPort
from overlay.macvlan.arp import Claim
from overlay.macvlan.devices import own_addresses
from proto.errors import NotFoundError, RuntimeFailedError, UnavailableError
from proto.ids import ContainerID, NetworkID, NodeID
from proto.networking.examination import (
    ExaminationResult,
    ListenersExamination,
    NetworkExamination,
    OverlayExamination,
    PathExamination,
)
from proto.networking.networks import (
    MeshPort,
    NetworkPlace,
    NetworkUpdate,
    OverlayNetwork,
    OverlayPeer,
)
from proto.system.waiting import Changes
from resolver.api import Asker, Resolver
from worker.network.nodemade import NodeMadeNetworks
from worker.network.reach.fence import Fence
from worker.network.reach.policy import Scope
from worker.runtime.networktypes import NOBODY, NameSettings, NetworkFigures
from worker.runtime.spec import hostdns

__all__ = [
    "FORMER_SECONDS_MAX",
    "NETWORK_SECONDS_MAX",
    "NOBODY",
    "STEP_SECONDS_MAX",
    "ContainerNetworks",
    "NameSettings",
    "NetworkFigures",
    "Networking",
]

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

STEP_SECONDS_MAX = 60.0
"""The time limit of a step."""

FORMER_SECONDS_MAX = 10.0
"""How long a change that concerns all containers waits for an earlier one that has exceeded its
time limit."""

NETWORK_SECONDS_MAX = 10.0
"""How long a container waits for the managers' word of its network."""


_NODE = "the node's networks"
_PORTS = "the node's published ports"


class ContainerNetworks(Protocol):
    """Connects containers to networks. Calls for different containers may overlap.

    All calls but `update` end after a while, even if the kernel does not answer.
    """

    @property
    def gateway(self) -> ipaddress.IPv4Interface | None:
        """The address of the node's bridge; None before `start`."""

    def here(self) -> Sequence[OverlayNetwork]:
        """Return the cluster's networks that have a container on this node."""

    def mesh_ports(self) -> Iterable[MeshPort]:
        """Return the ports that services publish on all nodes."""

    def bridged(self) -> Sequence[Attachment]:
        """Return the places of containers on the node's bridge."""

    def confine(self, container_id: ContainerID, collection: str) -> None:
        """Name the collection of a container, before `start` or `attach`; see `NodeNetwork`."""

    def fence(self, container_id: ContainerID, scope: Scope) -> None:
        """Keep a container from the nodes; to be called before `start` or `attach`."""

    async def start(
        self,
        live: frozenset[ContainerID],
        node_id: NodeID,
        guests: Mapping[ContainerID, Attachment] = ...,
        avoided: Sequence[ipaddress.IPv4Network] = (),
    ) -> dict[ContainerID, Attachment]:
        """Adopt the networks of running containers, and remove those of all others.

        Guests are on another bridge of the node; see `NodeNetwork.start` for `avoided`.
        """

    async def attach(
        self,
        container_id: ContainerID,
        places: tuple[NetworkPlace, ...] = (),
        names: NameSettings = ...,
        *,
        guest: Attachment | None = None,
        namespace: str = "",
        interface: str = "",
    ) -> Attachment:
        """Connect a container to the node's bridge and to networks of the cluster; idempotent.

        `guest` is its place if it is on another bridge, and `namespace` the network namespace that
        it has if it runs already. There its link to the bridge is named `interface`. The caller
        sees to the DNS of a guest that is managed.
        """

    def resume_dns(
        self, container_id: ContainerID, places: tuple[NetworkPlace, ...], names: NameSettings
    ) -> None:
        """Give the DNS settings of a container that `start` has adopted; the next update uses them.

        Without them no other process of the resolver could take over, as after an upgrade.
        """

    async def place(
        self,
        container_id: ContainerID,
        places: tuple[NetworkPlace, ...],
        wanted: Mapping[NetworkID, tuple[str, ...]] = ...,
    ) -> tuple[NetworkPlace, ...]:
        """Choose a container's addresses where the managers leave that to the node.

        `wanted` are those that its user wants, without prefix length.
        """

    def chosen_addresses(self, container_id: ContainerID, network_id: NetworkID) -> tuple[str, ...]:
        """Return the addresses that the node has chosen for a container; empty if none."""

    async def detach(self, container_id: ContainerID) -> None:
        """Disconnect a container, and release its addresses; idempotent."""

    async def refuse_taken(self, ports: frozenset[PortKey]) -> None:
        """Refuse ports that another daemon on this machine has published."""

    async def publish(self, ports: tuple[PublishedPort, ...]) -> None:
        """Replace all published ports of the node."""

    async def update(self, update: NetworkUpdate) -> None:
        """Apply an update of the cluster's networks; return when kernel and resolver follow it."""

    async def examine(self, examination: OverlayExamination) -> ExaminationResult:
        """Test networks of the cluster; see `proto.networking.examination`."""

    async def ping_peers(self, peers: Sequence[OverlayPeer], seconds: float) -> set[NodeID]:
        """Wait for some seconds, and return the peers that have answered; may raise `OSError`."""

    async def figures(self) -> NetworkFigures:
        """Count what there is, and what has happened."""

    async def close(self) -> None:
        """Release all resources of this process; containers keep their networks."""

    async def destroy(self) -> None:
        """Remove all networks of this program from the kernel, as the node leaves its cluster."""


class Networking(ContainerNetworks):
    """Implements `ContainerNetworks` with the bridge, overlay and resolver; for one event loop."""

    def __init__(
        self,
        bridge: NodeNetwork,
        make_overlays: Callable[[NodeID], Overlays],
        make_resolver: Callable[[Callable[[], NetworkUpdate | None]], Resolver] | None,
        node_made: NodeMadeNetworks | None = None,
        nameservers: tuple[str, ...] = (),
        *,
        fence: Fence | None = None,
    ) -> None:
        """Create the object; `start` changes the kernel.

        Args:
            bridge: the node's NAT bridge.
            make_overlays: creates the overlay networks; called when the node has its ID.
            make_resolver: creates the resolver. It gets a function that returns everything that the
                node knows about its networks. None if all containers are managed guests.
            node_made: the networks of the swarm that the node makes by its own settings.
            nameservers: are asked for names outside of the cluster by containers that name none;
                empty means those of the host.
            fence: None if the containers' owner has its own.
        """
        self._fence = fence
        self._nameservers = nameservers
        self._node_made = node_made
        self._told: Changes[str] = Changes()
        self._bridge = bridge
        self._make_overlays = make_overlays
        self._make_resolver = make_resolver
        self._overlays: Overlays | None = None
        self._resolver: Resolver | None = None
        # The containers that may be on networks of the cluster. Others never wait for these.
        self._joined: set[ContainerID] = set()
        # The containers that are on another bridge.
        self._guests: set[ContainerID] = set()
        # The addresses outside that this node answers for until their containers do.
        self._claims: dict[ContainerID, list[Claim]] = {}
        self._bridged: dict[ContainerID, Attachment] = {}
        # The adopted containers of which the resolver's client has yet to be told.
        self._resumed: dict[ContainerID, tuple[tuple[NetworkPlace, ...], NameSettings]] = {}
        self._is_started = False
        self._steps = BlockingSteps("the kernel")

    async def _step[T](
        self,
        what: str,
        doing: str,
        work: Callable[[], Coroutine[Any, Any, T]],
        former_seconds_max: float = FORMER_SECONDS_MAX,
    ) -> T:
        """Await a change, and give up after a while; then the change goes on."""
        return await self._steps.run(
            what,
            doing,
            lambda: asyncio.create_task(work()),
            seconds_max=STEP_SECONDS_MAX,
            former_seconds_max=former_seconds_max,
        )

    async def _container_step[T](
        self, container_id: ContainerID, doing: str, work: Callable[[], Coroutine[Any, Any, T]]
    ) -> T:
        # It may wait long for an earlier one, as that holds nobody else.
        what = f"container {container_id[:12]}"
        return await self._step(what, doing, work, STEP_SECONDS_MAX)

    @property
    @override
    def gateway(self) -> ipaddress.IPv4Interface | None:
        return self._bridge.gateway

    @override
    def here(self) -> Sequence[OverlayNetwork]:
        if self._overlays is None or not self._is_started:
            return ()
        return tuple(self._overlays.state.networks.values())

    @override
    def mesh_ports(self) -> Iterable[MeshPort]:
        return () if self._overlays is None else self._overlays.state.ports.values()

    @override
    def bridged(self) -> Sequence[Attachment]:
        return tuple(self._bridged.values())

    @override
    def confine(self, container_id: ContainerID, collection: str) -> None:
        self._bridge.confine(container_id, collection)

    @override
    def fence(self, container_id: ContainerID, scope: Scope) -> None:
        assert self._fence is not None
        self._fence.add(container_id, scope)

    @override
    async def start(
        self,
        live: frozenset[ContainerID],
        node_id: NodeID,
        guests: Mapping[ContainerID, Attachment] = NOBODY,
        avoided: Sequence[ipaddress.IPv4Network] = (),
    ) -> dict[ContainerID, Attachment]:
        """Adopt the networks of running containers; see `NodeNetwork.start`."""
        return await self._step(
            _NODE, "were being adopted", lambda: self._start(live, node_id, guests, avoided)
        )

    async def _start(
        self,
        live: frozenset[ContainerID],
        node_id: NodeID,
        guests: Mapping[ContainerID, Attachment],
        avoided: Sequence[ipaddress.IPv4Network],
    ) -> dict[ContainerID, Attachment]:
        if self._overlays is not None:
            await self._close()  # An earlier start has ended after its caller had given up.
        overlays = self._overlays = self._make_overlays(node_id)

        def known() -> NetworkUpdate | None:
            return overlays.state.complete_or_none()

        self._resolver = self._make_resolver and self._make_resolver(known)
        if self._fence is not None:
            await self._fence.start(live)
        attached = await self._bridge.start(live, avoided)
        joined = {**attached, **guests}
        self._joined, self._guests = set(joined), guests.keys() - attached.keys()
        self._bridged, self._resumed = dict(attached), {}
        if self._node_made is not None:
            self._node_made.adopt(joined)
        await overlays.start(joined)
        self._is_started = True
        if self._resolver is not None:
            await self._resolver.start(frozenset(joined))
        return attached

    @override
    async def attach(
        self,
        container_id: ContainerID,
        places: tuple[NetworkPlace, ...] = (),
        names: NameSettings = NameSettings(),  # noqa: B008 -- frozen
        *,
        guest: Attachment | None = None,
        namespace: str = "",
        interface: str = "",
    ) -> Attachment:
        """Connect a container to its networks; idempotent.

        Raises:
            SwarmError: the kernel refuses or does not answer, or a network is unknown. The caller
                then has to call `detach` until that succeeds.
        """
        return await self._container_step(
            container_id,
            "was being connected to its networks",
            lambda: self._attach(container_id, places, names, guest, (namespace, interface)),
        )

    async def _attach(
        self,
        container_id: ContainerID,
        places: tuple[NetworkPlace, ...],
        names: NameSettings,
        guest: Attachment | None,
        where: tuple[str, str],
    ) -> Attachment:
        namespace, interface = where
        attachment = guest
        if attachment is None:
            if self._fence is not None and container_id in self._fence:
                await self._fence.apply()
            attach = partial(self._bridge.attach, container_id, namespace)
            attachment = await (attach(interface=interface) if interface else attach())
            self._bridged[container_id] = attachment
            if self._overlays is not None:
                await self._overlays.note_bridged(container_id, attachment.address)
        elif container_id not in self._bridged:
            self._guests.add(container_id)
        has_resolver = self._make_resolver is not None and not attachment.is_managed
        if not places and not (has_resolver and self._needs_forwarder(names)):
            return attachment
        if self._overlays is None or not self._is_started:
            raise UnavailableError("this node's swarm networks have not started yet: try again")
        self._joined.add(container_id)
        if places:
            await self._overlays.join(attachment, places)
            self._release_claims(container_id)
        if has_resolver:
            await self._answer(attachment, places, names)
        return attachment

    def _needs_forwarder(self, names: NameSettings) -> bool:
        return not (names.servers or self._nameservers) and hostdns.needs_forwarder()

    async def _answer(
        self, attachment: Attachment, places: tuple[NetworkPlace, ...], names: NameSettings
    ) -> None:
        assert self._overlays is not None
        if self._resolver is None:
            return
        known = self._overlays.state.networks
        networks = tuple(place.network_id for place in places)
        await self._resolver.attach(
            Asker(
                container_id=attachment.container_id,
                netns_path=attachment.netns_path,
                networks=networks,
                is_internal=bool(places)
                and not attachment.is_wanted
                and all(known[one].is_internal for one in networks if one in known),
                servers=names.servers or self._nameservers,
                has_own_servers=bool(names.servers),
                search_domains=names.search_domains,
                links=names.links,
            )
        )

    @override
    def resume_dns(
        self, container_id: ContainerID, places: tuple[NetworkPlace, ...], names: NameSettings
    ) -> None:
        if container_id in self._bridged and (places or self._needs_forwarder(names)):
            self._resumed[container_id] = places, names

    async def _answer_resumed(self) -> None:
        while self._resumed:
            container_id, (places, names) = self._resumed.popitem()
            try:
                await self._answer(self._bridged[container_id], places, names)
            except RuntimeFailedError as error:
                # It may just be ending, which must not keep the others from their answers.
                log.warning(
                    "container_not_answered", container_id=container_id, reason=error.message
                )

    @override
    async def place(
        self,
        container_id: ContainerID,
        places: tuple[NetworkPlace, ...],
        wanted: Mapping[NetworkID, tuple[str, ...]] = MappingProxyType({}),
    ) -> tuple[NetworkPlace, ...]:
        """Choose a container's addresses where the managers leave that to the node.

        Raises:
            SwarmError: this node cannot have the network, or does not know it yet.
        """
        missing = [one.network_id for one in places if not one.addresses]
        own = self._node_made
        if own is None or not missing or self._overlays is None or self._resolver is None:
            return places
        for network_id in missing:
            await self._wait_for(own, network_id)
        occupied = await asyncio.to_thread(own_addresses)
        chosen = {}
        for one in missing:
            is_new = not own.addresses_of(container_id, one)
            while True:
                chosen[one] = own.place(container_id, one, wanted.get(one, ()), occupied)
                addresses = [text.partition("/")[0] for text in chosen[one].addresses]
                claim = Claim(own.parent_of(one), addresses if is_new else ())
                self._claims.setdefault(container_id, []).append(claim)
                found = await claim.probe()
                if not found:
                    break
                occupied |= found
                own.leave(container_id, one)
        await own.save()
        # Now names lead to the container, too.
        state = self._overlays.state
        update = msgspec.structs.replace(
            own.announced(missing), version=state.version, data_path_port=state.data_path_port
        )
        await self._overlays.update(update)
        await self._resolver.update(update)
        return tuple(chosen.get(one.network_id, one) for one in places)

    @override
    def chosen_addresses(self, container_id: ContainerID, network_id: NetworkID) -> tuple[str, ...]:
        own = self._node_made
        return () if own is None else own.addresses_of(container_id, network_id)

    async def _wait_for(self, own: NodeMadeNetworks, network_id: NetworkID) -> None:
        """Wait for the managers' update with a network, which may come after the container."""
        try:
            async with asyncio.timeout(NETWORK_SECONDS_MAX):
                while not own.is_told(network_id):
                    await self._told.next(_NODE)
        except TimeoutError as error:
            raise UnavailableError(
                f"this node has not received network {network_id} from the managers: it may have "
                "been removed"
            ) from error

    @override
    async def detach(self, container_id: ContainerID) -> None:
        await self._container_step(
            container_id,
            "was being disconnected from its networks",
            lambda: self._detach(container_id),
        )

    def _release_claims(self, container_id: ContainerID) -> None:
        for claim in self._claims.pop(container_id, ()):
            claim.release()

    async def _detach(self, container_id: ContainerID) -> None:
        self._resumed.pop(container_id, None)
        self._release_claims(container_id)
        if container_id in self._joined and self._overlays is not None:
            if self._resolver is not None:
                await self._resolver.detach(container_id)
            await self._overlays.leave(container_id)
            self._joined.discard(container_id)
        if self._node_made is not None and self._node_made.has(container_id):
            self._node_made.release(container_id)
            await self._node_made.save()
        if container_id in self._guests:
            self._guests.discard(container_id)
        else:
            if self._overlays is not None:
                await self._overlays.note_bridged(container_id, "")
            await self._bridge.detach(container_id)
            self._bridged.pop(container_id, None)
            if self._fence is not None:
                self._fence.remove(container_id)

    @override
    async def refuse_taken(self, ports: frozenset[PortKey]) -> None:
        await self._step(_PORTS, "were being read", lambda: self._bridge.refuse_taken(ports))

    @override
    async def publish(self, ports: tuple[PublishedPort, ...]) -> None:
        await self._step(_PORTS, "were being changed", lambda: self._bridge.publish(ports))

    @override
    async def update(self, update: NetworkUpdate) -> None:
        overlays, resolver = self._overlays, self._resolver
        assert overlays is not None
        if self._node_made is not None:
            update = self._node_made.completed(update)
            self._told.notify(_NODE)
        try:
            await overlays.update(update)
        finally:
            # The overlay networks repair themselves later, but names are only sent once.
            if resolver is not None:
                await resolver.update(msgspec.structs.replace(update, proxy_access=None))
        await self._answer_resumed()

    @override
    async def examine(self, examination: OverlayExamination) -> ExaminationResult:
        if self._overlays is None or not self._is_started:
            raise UnavailableError("this node's swarm networks have not started yet")
        if isinstance(examination, NetworkExamination):
            return await self._overlays.examine(examination)
        if isinstance(examination, PathExamination):
            return await self._overlays.probe_path(examination)
        from worker.network.tracing import listeners, trace  # noqa: PLC0415 -- late

        outlook = await self._overlays.outlook(examination.container_id)
        if outlook is None:
            short = examination.container_id[:12]
            raise NotFoundError("container", short, f"container {short} is not on a swarm network")
        if isinstance(examination, ListenersExamination):
            return await listeners(examination, outlook)
        return await trace(examination, outlook)

    @override
    async def ping_peers(self, peers: Sequence[OverlayPeer], seconds: float) -> set[NodeID]:
        assert self._overlays is not None
        return await self._overlays.ping_peers(peers, seconds)

    @override
    async def figures(self) -> NetworkFigures:
        overlays, resolver = self._overlays, self._resolver
        if overlays is None or resolver is None or not self._is_started:
            return NetworkFigures(repairs=self._bridge.repairs)
        state = overlays.state
        repairs = self._bridge.repairs + overlays.repairs
        counted = NetworkFigures(
            networks=len(state.networks),
            endpoints=sum(map(len, state.endpoints.values())),
            virtual_addresses=sum(
                bool(one.addresses) for group in state.services.values() for one in group.values()
            ),
            repairs=repairs,
        )
        queries, forwarded = await resolver.counts()
        return msgspec.structs.replace(counted, queries=queries, forwarded_queries=forwarded)

    @override
    async def close(self) -> None:
        try:
            await self._step(_NODE, "were being released", self._close)
        except RuntimeFailedError as error:
            log.warning("networks_not_closed", reason=error.message)

    async def _close(self) -> None:
        for container_id in list(self._claims):
            self._release_claims(container_id)
        overlays, resolver = self._overlays, self._resolver
        self._overlays = self._resolver = None
        self._is_started = False
        self._joined.clear()
        self._guests.clear()
        self._bridged.clear()
        if self._fence is not None:
            await self._fence.close()
        if resolver is not None:
            await resolver.close()
        if overlays is not None:
            await overlays.close()
        await self._bridge.close()

    @override
    async def destroy(self) -> None:
        await self._step(_NODE, "were being removed", self._destroy)

    async def _destroy(self) -> None:
        # This also works if the agent was never started: the networks of an earlier daemon are
        # found by their names.
        overlays = self._overlays or self._make_overlays(NodeID(""))
        resolver = self._resolver or (self._make_resolver and self._make_resolver(lambda: None))
        self._overlays = self._resolver = None
        self._is_started = False
        self._bridged.clear()
        if resolver is not None:
            await resolver.destroy()
        await overlays.destroy()
        await self._bridge.destroy()
        if self._fence is not None:
            await self._fence.close()
            await self._fence.start(())
