"""The node's copy of the cluster's overlay networks, and what an update changed in it.

Pure. The copy is what the managers sent, under the keys that `proto.networking.networks` names,
with two indexes: who has an address on a network, and which endpoints serve a service. An endpoint
and a service may arrive in any order, also before their network or their node's peer.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import msgspec
from msgspec import structs

from proto.ids import NetworkID, NodeID
from proto.networking.networks import (
    Endpoint,
    MeshPort,
    NetworkUpdate,
    OverlayNetwork,
    OverlayPeer,
    ServiceAddress,
)
from proto.objects import DATA_PATH_PORT
from proto.routing.proxy import ProxyAccess

PortKey = tuple[int, str]


class EndpointChange(msgspec.Struct, frozen=True):
    """An endpoint as it was and as it is; None where it did or does not exist."""

    before: Endpoint | None
    after: Endpoint | None


class StateChanges(msgspec.Struct):
    """The difference that an update has made.

    Attributes:
        peers: nodes that have come or gone, or are reached in another way.
        down: nodes that the managers have given up.
        endpoints: by network, in the order of the update.
        services: for each network, services whose own entry or whose serving endpoints changed.
    """

    networks: set[NetworkID] = msgspec.field(default_factory=set)
    peers: set[NodeID] = msgspec.field(default_factory=set)
    down: set[NodeID] = msgspec.field(default_factory=set)
    ports: set[PortKey] = msgspec.field(default_factory=set)
    endpoints: dict[NetworkID, list[EndpointChange]] = msgspec.field(default_factory=dict)
    services: dict[NetworkID, set[str]] = msgspec.field(default_factory=dict)


class NetworkState:
    """Networks, peers, endpoints, services and published ports, each under its key.

    Attributes:
        tunneled: the peers to which this node sends everything through its tunnels. It is no part
            of the updates; `overlay.peering` keeps it.
    """

    def __init__(self) -> None:
        """Begin without networks."""
        self.version = 0
        self.networks: dict[NetworkID, OverlayNetwork] = {}
        self.peers: dict[NodeID, OverlayPeer] = {}
        self.tunneled: set[NodeID] = set()
        self.ports: dict[PortKey, MeshPort] = {}
        self.data_path_port = DATA_PATH_PORT
        self.proxy_access: ProxyAccess | None = None
        self.endpoints: dict[NetworkID, dict[str, Endpoint]] = {}
        self.services: dict[NetworkID, dict[str, ServiceAddress]] = {}
        self._holders: dict[NetworkID, dict[str, Endpoint]] = {}
        self._serving: dict[NetworkID, dict[str, dict[str, Endpoint]]] = {}

    def apply(self, update: NetworkUpdate) -> StateChanges:
        """Apply an update.

        Applying an update twice changes nothing the second time.
        """
        changes = StateChanges()
        if update.is_complete:
            self._forget_unnamed(update, changes)
        for peer in update.peers:
            self._change_peer(peer, changes)
        for network in update.networks:
            _put(self.networks, network.id, network, changes.networks)
        for port in update.ports:
            _put(self.ports, (port.published_port, port.protocol), port, changes.ports)
        _drop(self.peers, update.removed_peers, changes.peers)
        _drop(self.ports, update.removed_ports, changes.ports)
        for network_id, endpoint_id in update.removed_endpoints:
            self._change_endpoint(network_id, endpoint_id, None, changes)
        for endpoint in update.endpoints:
            self._change_endpoint(endpoint.network_id, endpoint.id, endpoint, changes)
        for network_id, service_id in update.removed_services:
            self._change_service(network_id, service_id, None, changes)
        for service in update.services:
            self._change_service(service.network_id, service.id, service, changes)
        for network_id in update.removed_networks:
            self._remove_network(network_id, changes)
        self.proxy_access = update.proxy_access or self.proxy_access
        self.version = update.version
        self.data_path_port = update.data_path_port
        return changes

    def complete(self) -> NetworkUpdate:
        """Return the whole state as one update."""
        return NetworkUpdate(
            version=self.version,
            is_complete=True,
            networks=tuple(self.networks.values()),
            endpoints=tuple(one for group in self.endpoints.values() for one in group.values()),
            services=tuple(one for group in self.services.values() for one in group.values()),
            peers=tuple(self.peers.values()),
            ports=tuple(self.ports.values()),
            data_path_port=self.data_path_port,
        )

    def complete_or_none(self) -> NetworkUpdate | None:
        """Return the whole state as one update; None before the first update."""
        return self.complete() if self.version else None

    def endpoint_at(self, network_id: NetworkID, address: str) -> Endpoint | None:
        """Return the endpoint that has an address on a network."""
        return self._holders.get(network_id, {}).get(address)

    def serving(self, network_id: NetworkID, service_id: str) -> Mapping[str, Endpoint]:
        """Give the endpoints, by ID, that a service's address leads to."""
        return self._serving.get(network_id, {}).get(service_id, {})

    def check(self) -> None:
        """Assert that the indexes agree with the endpoints."""
        for network_id, endpoints in self.endpoints.items():
            assert endpoints, "a network without endpoints has no entry"
            serving = {one.id for one in endpoints.values() if one.is_serving and one.service_id}
            indexed = self._serving.get(network_id, {})
            assert serving == {name for group in indexed.values() for name in group}
            for address, holder in self._holders[network_id].items():
                assert endpoints[holder.id] is holder
                assert address in holder.addresses
        assert self._holders.keys() == self.endpoints.keys()
        assert self._serving.keys() <= self.endpoints.keys()

    def _forget_unnamed(self, update: NetworkUpdate, changes: StateChanges) -> None:
        self.proxy_access = None
        named_endpoints = {(one.network_id, one.id) for one in update.endpoints}
        named_services = {(one.network_id, one.id) for one in update.services}
        _drop(self.peers, _others(self.peers, {one.node_id for one in update.peers}), changes.peers)
        ports: set[tuple[int, str]] = {(one.published_port, one.protocol) for one in update.ports}
        _drop(self.ports, _others(self.ports, ports), changes.ports)
        for network_id, endpoints in list(self.endpoints.items()):
            for endpoint_id in list(endpoints):
                if (network_id, endpoint_id) not in named_endpoints:
                    self._change_endpoint(network_id, endpoint_id, None, changes)
        for network_id, services in list(self.services.items()):
            for service_id in list(services):
                if (network_id, service_id) not in named_services:
                    self._change_service(network_id, service_id, None, changes)
        for network_id in _others(self.networks, {one.id for one in update.networks}):
            self._remove_network(network_id, changes)

    def _change_peer(self, peer: OverlayPeer, changes: StateChanges) -> None:
        before = self.peers.get(peer.node_id)
        self.peers[peer.node_id] = peer
        if before is None or structs.replace(before, is_down=peer.is_down) != peer:
            changes.peers.add(peer.node_id)
        if peer.is_down and (before is None or not before.is_down):
            changes.down.add(peer.node_id)

    def _remove_network(self, network_id: NetworkID, changes: StateChanges) -> None:
        for endpoint_id in list(self.endpoints.get(network_id, {})):
            self._change_endpoint(network_id, endpoint_id, None, changes)
        for service_id in list(self.services.get(network_id, {})):
            self._change_service(network_id, service_id, None, changes)
        _drop(self.networks, [network_id], changes.networks)

    def _change_endpoint(
        self, network_id: NetworkID, endpoint_id: str, after: Endpoint | None, changes: StateChanges
    ) -> None:
        before = self.endpoints.get(network_id, {}).get(endpoint_id)
        if before == after:
            return
        if before is not None:
            self._unindex(before)
        if after is not None:
            self._index(after)
        changes.endpoints.setdefault(network_id, []).append(EndpointChange(before, after))
        touched = {one.service_id for one in (before, after) if one is not None and one.service_id}
        changes.services.setdefault(network_id, set()).update(touched)

    def _index(self, endpoint: Endpoint) -> None:
        network_id = endpoint.network_id
        self.endpoints.setdefault(network_id, {})[endpoint.id] = endpoint
        holders = self._holders.setdefault(network_id, {})
        for address in endpoint.addresses:
            holders[address] = endpoint
        if endpoint.is_serving and endpoint.service_id:
            services = self._serving.setdefault(network_id, {})
            services.setdefault(endpoint.service_id, {})[endpoint.id] = endpoint

    def _unindex(self, endpoint: Endpoint) -> None:
        network_id = endpoint.network_id
        holders = self._holders[network_id]
        for address in endpoint.addresses:
            if holders.get(address) is endpoint:
                del holders[address]
        if endpoint.is_serving and endpoint.service_id:
            services = self._serving[network_id]
            del services[endpoint.service_id][endpoint.id]
            if not services[endpoint.service_id]:
                del services[endpoint.service_id]
            if not services:
                del self._serving[network_id]
        del self.endpoints[network_id][endpoint.id]
        if not self.endpoints[network_id]:
            del self.endpoints[network_id]
            del self._holders[network_id]

    def _change_service(
        self,
        network_id: NetworkID,
        service_id: str,
        after: ServiceAddress | None,
        changes: StateChanges,
    ) -> None:
        services = self.services.setdefault(network_id, {})
        touched = changes.services.setdefault(network_id, set())
        if after is None:
            _drop(services, [service_id], touched)
        else:
            _put(services, service_id, after, touched)
        if not services:
            del self.services[network_id]


def _put[K, V](known: dict[K, V], key: K, value: V, touched: set[K]) -> None:
    if known.get(key) != value:
        known[key] = value
        touched.add(key)


def _drop[K, V](known: dict[K, V], keys: Iterable[K], touched: set[K]) -> None:
    for key in keys:
        if known.pop(key, None) is not None:
            touched.add(key)


def _others[K](known: Iterable[K], named: set[K]) -> list[K]:
    return [key for key in known if key not in named]
