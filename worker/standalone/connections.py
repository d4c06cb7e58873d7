"""Creates and removes the interfaces of standalone containers, and publishes their ports.

`layout` decides; this shell carries it out with the owner of each kind of network. A container's
namespace comes first and goes last. Its routes are set after all interfaces exist, since each owner
knows only its own. The kernel may not answer: see `disk.steps`.
"""

from __future__ import annotations

import asyncio
import ipaddress
from collections.abc import Callable, Collection, Coroutine, Iterable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from disk.steps import BlockingSteps
from overlay.api import Attachment, NodeNetwork, PublishedPort
from overlay.bridges import sandbox
from overlay.bridges.devices import BridgePort
from overlay.bridges.driver import UserBridges, in_kernel
from overlay.bridges.rules import ExposedPorts
from overlay.kernel import netns
from proto.access.collections import ROOT
from proto.ids import ContainerID
from proto.networking.networks import NetworkPlace, NetworkUpdate
from proto.objects import ALL_ADDRESSES6, NodePort
from proto.system.paths import is_directory
from worker.network.addressing import HERE
from worker.network.networking import ContainerNetworks
from worker.network.reach.fence import Fence
from worker.network.reach.policy import Scope
from worker.standalone import layout
from worker.standalone.cluster import ClusterNetworks
from worker.standalone.layout import ContainerInterface
from worker.standalone.publishing import Backends, PortTable, published
from worker.standalone.record import Record

STEP_SECONDS_MAX = 60.0
"""The time limit of a change of the bridge."""


_BRIDGE = "the network bridge"
_IPV4, _IPV6 = 4, 6


class _Connected(msgspec.Struct):
    """What a container may have in the kernel, also after a failure.

    Attributes:
        nat: its place on the default bridge, or that of its gateway interface.
        is_on_bridge, has_gateway: whether it has that interface.
        has_local: whether it is on the node's own macvlan, ipvlan or overlay networks.
    """

    interfaces: Sequence[ContainerInterface] = ()
    nat: Attachment | None = None
    is_on_bridge: bool = False
    has_gateway: bool = False
    has_local: bool = False
    collection: str = ROOT


