"""What managers tell a node about overlay networks. Pure.

A manager finds, for each node, the networks that have an endpoint there, and tells the node all
endpoints and services of these networks in the whole cluster. The node configures its kernel and
its resolver from these `NetworkUpdate`s alone: nodes do not tell each other anything. Each update
has a version, which the node acknowledges when kernel and resolver follow it. For example, a task
that is to stop runs until all nodes have acknowledged that they send it no more connections.

Addresses are texts in the form of Python's `ipaddress`. A network has an IPv4 subnet, an IPv6
subnet or both; an endpoint and a service have one address in each.
"""

from __future__ import annotations

import functools
import ipaddress
from collections.abc import Callable, Mapping
from typing import Any, Literal

import msgspec

from proto.ids import NetworkID, NodeID
from proto.objects.network import DATA_PATH_PORT, OVERLAY
from proto.routing.proxy import ProxyAccess, ProxyUpdate

RANGE_PORTS_MIN = 16
"""From how many consecutive published ports on they are handled as one range."""


class Subnet(msgspec.Struct, frozen=True):
    """A subnet of a network; no container gets the address `gateway`."""

    cidr: str
    gateway: str = ""


class ParentLink(msgspec.Struct, frozen=True, kw_only=True):
    """The link of a node through which the containers on a network reach the network outside.

    Each container has a link of its own on top of it, with an address of the network outside.

    Attributes:
        driver: the kind of the containers' links.
        name: the parent link's name.
        mode: what the containers' links may do, by its name in Docker's options.
    """

    driver: Literal["macvlan", "ipvlan"]
    name: str
    mode: str


class OverlayNetwork(msgspec.Struct, frozen=True, kw_only=True):
    """An overlay network with an endpoint on the node.

    Attributes:
        vni: the VXLAN network identifier, unique in the cluster.
        mtu: the largest packet on the containers' links, in bytes; 0 means that of the node's own
            network minus the tunnel's headers.
        is_internal: a container that is only on internal networks reaches nothing outside of them
            and resolves no names from outside.
        is_encrypted: packets between nodes go through an encrypted tunnel only.
        is_attachable, is_ingress, options, labels, created_at: as in `proto.objects.Network`; the
            node shows them to its clients.
        parent: for a network of the drivers macvlan and ipvlan, which has no tunnels; None for all
            others.
        driver, config_from: of one that each node makes by its own settings; such a network has no
            subnets before.
    """

    id: NetworkID
    name: str
    vni: int
    subnets: tuple[Subnet, ...]
    mtu: int = 0
    is_internal: bool = False
    is_encrypted: bool = False
    is_attachable: bool = False
    is_ingress: bool = False
    options: Mapping[str, str] = {}
    labels: Mapping[str, str] = {}
    created_at: float = 0.0
    parent: ParentLink | None = None
    driver: str = OVERLAY
    config_from: str = ""


class Endpoint(msgspec.Struct, frozen=True, kw_only=True):
    """A container on a network, on any node.

    Attributes:
        id: the ID of the task; of a stand-alone container also that of its node.
        addresses: its IP addresses, without prefix length.
        names: its own names and aliases on this network, which resolve to its addresses.
        service_id: the ID of its service; "" for a stand-alone container.
        mac: the MAC address of its link; "" for the one that follows from the first address.
        is_serving: whether the service's address and name lead to it: it runs, is healthy, and is
            not about to stop. An endpoint that is not serving can still be reached by its address.
    """

    id: str
    network_id: NetworkID
    node_id: NodeID
    addresses: tuple[str, ...]
    names: tuple[str, ...] = ()
    service_id: str = ""
    mac: str = ""
    is_serving: bool = True


class ServiceAddress(msgspec.Struct, frozen=True, kw_only=True):
    """A service on a network.

    Attributes:
        id: the ID of the service.
        names: its name, then its aliases on this network. Each resolves to `addresses`, or, if
            there are none (endpoint mode dnsrr), to the addresses of the serving endpoints.
            `tasks.<name>` always resolves to the addresses of the serving endpoints.
        addresses: the virtual addresses; connections to them are spread over serving endpoints.
        has_affinity: whether all connections from one client address go to the same endpoint.
    """

    id: str
    network_id: NetworkID
    names: tuple[str, ...]
    addresses: tuple[str, ...] = ()
    has_affinity: bool = False


