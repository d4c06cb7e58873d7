"""The messages by which nodes learn of overlay networks, computed from the store's changes. Pure.

A node is sent the networks that its tasks are on, each with all endpoints and services in the
cluster, and the ingress network, which every node has. The contents of each network are kept once
for all nodes, with the version at which each entry changed. So a node that knows a version is sent
the changes since, and a change costs no more than the messages about it, however large the network
is.

A stand-alone container has an endpoint while its node wants it to be on the network. A task has one
as long as it may have a container. The endpoint is *serving*, which means
that the service's names and virtual address lead to it, while the task runs, is to run on, and its
node is not down. (A task with a health check runs only once it is healthy.) So when the leader
finds that a node has failed, all other nodes stop sending clients there.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Mapping
from typing import TYPE_CHECKING, Any

import msgspec

from manager.dispatcher.networking.container_names import container_names
from manager.dispatcher.networking.mesh import MeshPorts, is_serving
from manager.dispatcher.networking.resuming import BucketCache
from manager.dispatcher.networking.versioned_map import VersionedMap
from manager.proxy.reach import is_proxy_node
from manager.store.peers import describe_peer, is_encrypting, is_slow_allowed
from manager.store.services.retiring import as_service, find_reachable, list_reachable
from manager.store.tables import View
from manager.store.watch import Change
from proto.ids import NetworkID, NodeID
from proto.networking.mtu import mtu_of
from proto.networking.networkchanges import PEERS, PORTS, WEIGHTS
from proto.networking.networks import (
    Endpoint,
    NetworkUpdate,
    OverlayNetwork,
    OverlayPeer,
    ServiceAddress,
    Subnet,
)
from proto.objects import (
    DATA_PATH_PORT,
    NODE_NETWORKS,
    AcmeAccount,
    Config,
    DomainAssignment,
    IssuerSettings,
    ManagedCertificate,
    Network,
    Node,
    NodeState,
    ProxySettings,
    ProxyTargets,
    RetiringService,
    Secret,
    Service,
    StackSource,
    Task,
    WebSettings,
    spec_version_id,
)
from proto.routing.proxy import ProxyAccess
from proto.services.choices import has_affinity
from proto.states import TaskState

if TYPE_CHECKING:
    from manager.dispatcher.networking.proxies import ProxyDirectory

PROXY_KINDS = (
    *(ProxySettings, ProxyTargets, DomainAssignment, Secret, Config),
    *(ManagedCertificate, AcmeAccount, IssuerSettings, WebSettings, StackSource),
)
"""The rows on which `proxies` depends, besides those that networks need."""

_Peers = frozenset[OverlayPeer]
_PEER_CHANGES_MAX = 16
_Key = tuple[str, str]
_ENDPOINT, _SERVICE = "endpoint", "service"


class KnownNetworks(msgspec.Struct, frozen=True):
    """What a node has been sent.

    Attributes:
        version: the version up to which it knows all changes; 0 if it knows nothing.
        networks: the networks that it knows.
        peers: the other nodes that it knows.
        proxy_role: the version of the proxy's settings, and whether the node runs a proxy; None
            while the proxy is off. When that changes, the node is sent everything again.
        proxy_access: its targets.
    """

    version: int = 0
    networks: frozenset[NetworkID] = frozenset()
    peers: frozenset[OverlayPeer] = frozenset()
    proxy_role: tuple[int, bool] | None = None
    proxy_access: ProxyAccess | None = None


class _Contents:
    """The endpoints and services on one network; `nodes` counts the endpoints on each node.

    `changed` is the version at which the network itself last changed.
    """

    def __init__(self) -> None:
        self.changed = 0
        self.entries: VersionedMap[_Key, Endpoint | ServiceAddress] = VersionedMap()
        self.nodes: Counter[NodeID] = Counter()

    def put(self, key: _Key, part: Endpoint | ServiceAddress | None, version: int) -> bool:
        """Set an entry, or remove it if `part` is None; return whether that changed anything."""
        old = self.entries.current.get(key)
        if isinstance(old, Endpoint):
            self.nodes[old.node_id] -= 1
            if not self.nodes[old.node_id]:
                del self.nodes[old.node_id]
        if isinstance(part, Endpoint):
            self.nodes[part.node_id] += 1
        return self.entries.put(key, part, version)


class NetworkDirectory:
    """All overlay networks with their contents, from which the messages for each node are made.

    Attributes:
        version: grows with each change, and is at least the version of the state.
        proxy: what the HTTPS proxies need; None while they are off.
    """

    def __init__(self, view: View, checkpoint: Callable[[], None] = lambda: None) -> None:
        """Read all networks, services and tasks of a state, calling `checkpoint` between them."""
        self.version = max(1, view.version)  # Version 0 is that of a node that knows nothing.
        self._view = view
        self._contents: dict[NetworkID, _Contents] = {}
        self._everywhere: frozenset[NetworkID] = frozenset()
        # All nodes, and what `_list_peers` has made of them.
        self._peer_of = {node.id: _peer_of(view, node) for node in view.nodes}
        self._encryption = _read_encryption(view)
        self.proxy = self._read_proxy()
        self._all_peers: frozenset[OverlayPeer] | None = None
        self._buckets = BucketCache()
        # The changes from earlier sets of peers to the present ones, which many nodes share.
        self._peer_changes: dict[tuple[_Peers, _Peers], tuple[list[OverlayPeer], set[NodeID]]] = {}
        for network in view.networks:
            self._put_network(network, is_gone=False)
        self._mesh = MeshPorts(view, self.version, checkpoint)
        for service in list_reachable(view):
            self._put_service(service)
        for task in view.tasks:
            checkpoint()
            if task.networks:
                self._put_task(task)
        # The places of each node's stand-alone containers: network and container.
        self._attached: dict[NodeID, frozenset[tuple[NetworkID, str]]] = {}
        for node in view.nodes:
            self._put_attachments(node)

    def apply(self, view: View, changes: Iterable[Change]) -> frozenset[NodeID]:
        """Record changes of the store; return the nodes to which something of them matters.

        Args:
            view: the present state.
            changes: the changes since the last call.
        """
        self._view = view
        # The state may have changes that only the next call brings. Each call needs a new version,
        # or nodes that know this one would not be sent them.
        self.version = max(self.version + 1, view.version)
        touched: set[NetworkID] = set()
        concerned: set[NodeID] = set()
        is_peer_new = False
        everywhere, proxy, changes = self._everywhere, self.proxy, tuple(changes)
        encryption, self._encryption = self._encryption, _read_encryption(view)
        if _proxy_settings(view) != (proxy and proxy.settings):
            self.proxy = self._read_proxy()
        elif proxy is not None:
            concerned |= proxy.apply(view, changes, self.version)
        have_settings_changed = proxy is not self.proxy or encryption != self._encryption
        if have_settings_changed:
            for node in view.nodes:
                self._put_peer(node, is_gone=False)
        for change in changes:
            row = change.old if change.new is None else change.new
            concerned |= self._nodes_of(change.old)
            if isinstance(row, Node):
                is_peer_new |= self._put_peer(row, is_gone=change.new is None)
                if self.proxy is None and row.description.proxy is not None:
                    concerned.add(row.id)
            touched |= self._record(row, is_gone=change.new is None)
        are_all_concerned = self._mesh.settle(self.version) or everywhere != self._everywhere
        if are_all_concerned or have_settings_changed or is_peer_new:
            return frozenset(self._peer_of)
        # A network may have been removed right after its last task: both changes can come together.
        for network_id in touched & self._contents.keys():
            concerned |= self._contents[network_id].nodes.keys()
        return frozenset(concerned)

    def _read_proxy(self) -> ProxyDirectory | None:
        if _proxy_settings(self._view) is None:
            return None
        from manager.dispatcher.networking.proxies import ProxyDirectory  # noqa: PLC0415 -- only when used

        return ProxyDirectory(self._view, self.version)

    def _record(self, row: object, *, is_gone: bool) -> set[NetworkID]:
        """Record a changed object; return the networks whose contents have changed."""
        match row:
            case Task():
                self._mesh.put_task(self._view, row, is_gone=is_gone)
                # A later change of the same batch may have deleted it, and its spec with it.
                has_spec = (
                    spec_version_id(row.service_id, row.spec_version) in self._view.spec_versions
                )
                return self._put_task(row, is_gone=is_gone or (bool(row.networks) and not has_spec))
            case Service() | RetiringService():
                service = row if isinstance(row, Service) else as_service(row)
                if is_gone and (other := find_reachable(self._view, row.id)):
                    service, is_gone = other, False
                self._mesh.put_service(self._view, service, is_gone=is_gone)
                return self._put_service(service, is_gone=is_gone)
            case Node():
                tasks = self._view.tasks.find("node_id", row.id)
                touched = {one for task in tasks for one in self._record(task, is_gone=False)}
                return touched | self._put_attachments(row, is_gone=is_gone)
            case Network():
                self._put_network(row, is_gone=is_gone)
                if not is_gone and row.id in self._contents:
                    # It may have gained a subnet.
                    self._contents[row.id].changed = self.version
                    return {row.id}
            case _:
                pass
        return set()

    def _put_network(self, network: Network, *, is_gone: bool) -> None:
        if is_gone:
            self._contents.pop(network.id, None)
            self._buckets.forget(network.id)
            self._everywhere -= {network.id}
        elif network.spec.is_ingress and network.id not in self._everywhere:
            self._contents.setdefault(network.id, _Contents())
            self._everywhere |= {network.id}

    def nodes_routing_to(self, task: Task) -> frozenset[NodeID]:
        """Return the nodes that may send clients to a task."""
        if task.service_id in self._mesh:
            return frozenset(self._peer_of)
        contents = (self._contents.get(place.network_id) for place in task.networks)
        return frozenset(node for one in contents if one is not None for node in one.nodes)

    def update_for(
        self, node_id: NodeID, known: KnownNetworks
    ) -> tuple[NetworkUpdate, KnownNetworks] | None:
        """Return the next message for a node, and what the node knows after it.

        The result is None if there is nothing new for the node.
        """
        here = self._everywhere | {
            network_id for network_id, one in self._contents.items() if node_id in one.nodes
        }
        ports = self._mesh.ports
        is_concerned = bool(here or ports.current or known.networks or known.peers)
        own = self._peer_of.get(node_id)
        # Nodes that can probe or encrypt do so before they have any network.
        is_concerned |= own is not None and bool(own.tunnel_key or own.addresses)
        if known.version == self.version or not (is_concerned or self._has_proxy(node_id)):
            return None
        known = self._still_known(node_id, known)
        endpoints: list[Endpoint] = []
        services: list[ServiceAddress] = []
        removed_endpoints: list[tuple[NetworkID, str]] = []
        removed_services: list[tuple[NetworkID, str]] = []
        networks: list[OverlayNetwork] = []
        maps: list[VersionedMap[Any, Any]] = [
            ports,
            *(self._contents[one].entries for one in here & known.networks),
        ]
        if any(one.forgotten > known.version for one in maps):
            # Removals since the node's version have been forgotten, so it is sent everything anew.
            known = KnownNetworks()
        for network_id in sorted(here):
            contents = self._contents[network_id]
            is_new = network_id not in known.networks
            if is_new or contents.changed > known.version:
                networks.append(self._describe(network_id))
            for key, part in contents.entries.since(0 if is_new else known.version):
                if isinstance(part, Endpoint):
                    endpoints.append(part)
                elif isinstance(part, ServiceAddress):
                    services.append(part)
                elif not is_new:
                    gone = removed_endpoints if key[0] == _ENDPOINT else removed_services
                    gone.append((network_id, key[1]))
        new_ports = tuple(ports.since(known.version))
        peers = self._list_peers()
        new_peers, gone_peers = self._changes_of_peers(known.peers, peers)
        cluster = self._view.cluster
        update = NetworkUpdate(
            version=self.version,
            is_complete=known.version == 0,
            networks=tuple(networks),
            endpoints=tuple(endpoints),
            services=tuple(services),
            peers=tuple(new_peers),
            ports=tuple(port for _, port in new_ports if port is not None),
            removed_networks=tuple(sorted(known.networks - here)),
            removed_endpoints=tuple(removed_endpoints),
            removed_services=tuple(removed_services),
            removed_peers=tuple(sorted(gone_peers)),
            removed_ports=tuple(key for key, port in new_ports if port is None and known.version),
            data_path_port=cluster.data_path_port if cluster is not None else DATA_PATH_PORT,
        )
        return self._with_proxy(node_id, update, known, KnownNetworks(self.version, here, peers))

    def _has_proxy(self, node_id: NodeID) -> bool:
        """Tell whether the proxy is on, or a node has missed that it was turned off."""
        node = self._view.nodes.get(node_id)
        return self.proxy is not None or (node is not None and node.description.proxy is not None)

    def _proxy_role(self, node_id: NodeID) -> tuple[int, bool] | None:
        proxy = self.proxy
        return None if proxy is None else (proxy.settings.version, node_id in proxy.proxies)

    def _still_known(self, node_id: NodeID, known: KnownNetworks) -> KnownNetworks:
        """Return what a node knows; nothing if changes alone cannot update its proxy."""
        proxy = self.proxy
        is_behind = proxy and node_id in proxy.proxies and proxy.forgotten > known.version
        return (
            KnownNetworks() if is_behind or self._proxy_role(node_id) != known.proxy_role else known
        )

    def _changes_of_peers(self, old: _Peers, new: _Peers) -> tuple[list[OverlayPeer], set[NodeID]]:
        """Return the new or changed peers, and the removed ones."""
        if old is new:
            return [], set()
        if (old, new) not in self._peer_changes:
            if len(self._peer_changes) == _PEER_CHANGES_MAX:
                del self._peer_changes[next(iter(self._peer_changes))]
            changed = sorted(new - old, key=lambda peer: peer.node_id)
            gone = {peer.node_id for peer in old - new} - {peer.node_id for peer in changed}
            self._peer_changes[old, new] = (changed, gone)
        return self._peer_changes[old, new]

    def shortened(
        self,
        update: NetworkUpdate,
        before: KnownNetworks,
        after: KnownNetworks,
        digests: Mapping[str, bytes],
    ) -> NetworkUpdate:
        """Leave out of a result of `update_for` what the node has; `digests` are its greeting's."""
        if not update.is_complete:
            return self._mesh.shortened(update, before.version)
        if not digests:
            return update
        stamps: dict[str, Hashable] = {i: self._contents[i].entries.latest for i in after.networks}
        stamps |= {PEERS: after.peers, PORTS: self._mesh.ports.latest}
        return self._buckets.shortened(update, digests, stamps | {WEIGHTS: stamps[PORTS]})

    def _with_proxy(
        self, node_id: NodeID, update: NetworkUpdate, before: KnownNetworks, after: KnownNetworks
    ) -> tuple[NetworkUpdate, KnownNetworks]:
        if self.proxy is None:
            return update, after
        access, is_proxy = self.proxy.access_of(node_id), node_id in self.proxy.proxies
        update = msgspec.structs.replace(
            update,
            proxy_access=None if access == before.proxy_access else access,
            proxy=self.proxy.update_since(before.version) if is_proxy else None,
        )
        role = self._proxy_role(node_id)
        return update, msgspec.structs.replace(after, proxy_role=role, proxy_access=access)

    def _describe(self, network_id: NetworkID) -> OverlayNetwork:
        row = self._view.networks.get(network_id)
        assert row is not None, "a network's row is kept while a task may be on it"
        return OverlayNetwork(
            id=row.id,
            name=row.spec.name,
            vni=row.vni,
            subnets=tuple(Subnet(one.subnet, one.gateway) for one in row.subnets),
            mtu=mtu_of(row.spec),
            is_internal=row.spec.is_internal,
            is_encrypted=row.spec.is_encrypted,
            is_attachable=row.spec.is_attachable,
            is_ingress=row.spec.is_ingress,
            options=row.spec.options,
            labels=row.spec.labels,
            created_at=row.created_at,
            driver=row.spec.driver,
            config_from=row.spec.config_from,
        )

    def _list_peers(self) -> _Peers:
        """Return all nodes. They share the answer, or its cost would grow with their square."""
        if self._all_peers is None:
            self._all_peers = frozenset(filter(None, self._peer_of.values()))
        return self._all_peers

    def _put_peer(self, node: Node, *, is_gone: bool) -> bool:
        """Record how others reach a node; return whether that has changed."""
        peer = None if is_gone else _peer_of(self._view, node)
        is_new = peer != self._peer_of.get(node.id)
        if is_new or node.id not in self._peer_of:
            self._peer_of[node.id], self._all_peers = peer, None
        if is_gone:
            del self._peer_of[node.id]
        return is_new

    def _nodes_of(self, row: object) -> frozenset[NodeID]:
        if isinstance(row, Task) and row.networks and row.node_id:
            return frozenset({row.node_id})
        if isinstance(row, Node) and row.attachments:
            return frozenset({row.id})
        return frozenset()

    def _put_task(self, task: Task, *, is_gone: bool = False) -> set[NetworkID]:
        touched = set()
        is_there = (
            not is_gone
            and bool(task.node_id)
            and TaskState.ASSIGNED <= task.status.state <= TaskState.RUNNING
        )
        for place in task.networks:
            if place.network_id in NODE_NETWORKS:
                continue
            part = None
            # A task on a node that is down may have lost its address to the next one in its slot.
            if is_there and (place.addresses or self._is_node_made(place.network_id)):
                part = Endpoint(
                    id=task.id,
                    network_id=place.network_id,
                    node_id=task.node_id,
                    addresses=_bare(place.addresses),
                    names=self._names_of(task),
                    service_id=task.service_id,
                    is_serving=is_serving(self._view, task),
                )
            if part is None and place.network_id not in self._contents:
                continue  # The row of a task that has ended may outlast the network's.
            contents = self._contents.setdefault(place.network_id, _Contents())
            if contents.put((_ENDPOINT, task.id), part, self.version):
                touched.add(place.network_id)
        return touched

    def _is_node_made(self, network_id: NetworkID) -> bool:
        """Tell whether each node chooses the addresses on a network for itself."""
        row = self._view.networks.get(network_id)
        return row is not None and bool(row.spec.config_from)

    def _put_attachments(self, node: Node, *, is_gone: bool = False) -> set[NetworkID]:
        """Record the places of a node's stand-alone containers.

        No name leads to the containers of a node that is down.
        """
        touched = set()
        is_down = is_unheard(node)
        present = {
            (one.network_id, one.request.container_id): one
            for one in (() if is_gone else node.attachments)
            if one.network_id
        }
        for network_id, container_id in self._attached.get(node.id, frozenset()) - present.keys():
            contents = self._contents.get(network_id)
            if contents is not None:
                contents.put((_ENDPOINT, _guest_id(node.id, container_id)), None, self.version)
                touched.add(network_id)
        for (network_id, container_id), one in present.items():
            part = Endpoint(
                id=_guest_id(node.id, container_id),
                network_id=network_id,
                node_id=node.id,
                addresses=_bare(one.addresses),
                names=() if is_down else one.request.names,
                mac=one.request.mac,
            )
            contents = self._contents.setdefault(network_id, _Contents())
            if contents.put((_ENDPOINT, part.id), part, self.version):
                touched.add(network_id)
        self._attached[node.id] = frozenset(present)
        if not present:
            del self._attached[node.id]
        return touched

    def _names_of(self, task: Task) -> tuple[str, ...]:
        row = self._view.spec_versions.get(spec_version_id(task.service_id, task.spec_version))
        assert row is not None, "a spec version is kept while a task names it"
        spec = row.spec
        if spec.task.container.mounts:
            from manager.store.volumes.hostnames import set_hostname  # noqa: PLC0415 -- only then

            spec = set_hostname(self._view, spec, task)
        return container_names(task, spec, self._view.nodes.get(task.node_id))

    def _put_service(self, service: Service, *, is_gone: bool = False) -> set[NetworkID]:
        touched = set()
        virtual = {place.network_id: place.addresses for place in service.endpoint.virtual}
        wanted = {
            one.target: one
            for one in (() if is_gone or service.run_of else service.spec.task.networks)
            if one.target not in NODE_NETWORKS
        }
        for network_id, contents in self._contents.items():
            if network_id not in wanted and (_SERVICE, service.id) in contents.entries.current:
                contents.put((_SERVICE, service.id), None, self.version)
                touched.add(network_id)
        for target, asked in wanted.items():
            network_id = NetworkID(target)
            part = ServiceAddress(
                id=service.id,
                network_id=network_id,
                names=(service.spec.name, *asked.aliases),
                addresses=_bare(virtual.get(network_id, ())),
                has_affinity=has_affinity(service.spec.labels),
            )
            contents = self._contents.setdefault(network_id, _Contents())
            if contents.put((_SERVICE, service.id), part, self.version):
                touched.add(network_id)
        return touched


