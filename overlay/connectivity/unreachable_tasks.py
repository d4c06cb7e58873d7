"""Takes the tasks of unreachable peers out of this node's load balancers, DNS and proxy. Pure.

The mask rewrites the managers' updates before anything applies them. It never takes a service's
last tasks: a probe may be wrong, and a connection that waits survives a short cut.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator
from collections.abc import Set as AbstractSet
from typing import Any

from msgspec.structs import replace

from proto.ids import NetworkID, NodeID, ServiceID, TaskID
from proto.networking.networks import (
    Endpoint,
    MeshPort,
    NetworkUpdate,
    OverlayPeer,
    merged,
    proxy_address,
)
from proto.routing.proxy import ProxyUpdate, RoutedServer

_ServerKey = tuple[ServiceID, int, TaskID]


class PeerMask:
    """What the managers have said of the backends, and which of them are hidden.

    Attributes:
        peers: all nodes, as the managers describe them.
    """

    def __init__(self, own_id: NodeID) -> None:
        """Begin without networks."""
        self._own_id = own_id
        self._marked: set[NodeID] = set()
        self.peers: dict[NodeID, OverlayPeer] = {}
        self._endpoints: dict[tuple[NetworkID, str], Endpoint] = {}
        self._ports: dict[tuple[int, str], MeshPort] = {}
        self._servers: dict[_ServerKey, RoutedServer] = {}
        self._proxy: ProxyUpdate | None = None
        self._masked: dict[str, set[Hashable]] = {}
        self._hidden_servers: set[_ServerKey] = set()

    def rewrite(self, update: NetworkUpdate, unreachable: AbstractSet[NodeID]) -> NetworkUpdate:
        """Return an update that also hides these peers' tasks, and shows all others again.

        The peers that the leader has marked as unreachable are hidden too. A node that has this
        mark itself hides all peers.
        """
        self._record(update)
        if self._marked:
            cut_off = self.peers.keys() if self._own_id in self._marked else self._marked
            unreachable = {*unreachable, *cut_off} - {self._own_id}
        if any(peer.is_held for peer in update.peers):
            update = replace(update, peers=tuple(replace(p, is_held=False) for p in update.peers))
        if not unreachable and not any(self._masked.values()):
            return update
        down = {n: replace(self.peers[n], is_down=True) for n in unreachable if n in self.peers}
        endpoints, ports = dict(self._mask_endpoints(down)), dict(self._mask_ports(down))
        changes = NetworkUpdate(
            version=update.version,
            data_path_port=update.data_path_port,
            peers=tuple(replace(p, is_held=False) for p in self._swap("peers", self.peers, down)),
            endpoints=self._swap("endpoints", self._endpoints, endpoints),
            ports=self._swap("ports", self._ports, ports),
            proxy=self._mask_servers(down.values(), update.data_path_port),
        )
        both = merged(update, changes)
        assert both is not None, "the endpoints of removed networks are forgotten"
        return both

    def _record(self, update: NetworkUpdate) -> None:
        if update.is_complete:
            self.peers, self._endpoints, self._ports, self._servers = {}, {}, {}, {}
            self._proxy = None
        _change(self.peers, update.removed_peers, ((p.node_id, p) for p in update.peers))
        if update.is_complete or update.peers or update.removed_peers:
            known = {*self._marked, *(peer.node_id for peer in update.peers)}
            self._marked = {n for n in known if n in self.peers and self.peers[n].is_unreachable}
        ports = (((port.published_port, port.protocol), port) for port in update.ports)
        _change(self._ports, update.removed_ports, ports)
        endpoints = (((found.network_id, found.id), found) for found in update.endpoints)
        _change(self._endpoints, update.removed_endpoints, endpoints)
        if gone := set(update.removed_networks):
            _change(self._endpoints, [key for key in self._endpoints if key[0] in gone], ())
        if (proxy := update.proxy) is not None:
            self._proxy = ProxyUpdate(config=proxy.config, settings_version=proxy.settings_version)
            _change(self._servers, proxy.removed_servers, ((s.key, s) for s in proxy.servers))

    def _swap(self, kind: str, known: dict[Any, Any], masked: dict[Any, Any]) -> tuple[Any, ...]:
        """Return the masked objects, and the originals of those that are masked no more."""
        before, self._masked[kind] = self._masked.get(kind, set()), set(masked)
        return tuple(masked.get(k, known[k]) for k in known if k in masked or k in before)

    def _mask_endpoints(self, down: dict[NodeID, OverlayPeer]) -> Iterator[tuple[Any, Endpoint]]:
        serving = {key: e for key, e in self._endpoints.items() if e.is_serving and e.service_id}
        served = {(e.network_id, e.service_id) for e in serving.values() if e.node_id not in down}
        for key, endpoint in serving.items():
            if endpoint.node_id in down and (endpoint.network_id, endpoint.service_id) in served:
                yield key, replace(endpoint, is_serving=False)

    def _mask_ports(self, down: dict[NodeID, OverlayPeer]) -> Iterator[tuple[Any, MeshPort]]:
        for key, port in self._ports.items():
            weights = tuple(weight for weight in port.weights if weight[0] not in down)
            if weights and weights != port.weights:
                yield key, replace(port, weights=weights)

    def _mask_servers(self, down: Iterable[OverlayPeer], port: int) -> ProxyUpdate | None:
        addresses = {
            proxy_address(peer.mesh_address, port, is_encrypted=is_encrypted)
            for peer in down
            for is_encrypted in (False, True)
        }
        lost = {key for key, routed in self._servers.items() if routed.server.address in addresses}
        served = {key[:2] for key in self._servers if key not in lost}
        before, hidden = self._hidden_servers, {key for key in lost if key[:2] in served}
        self._hidden_servers = hidden
        if self._proxy is None or not (before or hidden):
            return None
        shown = (self._servers[key] for key in sorted(before - hidden) if key in self._servers)
        return replace(self._proxy, servers=tuple(shown), removed_servers=tuple(sorted(hidden)))


def _change(known: dict[Any, Any], removed: Iterable[Any], new: Iterable[tuple[Any, Any]]) -> None:
    for key in removed:
        known.pop(key, None)
    known.update(new)