class OverlayPeer(msgspec.Struct, frozen=True, kw_only=True):
    """A node of the cluster; the node that gets the update is in the list, too.

    A node accepts VXLAN packets only from its peers.

    Attributes:
        address: the node's data-path address.
        mesh_address: its address on the routing mesh, chosen by the manager; "" if the node is not
            on the mesh.
        tunnel_key: the public key of its encrypted tunnels, in base 64; "" if it can have none.
        tunnel_slot: which of its two ends of tunnels has this key, 0 or 1; see `tunnel_ends`.
        spare_tunnel_key: that of the other end, while it changes its key.
        is_unreachable: whether probes have shown that container traffic does not reach it.
        is_down: whether the managers have given it up, so that attempts to reach it are hopeless.
        addresses: all its IP addresses, from which its own connections to other nodes may come.
        mtu: the largest packet, in bytes, of the link with its data-path address; 0 if not known.
        is_proxy: whether it runs the HTTPS proxy.
        is_held: whether the leader suspects the network, so that each node has to find out
            whether it reaches this one.
        encrypts: whether the cluster encrypts all container traffic, and its swarmd knows how.
        may_switch: whether it is ready to change over to its tunnels.
        clear_peers: the nodes to which it may still send clear text; None stands for all.
    """

    node_id: NodeID
    address: str
    mesh_address: str = ""
    tunnel_key: str = ""
    tunnel_slot: int = 0
    spare_tunnel_key: str = ""
    is_down: bool = False
    is_unreachable: bool = False
    addresses: tuple[str, ...] = ()
    mtu: int = 0
    is_proxy: bool = False
    is_held: bool = False
    encrypts: bool = False
    may_switch: bool = False
    clear_peers: tuple[NodeID, ...] | None = None

    @property
    def is_behind_nat(self) -> bool:
        """Whether the address at which others reach it is none of its own."""
        return bool(self.addresses) and self.address not in self.addresses


class MeshPort(msgspec.Struct, frozen=True, kw_only=True):
    """A published port that every node answers, and the nodes where tasks serve it.

    Attributes:
        weights: the number of serving tasks on each node that has any; sorted by node.
        source: with "source" tasks see the client's own address; with "masquerade" they see the
            address of the node that got the connection; with "local" only nodes with a task answer.
        address: the only address of a node at which the port answers; "" means all.
        count: for how many consecutive ports it stands; `target_port` is that of the first. Always
            1 while a node of the cluster has a feature level below `PORT_RANGES_LEVEL`.
    """

    published_port: int
    protocol: Literal["tcp", "udp", "sctp"]
    target_port: int
    service_id: str
    weights: tuple[tuple[NodeID, int], ...] = ()
    source: Literal["source", "masquerade", "local"] = "source"
    address: str = ""
    count: int = 1

    @property
    def numbers(self) -> range:
        """The published ports that it stands for."""
        return range(self.published_port, self.published_port + self.count)