class Connections:
    """The interfaces of all standalone containers. Calls for one container do not overlap.

    Args:
        bridge: the network `bridge`. Its table publishes the ports on user-defined bridges too.
        others: has the gateway interfaces, and the node's networks that are no Linux bridges.
        bridges: the user-defined bridges.
        namespaces: the directory of the containers' namespaces.
        avoided: returns the subnets that a new NAT bridge must not get.
        fence: keeps the containers of users from the nodes.
    """

    def __init__(
        self,
        bridge: NodeNetwork,
        others: ContainerNetworks,
        bridges: UserBridges,
        namespaces: Path,
        avoided: Callable[[], Sequence[ipaddress.IPv4Network]],
        *,
        fence: Fence,
    ) -> None:
        self._fence = fence
        self.cluster: ClusterNetworks | None = None
        self._bridge = bridge
        self._others = others
        self._bridges = bridges
        self._namespaces = namespaces
        self._avoided = avoided
        self._lock = asyncio.Lock()
        self._steps = BlockingSteps("the kernel")
        self._bridge_ports = PortTable(self._publish_on_bridge)
        self._other_ports = PortTable(others.publish)
        self._connected: dict[ContainerID, _Connected] = {}
        self._has_others = self._is_used = False
        self._local: NetworkUpdate | None = None
        self._is_told = False

    # --- the node ---

    async def adopt(
        self,
        live: Mapping[ContainerID, tuple[Record, Sequence[ContainerInterface]]],
        directories: tuple[Path, Path],
    ) -> None:
        """Take over the interfaces and ports of running containers, and remove all others.

        After an error this may be called again.

        Args:
            live: the running containers, with the interfaces of their networks.
            directories: where `bridge` and `others` keep the namespaces of their containers.

        Raises:
            SwarmError: the kernel refuses, or does not answer.
        """
        for container_id, (record, interfaces) in live.items():
            state = self._connected.setdefault(container_id, _Connected())
            state.interfaces, state.is_on_bridge = interfaces, record.is_on_bridge
            state.has_gateway = bool(record.address) and not record.is_on_bridge
            state.has_local = any(map(_is_local, interfaces))
            state.collection = record.collection
            state.nat = state.nat or _recorded(record)
            if scope := record.scope:
                self._fence.add(container_id, scope, _list_ports(container_id, interfaces))
        await self.step("was being adopted", partial(self._fence.start, live))
        await self.step("was being adopted", partial(self._adopt_namespaces, live, directories))
        if live or _has_files(directories[0]):
            await self.start_bridge()
        states = self._connected.values()
        has_leftovers = _has_files(directories[1])
        if has_leftovers or any(state.has_gateway or state.has_local for state in states):
            await self._start_others()
        tables: dict[PortTable, dict[ContainerID, tuple[PublishedPort, ...]]] = {}
        for container_id, (record, interfaces) in live.items():
            state = self._connected[container_id]
            state.interfaces = _completed(interfaces, state)
            table, backends = self._backends(state)
            tables.setdefault(table, {})[container_id] = published(record.ports, backends)
            await self._expose(container_id, state, record.ports)
        if self._bridge.gateway is not None:
            await self._bridge_ports.replace(tables.get(self._bridge_ports, {}))
        if self._has_others:
            await self._other_ports.replace(tables.get(self._other_ports, {}))

    async def _adopt_namespaces(
        self, live: Collection[ContainerID], directories: Sequence[Path]
    ) -> None:
        def adopt() -> None:
            sandbox.remove_others(self._namespaces, live)
            for container_id in live:
                # The containers of earlier versions have files in these directories only.
                path, files = (
                    self.namespace_of(container_id),
                    (d / container_id for d in directories),
                )
                former = next(filter(netns.is_pinned, files), None)
                if former is not None and not netns.is_pinned(path):
                    sandbox.ensure(path, str(former))

        await in_kernel("adopt the network namespaces of containers", adopt)

    async def start_bridge(self) -> None:
        """Create or adopt the network `bridge`, unless that was done.

        Raises:
            SwarmError: no subnet is free, or the kernel refuses.
        """
        async with self._lock:
            if self._bridge.gateway is None:
                live = frozenset(
                    key for key, state in self._connected.items() if state.is_on_bridge
                )
                self._confine(self._bridge, live)
                start = partial(self._bridge.start, live, self._avoided())
                attached = await self.step("was being created", start)
                for container_id in live:
                    self._connected[container_id].nat = attached.get(container_id)

    def _confine(
        self, bridge: NodeNetwork | ContainerNetworks, container_ids: Iterable[ContainerID]
    ) -> None:
        for container_id in container_ids:
            if (collection := self._connected[container_id].collection) != ROOT:
                bridge.confine(container_id, collection)

    async def remove_unused_bridge(self) -> None:
        """Remove the network `bridge` from the kernel, unless it was used since the daemon's start.

        Raises:
            SwarmError: the kernel refuses.
        """
        async with self._lock:
            if not self._is_used and not self._connected and self._bridge.gateway is not None:
                await self.step("was being removed", self._bridge.destroy)

    async def _start_others(self) -> None:
        async with self._lock:
            if not self._has_others:
                states = self._connected.items()
                own = frozenset(key for key, state in states if state.has_gateway)
                guests = {
                    key: self._as_guest(key, state, is_of_cluster=False)
                    for key, state in states
                    if state.has_local
                }
                self._confine(self._others, own)
                attached = await self._others.start(own, HERE, guests, self._avoided())
                self._has_others = True
                for container_id in own:
                    self._connected[container_id].nat = attached.get(container_id)
        await self._tell_others()

    async def follow(self, local: NetworkUpdate) -> None:
        """Say which macvlan, ipvlan and overlay networks the node has of its own.

        Raises:
            SwarmError: the kernel refuses.
        """
        if self._local is None or local.networks != self._local.networks:
            self._local, self._is_told = local, False
        await self._tell_others()

    async def _tell_others(self) -> None:
        if self._has_others and not self._is_told:
            async with self._lock:
                local = self._local
                if local is not None and not self._is_told:
                    await self._others.update(local)
                    self._is_told = local is self._local

    async def close(self) -> None:
        """Release the resources of this process; containers keep their networks."""
        await self._fence.close()
        if self._bridge.gateway is not None:
            await self.step("was being released", self._bridge.close)
        if self._has_others:
            await self._others.close()

    # --- containers ---

    def namespace_of(self, container_id: ContainerID) -> Path:
        """Return the file of a container's network namespace."""
        return sandbox.path_of(self._namespaces, container_id)

    def guests(self) -> dict[ContainerID, Attachment]:
        """Describe the containers on networks of the swarm to their owner."""
        return {
            container_id: self._as_guest(container_id, state, is_of_cluster=True)
            for container_id, state in self._connected.items()
            if any(link.is_of_cluster for link in state.interfaces)
        }

    def is_complete(self, container_id: ContainerID) -> bool:
        """Tell whether an adopted container has all its interfaces on bridges."""
        state = self._connected.get(container_id)
        if state is None or (state.nat is None and (state.is_on_bridge or state.has_gateway)):
            return False
        if not netns.is_pinned(self.namespace_of(container_id)):
            return False
        wanted = {link.network_id for link in state.interfaces if link.kind == "bridge"}
        return wanted <= set(self._bridges.networks_of(container_id))

    async def attach(
        self,
        container_id: ContainerID,
        wanted: Callable[[], Sequence[ContainerInterface]],
        *,
        namespace: str,
        has_ports: bool,
        collection: str = ROOT,
        scope: Scope | None = None,
    ) -> Attachment:
        """Give a container exactly the interfaces of its networks; those that it has stay.

        Args:
            container_id: the container.
            wanted: returns them. More is known of the swarm's networks once it has joined them.
            namespace: the network namespace that it has already; "" if it has none.
            has_ports: whether it publishes ports.
            collection: the container's.
            scope: None unless it has to be kept from the nodes.

        Returns:
            Its namespace, with its place on the default bridge or that of its gateway interface.

        Raises:
            SwarmError: the kernel refuses or does not answer, or the networks exclude each other.
        """
        interfaces = wanted()
        layout.refuse_overlaps(interfaces)
        has_gateway = layout.needs_gateway(interfaces, has_ports=has_ports)
        is_new = container_id not in self._connected
        self._is_used = True
        await self.start_bridge()
        if has_gateway or any(map(_is_local, interfaces)):
            await self._start_others()
        state = self._connected.setdefault(container_id, _Connected())
        state.collection = collection
        if scope is not None:
            self._fence.add(container_id, scope, _list_ports(container_id, interfaces))
            await self.step("was being connected", self._fence.apply, _what(container_id))
        await self._leave(container_id, state, interfaces, has_gateway=has_gateway)
        path = self.namespace_of(container_id)
        present = await self._in_kernel(
            container_id, "create", partial(sandbox.ensure, path, namespace)
        )
        state.has_gateway = has_gateway
        state.interfaces = layout.named(_completed(interfaces, state), present)
        await self._join_bridges(container_id, state, has_ports=has_ports)
        await self._join_others(container_id, state)
        layout.refuse_overlaps(wanted())  # The node may only now know all subnets of a network.
        names = [link.name for link in state.interfaces]
        state.interfaces = [
            msgspec.structs.replace(link, name=name)
            for link, name in zip(_completed(wanted(), state), names, strict=True)
        ]
        settings = [
            sandbox.InterfaceSettings(link.name, link.request.sysctls, link.request.link_local)
            for link in state.interfaces
            if link.name not in present and (link.request.sysctls or link.request.link_local)
        ]
        # The default bridge has set the routes of a container that is on it alone.
        if settings or not is_new or [link.kind for link in state.interfaces] != ["default"]:
            routing = _routing(state.interfaces, has_ports=has_ports)
            work = partial(sandbox.configure, path, routing, settings, is_new=is_new)
            await self._in_kernel(container_id, "configure", work)
        return msgspec.structs.replace(
            state.nat or _without_nat(container_id), netns_path=str(path)
        )

    async def _join_bridges(
        self, container_id: ContainerID, state: _Connected, *, has_ports: bool
    ) -> None:
        path, what = self.namespace_of(container_id), _what(container_id)
        for link in state.interfaces:
            if link.kind == "default":
                state.is_on_bridge = True
                self._confine(self._bridge, [container_id])
                join = partial(
                    self._bridge.attach, container_id, str(path), link.request.mac, link.name
                )
                state.nat = await self.step("was being connected", join, what)
            elif link.kind == "gateway":
                self._confine(self._others, [container_id])
                state.nat = await self._others.attach(
                    container_id, namespace=str(path), interface=link.name
                )
            elif link.kind == "bridge" and link.network_id not in self._bridges.networks_of(
                container_id
            ):
                port = port_of(self._bridges, container_id, link, has_ports=has_ports)
                await self.step(
                    "was being connected", partial(self._bridges.connect, port, path), what
                )

    async def _join_others(self, container_id: ContainerID, state: _Connected) -> None:
        """Join the networks that `overlay.networks` keeps, of the node and of the swarm."""
        routes = layout.default_routes(_completed(state.interfaces, state))
        ways_out = {link.network_id for link, _ in routes[:1] if link.kind == "parent"}

        def places(links: Iterable[ContainerInterface]) -> tuple[NetworkPlace, ...]:
            return tuple(
                NetworkPlace(
                    network_id=link.network_id,
                    addresses=link.addresses,
                    mac=link.mac,
                    is_way_out=link.network_id in ways_out,
                    interface=link.name,
                )
                for link in links
            )

        if local := places(filter(_is_local, state.interfaces)):
            state.has_local = True
            guest = self._as_guest(container_id, state, is_of_cluster=False)
            await self._others.attach(container_id, local, guest=guest)
        if remote := places(link for link in state.interfaces if link.is_of_cluster):
            assert self.cluster is not None
            guest = self._as_guest(container_id, state, is_of_cluster=True)
            await self.cluster.attach(guest, places=remote)

    async def _leave(
        self,
        container_id: ContainerID,
        state: _Connected,
        kept: Sequence[ContainerInterface],
        *,
        has_gateway: bool,
    ) -> None:
        """Remove the interfaces that a container must not keep, and the ports that lead to them."""
        what = _what(container_id)
        if self.cluster is not None and not any(link.is_of_cluster for link in kept):
            await self.cluster.disconnect(container_id)
        is_changed = has_gateway != state.has_gateway or (
            state.has_local and not any(map(_is_local, kept))
        )
        if is_changed and (state.has_gateway or state.has_local):
            await self._other_ports.change(container_id, ())
            await self._others.detach(container_id)
            state.nat = None if state.has_gateway else state.nat
            state.has_gateway = state.has_local = False
        if state.is_on_bridge and all(link.kind != "default" for link in kept):
            await self._bridge_ports.change(container_id, ())
            await self.step(
                "was being disconnected", partial(self._bridge.detach, container_id), what
            )
            state.nat, state.is_on_bridge = None, False
        networks = {link.network_id for link in kept}
        if set(self._bridges.networks_of(container_id)) - networks:
            carriers = (layout.publishing(state.interfaces, version) for version in (_IPV4, _IPV6))
            if any(
                link and link.kind == "bridge" and link.network_id not in networks
                for link in carriers
            ):
                await self._bridge_ports.change(container_id, ())
            leave = partial(self._bridges.disconnect, container_id, networks)
            await self.step("was being disconnected", leave, what)

    async def detach(self, container_id: ContainerID) -> None:
        """Remove a container's ports, interfaces and namespace; idempotent.

        Raises:
            SwarmError: the kernel refuses, or does not answer.
        """
        state = self._connected.get(container_id)
        if state is None:
            return
        await self._bridge_ports.change(container_id, ())
        await self._bridges.expose(container_id, None)
        await self._leave(container_id, state, (), has_gateway=False)
        await self._in_kernel(
            container_id, "remove", partial(netns.unpin, self.namespace_of(container_id))
        )
        del self._connected[container_id]
        self._fence.remove(container_id)

    def _as_guest(
        self, container_id: ContainerID, state: _Connected, *, is_of_cluster: bool
    ) -> Attachment:
        """Describe a container to the owner of the swarm's networks, or of the node's."""
        interfaces = _completed(state.interfaces, state)
        # Its address is the one to which published ports lead, whose clients may need masquerading.
        carrier = layout.publishing(interfaces, _IPV4)
        is_free = layout.is_unconfined(interfaces, is_of_cluster=is_of_cluster)
        return msgspec.structs.replace(
            state.nat or _without_nat(container_id),
            netns_path=str(self.namespace_of(container_id)),
            address="" if carrier is None else carrier.address(_IPV4),
            is_wanted=is_free or state.nat is None,
            is_managed=True,
        )

    # --- ports ---

    def host_binding(self, container_id: ContainerID) -> str:
        """Return the node's address for a container's ports that name none; "" for all."""
        state = self._connected.get(container_id, _Connected())
        link = layout.publishing(state.interfaces, _IPV4) or layout.publishing(
            state.interfaces, _IPV6
        )
        bridge = None if link is None else self._bridges.get(link.network_id)
        if link is None or bridge is None:
            return ""
        return bridge.host_binding or ("" if link.address(_IPV4) else ALL_ADDRESSES6)

    def can_publish(self, container_id: ContainerID) -> bool:
        """Tell whether a container has an interface to which ports can lead."""
        state = self._connected.get(container_id, _Connected())
        return any(link.can_publish for link in state.interfaces)

    async def publish(
        self, container_id: ContainerID, ports: tuple[NodePort, ...], address: str = ""
    ) -> None:
        """Publish exactly these ports of a container; `address` overrides its IPv4 address.

        Raises:
            SwarmError: a port is taken, or the kernel refuses or does not answer.
        """
        state = self._connected.get(container_id, _Connected())
        table, backends = self._backends(state)
        other = self._other_ports if table is self._bridge_ports else self._bridge_ports
        await other.change(container_id, ())
        await self._expose(container_id, state, ports)
        backends = Backends(address or backends.address, backends.address6)
        await table.change(container_id, published(ports, backends))

    def has_ports(self, container_id: ContainerID) -> bool:
        """Whether the node still has ports for a container, which may have ended."""
        return container_id in self._bridge_ports or container_id in self._other_ports

    def _backends(self, state: _Connected) -> tuple[PortTable, Backends]:
        ipv4, ipv6 = (layout.publishing(state.interfaces, version) for version in (_IPV4, _IPV6))
        is_gateway = ipv4 is not None and ipv4.kind == "gateway"
        backends = Backends(
            ipv4.address(_IPV4) if ipv4 else "", ipv6.address(_IPV6) if ipv6 else ""
        )
        return self._other_ports if is_gateway else self._bridge_ports, backends

    async def _expose(
        self, container_id: ContainerID, state: _Connected, ports: Iterable[NodePort]
    ) -> None:
        link = layout.publishing(state.interfaces, _IPV4) or layout.publishing(
            state.interfaces, _IPV6
        )
        bridge = None if link is None else self._bridges.get(link.network_id)
        exposed = None
        if link is not None and bridge is not None and bridge.has_direct_access:
            targets = tuple(sorted({(str(port.protocol), port.target_port) for port in ports}))
            addresses = tuple(text.partition("/")[0] for text in link.addresses)
            exposed = ExposedPorts(link.network_id, addresses, targets) if targets else None
        await self._bridges.expose(container_id, exposed)

    async def _publish_on_bridge(self, ports: tuple[PublishedPort, ...]) -> None:
        await self.step("was having its ports published", lambda: self._bridge.publish(ports))

    # --- the kernel ---

    async def _in_kernel[T](self, container_id: ContainerID, verb: str, work: Callable[[], T]) -> T:
        what = _what(container_id)
        job = partial(in_kernel, f"{verb} the network namespace of {what}", work)
        return await self.step("was having its network namespace changed", job, what)

    async def step[T](
        self, doing: str, work: Callable[[], Coroutine[Any, Any, T]], what: str = _BRIDGE
    ) -> T:
        """Await a change of the kernel, and give up after a while; see `BlockingSteps.run`."""
        return await self._steps.run(
            what,
            doing,
            lambda: asyncio.create_task(work()),
            seconds_max=STEP_SECONDS_MAX,
            former_seconds_max=STEP_SECONDS_MAX,
        )