def _bare(addresses: Iterable[str]) -> tuple[str, ...]:
    """Return addresses without their prefix length."""
    return tuple(address.partition("/")[0] for address in addresses)


def _guest_id(node_id: NodeID, container_id: str) -> str:
    """Return the ID of a stand-alone container's endpoint.

    The node chooses the container's ID, which must not be that of a task or of another node's.
    """
    return f"{node_id}/{container_id}"


def is_unheard(node: Node) -> bool:
    """Tell whether a node is DOWN or silent, so that no client is to be sent there."""
    is_silent = node.absence is not None and node.absence.is_silent
    return is_silent or node.status.state is NodeState.DOWN


def _read_encryption(view: View) -> tuple[bool, bool]:
    return is_encrypting(view), is_slow_allowed(view)


def _proxy_settings(view: View) -> ProxySettings | None:
    return next(iter(view.table(ProxySettings)), None)


def _peer_of(view: View, row: Node) -> OverlayPeer | None:
    """Return what other nodes are told of a node; None if it has no known address."""
    if not row.data_path_address:
        return None
    return msgspec.structs.replace(
        describe_peer(view, row),
        is_down=is_unheard(row),
        is_held=row.is_held,
        is_unreachable=row.is_unreachable,
        is_proxy=is_proxy_node(_proxy_settings(view), row),
    )