class Shortening(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What an update leaves out, since the node has it; see `proto.networking.networkchanges`.

    Attributes:
        reweighted: the known ports of which only weights have changed.
        weights: these changes, each a service, a node and a count that may be 0. In a complete
            update, whose ports then have no weights, those that are not kept.
        kept: in a complete update, a bit mask of the buckets that the node keeps of each part.
    """

    reweighted: tuple[tuple[int, str], ...] = ()
    weights: tuple[tuple[str, NodeID, int], ...] = ()
    kept: Mapping[str, int] = {}


class NetworkUpdate(msgspec.Struct, frozen=True, kw_only=True):
    """A change of what a node knows about overlay networks.

    Each object in it replaces the former one with the same key. The key of networks and peers is
    their ID; that of endpoints and services is (network ID, ID); that of ports is (published port,
    protocol).

    Attributes:
        version: the version of the cluster's state after this update; it only grows.
        is_complete: whether the node has to forget all objects that are not in this update.
        data_path_port: the UDP port of VXLAN, which is the same on all nodes.
        proxy_access: replaces the former one. None leaves it, or in a complete update means that
            the cluster's HTTPS proxy is off.
        proxy: the changes for the node's own proxy, with private keys. None in a complete update
            means that the node runs none.
        shortening: only on the wire, to an agent that has sent a greeting.
    """

    version: int
    is_complete: bool = False
    networks: tuple[OverlayNetwork, ...] = ()
    endpoints: tuple[Endpoint, ...] = ()
    services: tuple[ServiceAddress, ...] = ()
    peers: tuple[OverlayPeer, ...] = ()
    ports: tuple[MeshPort, ...] = ()
    removed_networks: tuple[NetworkID, ...] = ()
    removed_endpoints: tuple[tuple[NetworkID, str], ...] = ()
    removed_services: tuple[tuple[NetworkID, str], ...] = ()
    removed_peers: tuple[NodeID, ...] = ()
    removed_ports: tuple[tuple[int, str], ...] = ()
    data_path_port: int = DATA_PATH_PORT
    proxy_access: ProxyAccess | None = None
    proxy: ProxyUpdate | None = None
    shortening: Shortening | None = None


def split(update: NetworkUpdate) -> list[NetworkUpdate]:
    """Return the messages for an update, of which `PartsReader` makes it again."""
    if update.proxy is None:
        return [update]
    *parts, last = update.proxy.split()
    return [
        *(NetworkUpdate(version=update.version, proxy=part) for part in parts),
        msgspec.structs.replace(update, proxy=last),
    ]


class PartsReader:
    """Joins the messages of one session to whole updates."""

    def __init__(self) -> None:
        """Begin without parts."""
        self._parts: list[ProxyUpdate] = []

    def take(self, message: NetworkUpdate) -> NetworkUpdate | None:
        """Return the update that a message completes; None if more is to come."""
        if message.proxy is None:
            return message
        if message.proxy.is_part:
            self._parts.append(message.proxy)
            return None
        parts, self._parts = self._parts, []
        return msgspec.structs.replace(message, proxy=message.proxy.joined(parts))


def merged(first: NetworkUpdate, second: NetworkUpdate) -> NetworkUpdate | None:
    """Return the update that changes the same as two that follow one another.

    None if there is none: with a network everything on it is removed, so one that comes back must
    have been removed before.
    """
    if second.is_complete:
        return second
    removed = set(first.removed_networks)
    named = {one.id for one in second.networks}
    named |= {one.network_id for one in second.endpoints}
    named |= {one.network_id for one in second.services}
    if removed & named:
        return None
    proxy = second.proxy or first.proxy
    if first.proxy is not None and second.proxy is not None:
        parts = _merged_parts(first.proxy, second.proxy, _PROXY_KEYS)
        proxy = msgspec.structs.replace(second.proxy, **parts)
    return msgspec.structs.replace(
        second,
        is_complete=first.is_complete,
        proxy_access=second.proxy_access or first.proxy_access,
        proxy=proxy,
        **_merged_parts(first, second, _KEYS),
    )


def _merged_parts(
    first: object, second: object, keys: Mapping[str, Callable[[Any], Any]]
) -> dict[str, Any]:
    parts: dict[str, Any] = {}
    for name, key_of in keys.items():
        gone = f"removed_{name}"
        new = {key_of(one): one for one in getattr(second, name)}
        old = {key_of(one): one for one in getattr(first, name)}
        dropped = dict.fromkeys(getattr(second, gone))
        kept = {key: one for key, one in old.items() if key not in dropped}
        parts[name] = tuple((kept | new).values())
        former = {key: None for key in getattr(first, gone) if key not in new}
        parts[gone] = tuple(former | dropped)
    return parts


_KEYS: dict[str, Callable[[Any], Any]] = {
    "networks": lambda one: one.id,
    "endpoints": lambda one: (one.network_id, one.id),
    "services": lambda one: (one.network_id, one.id),
    "peers": lambda one: one.node_id,
    "ports": lambda one: (one.published_port, one.protocol),
}
"""The key of each kind of object in an update."""
_PROXY_KEYS: dict[str, Callable[[Any], Any]] = {
    "routes": lambda route: route.name,
    "certificates": lambda certificate: certificate.host,
    "servers": lambda server: server.key,
}


def mesh_network(data_path_port: int) -> ipaddress.IPv4Network:
    """Return the network of nodes' addresses on the routing mesh.

    Clusters that share machines have data-path ports of their own, and must have such networks of
    their own as well, or a machine could not tell where an address leads. The default port has the
    network for benchmarks of devices (RFC 2544), which nobody uses; each other port has 4,094 of
    the reserved addresses (240.0.0.0/4, RFC 1112).
    """
    if data_path_port == DATA_PATH_PORT:
        return ipaddress.IPv4Network("198.18.0.0/15")
    return ipaddress.IPv4Network((_RESERVED | data_path_port << 12, 20))


class TunnelEnd(msgspec.Struct, frozen=True, order=True):
    """One end of a node's encrypted tunnels: its public key, its UDP port and its inner address."""

    key: str
    port: int
    address: str


def tunnel_ends(peer: OverlayPeer, data_path_port: int) -> tuple[TunnelEnd, ...]:
    """Return the ends of a node's encrypted tunnels: first the one to send to, then the spare one.

    A node that changes its key has two for a while, so that nothing is lost. Each slot has a port
    and an address of its own. There are none if the node has no key or no address on the mesh.
    """
    if not peer.mesh_address or not peer.tunnel_key:
        return ()
    keys = ((peer.tunnel_slot, peer.tunnel_key), (1 - peer.tunnel_slot, peer.spare_tunnel_key))
    ends = []
    for slot, key in keys:
        address = tunnel_address(peer.mesh_address, data_path_port, slot)
        if key and address:
            ends.append(TunnelEnd(key, tunnel_ports(data_path_port)[slot], address))
    return tuple(ends)


def tunnel_address(mesh_address: str, data_path_port: int, slot: int) -> str:
    """Return a node's address inside of the encrypted tunnels; "" if it has none.

    It is the node's address on the mesh, moved to the upper half of the mesh's network, whose own
    halves are for the two slots. Managers give the lowest addresses first, so that there is room
    for up to 1,023 nodes.
    """
    lower, _ = mesh_network(data_path_port).subnets()
    address = ipaddress.IPv4Address(mesh_address)
    number = int(address) - int(lower.network_address)
    inside = tunnel_networks(data_path_port)[slot]
    return str(inside[number]) if 0 <= number < inside.num_addresses else ""


def tunnel_networks(data_path_port: int) -> tuple[ipaddress.IPv4Network, ipaddress.IPv4Network]:
    """Return the networks of the addresses inside of the encrypted tunnels, by slot."""
    _, upper = mesh_network(data_path_port).subnets()
    first, second = upper.subnets()
    return first, second


def tunnel_ports(data_path_port: int) -> tuple[int, int]:
    """Return the UDP ports of the encrypted tunnels by slot: the two after that of VXLAN."""
    return data_path_port + 1, data_path_port + 2


@functools.lru_cache(maxsize=4)
def proxy_network(data_path_port: int, *, is_encrypted: bool = False) -> ipaddress.IPv4Network:
    """Return the network of the nodes' addresses on one of the two links of the HTTPS proxies.

    Clusters that share machines have three ports each, so the mesh networks of the two ports after
    a cluster's own are free. The default port has larger ones, above those of all ports.
    """
    if data_path_port == DATA_PATH_PORT:
        return ipaddress.IPv4Network(f"253.{int(is_encrypted)}.0.0/16")
    return ipaddress.IPv4Network((_RESERVED | tunnel_ports(data_path_port)[is_encrypted] << 12, 20))


def proxy_address(mesh_address: str, data_path_port: int, *, is_encrypted: bool = False) -> str:
    """Return a node's address on such a link, with its number on the mesh; "" if it has none."""
    if not mesh_address:
        return ""
    network = proxy_network(data_path_port, is_encrypted=is_encrypted)
    first = mesh_network(data_path_port).network_address
    number = int(ipaddress.IPv4Address(mesh_address)) - int(first)
    return str(network[number]) if 0 < number < network.num_addresses - 1 else ""


_RESERVED = 0xF0000000


class NetworkPlace(msgspec.Struct, frozen=True, kw_only=True):
    """A network that a container of this node has to join, with the addresses allocated to it.

    Attributes:
        addresses: the container's addresses with prefix length, one for each of the network's
            subnets.
        mac: the MAC address of its link; "" for the one that follows from the first address.
        is_way_out: whether its user has the container leave the node by this network, which has a
            parent link, although others could do it.
        interface: the name of its link; "" for `eth0`, `eth1` and so on, in the order of places.
    """

    network_id: NetworkID
    addresses: tuple[str, ...]
    mac: str = ""
    is_way_out: bool = False
    interface: str = ""