def _list_ports(container_id: ContainerID, interfaces: Iterable[ContainerInterface]) -> list[str]:
    """Return the names of a container's links on user-defined bridges, on the node's side."""
    networks = (link.network_id for link in interfaces if link.kind == "bridge")
    return [BridgePort(container_id=container_id, network_id=key).name for key in networks]


def port_of(
    bridges: UserBridges, container_id: ContainerID, link: ContainerInterface, *, has_ports: bool
) -> BridgePort:
    """Describe an interface on a user-defined bridge to its driver."""
    bridge = bridges.get(link.network_id)
    assert bridge is not None
    return BridgePort(
        container_id=container_id,
        network_id=link.network_id,
        interface=link.name,
        addresses=bridge.addresses_of(link.addresses),
        mac=link.mac,
        is_published=has_ports,
    )


def _without_nat(container_id: ContainerID) -> Attachment:
    return Attachment(
        container_id=container_id, netns_path="", address="", prefix_length=0, gateway="", mac=""
    )


def _recorded(record: Record) -> Attachment | None:
    """Return a container's place on a NAT bridge as it was stored, until the kernel confirms it."""
    if not record.address:
        return None
    interface = ipaddress.IPv4Interface(record.address)
    return msgspec.structs.replace(
        _without_nat(record.id),
        address=str(interface.ip),
        prefix_length=interface.network.prefixlen,
        gateway=str(interface.network[1]),
        mac=record.mac,
    )


def _has_files(directory: Path) -> bool:
    return is_directory(directory) and any(directory.iterdir())


def _what(container_id: ContainerID) -> str:
    return f"container {container_id[:12]}"


def _is_local(link: ContainerInterface) -> bool:
    return link.kind in {"overlay", "parent"} and not link.is_of_cluster


def _completed(
    interfaces: Sequence[ContainerInterface], state: _Connected
) -> list[ContainerInterface]:
    """Add the gateway interface if the container has one, and its address on a NAT bridge."""
    found = list(interfaces)
    if state.has_gateway and all(link.kind != "gateway" for link in found):
        found.append(layout.gateway_interface(found))
    if (nat := state.nat) is None:
        return found
    address = f"{nat.address}/{nat.prefix_length}"
    return [
        layout.on_nat_bridge(link, address, nat.gateway)
        if link.kind in {"default", "gateway"}
        else link
        for link in found
    ]


def _routing(interfaces: Sequence[ContainerInterface], *, has_ports: bool) -> sandbox.Routing:
    routes = layout.default_routes(interfaces)
    gateways = tuple(sandbox.Gateway(link.name, router) for link, router in routes)
    carrier = layout.publishing(interfaces, _IPV4) if has_ports else None
    router = None if carrier is None else carrier.gateway(_IPV4)
    # A client may be in the subnet of a macvlan or overlay network, or behind its router.
    is_needed = any(link.kind in {"parent", "overlay"} for link in interfaces)
    if carrier is None or router is None or carrier.is_internal or not is_needed:
        return sandbox.Routing(gateways)
    address = ipaddress.IPv4Address(carrier.address(_IPV4))
    return sandbox.Routing(gateways, (address, sandbox.Gateway(carrier.name, router)))
