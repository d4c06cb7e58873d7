"""Allocates the subnets and the VXLAN identifier (VNI) of a network. Pure.

A network gets the subnet that the user chose, if that is free, or else the lowest free one of the
cluster's address pool. A subnet is free if it overlaps neither with another network, nor with the
address of a node. A network that a user removed counts until no node has a container on it; a new
one that needs its subnet can wait for that (`is_waiting_for_removal`).

Managers choose no subnet to which any node has a route, as its containers could not reach what is
there. Only if the whole pool is like that, such as behind a route to 10.0.0.0/8, they choose one
all the same; `collisions` tells users then. Of several pools, those in a node's private range are
used last.
"""

from __future__ import annotations

import hashlib
import ipaddress
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence

from manager.allocator.collisions import IPNetwork, occupied_network, overlap
from manager.store import View
from proto.errors import ConflictError, InvalidError, ResourceExhaustedError
from proto.networking.networks import mesh_network
from proto.networking.subnets import completed_subnet, list_clear_pools
from proto.objects import Cluster, Network, NetworkSpec, Node, NodeState, SubnetConfig
from proto.text import printable

IPAddress = ipaddress.IPv4Address | ipaddress.IPv6Address

# Source: swarmkit manager/allocator/cnmallocator (the first VXLAN ID of libnetwork's idm), RFC 7348
# sec. 5 for the width.
VNI_MIN = 4_096
VNI_MAX = 2**24 - 1

PREFIX_LENGTH_MAX = 30
"""The longest prefix of an IPv4 subnet: a smaller one has no room for a gateway and a task."""

IPV6_PREFIX_LENGTH = 64

_UNUSABLE = tuple(
    (ipaddress.ip_network(text), purpose)
    for text, purpose in (
        ("0.0.0.0/8", "has no host addresses"),
        ("127.0.0.0/8", "is the loopback range"),
        ("169.254.0.0/16", "is the link-local range"),
        ("224.0.0.0/4", "is the multicast range"),
        ("::/16", "has no host addresses"),
        ("fe80::/10", "is the link-local range"),
        ("ff00::/8", "is the multicast range"),
    )
)
"""Ranges that no network can have. Source: RFC 6890."""

DATA_PATH_PORT_MIN, DATA_PATH_PORT_MAX = 1_024, 49_151
SUBNET_PREFIX_LENGTH_MAX = 29
"""Source of both: moby `daemon/cluster/swarm.go` (the values that `swarm init` accepts)."""


def check_address_pool(pool: Sequence[str], prefix_length: int) -> None:
    """Refuse an address pool that has a wrong or doubled entry, or no room for a subnet.

    Args:
        pool: IPv4 networks in CIDR notation.
        prefix_length: the prefix length of the subnets that networks get.

    Raises:
        InvalidError: the pool or the prefix length is wrong.
    """
    known: list[ipaddress.IPv4Network] = []
    for text in pool:
        try:
            network = ipaddress.IPv4Network(text)
        except ValueError as error:
            raise InvalidError(
                f"invalid address pool {printable(text, 50)}: {printable(str(error), 100)}; use "
                "CIDR notation, such as 10.20.0.0/16"
            ) from None
        if not network.prefixlen <= prefix_length <= SUBNET_PREFIX_LENGTH_MAX:
            raise InvalidError(
                f"subnet size is out of range: {prefix_length}; for pool {network} it must be "
                f"{network.prefixlen} to {SUBNET_PREFIX_LENGTH_MAX}"
            )
        for other in known:
            if network.overlaps(other):
                raise InvalidError(
                    f"address pools {other} and {network} overlap: remove one of them"
                )
        known.append(network)


def check_data_path_port(port: int) -> None:
    """Refuse a UDP port for VXLAN that Docker refuses too.

    Raises:
        InvalidError: the port is reserved for a system service, or in the range for clients.
    """
    if not DATA_PATH_PORT_MIN <= port <= DATA_PATH_PORT_MAX:
        raise InvalidError(
            f"invalid data path port {port}: use {DATA_PATH_PORT_MIN} to {DATA_PATH_PORT_MAX}"
        )


def allocate_vni(view: View) -> int:
    """Return the lowest VNI that no network has.

    Raises:
        ResourceExhaustedError: networks have all of them.
    """
    taken = {network.vni for network in view.networks}
    for vni in range(VNI_MIN, VNI_MAX + 1):
        if vni not in taken:
            return vni
    raise ResourceExhaustedError(
        f"there are already {VNI_MAX - VNI_MIN + 1} networks, and no VXLAN identifiers are left; "
        "remove a network"
    )


def is_waiting_for_removal(view: View, cluster: Cluster, spec: NetworkSpec) -> bool:
    """Tell whether a new network only needs containers to leave removed networks.

    Then its subnets are free in a moment, unless a node with such containers is DOWN. Whoever
    removes a stack with a fixed subnet and deploys it again does not have to wait for that himself.
    """
    if spec.config_from:
        return False
    try:
        allocate_subnets(view, cluster, spec)
    except ConflictError, ResourceExhaustedError:
        try:
            allocate_subnets(view, cluster, spec, counts_removed=False)
        except ConflictError, ResourceExhaustedError:
            return False
        return True
    return False


def allocate_subnets(
    view: View, cluster: Cluster, spec: NetworkSpec, *, counts_removed: bool = True
) -> tuple[SubnetConfig, ...]:
    """Return a new network's subnets, complete with their gateways.

    Args:
        view: the state of the cluster, with the other networks and the nodes.
        cluster: the cluster's row, which has the address pool.
        spec: the network's spec, in which the user may have chosen subnets.
        counts_removed: whether removed networks keep their subnets while containers are on them.
            Those with containers on nodes that are DOWN always do.

    Raises:
        InvalidError: a subnet breaks a rule.
        ConflictError: a subnet overlaps with another network or a node's address.
        ResourceExhaustedError: the address pool has no free subnet.
    """
    chosen: list[SubnetConfig] = []
    families = set()
    mesh = mesh_network(cluster.data_path_port)
    occupied = {mesh: "the routing mesh", **dict(_occupied(view, counts_removed=counts_removed))}
    for config in spec.subnets:
        if not config.subnet:
            continue
        network = parse_subnet(config.subnet)
        if network.version in families:
            raise InvalidError(
                f"network {spec.name} has two IPv{network.version} subnets: specify at most one "
                "per IP version"
            )
        families.add(network.version)
        for other, owner in occupied.items():
            if overlap(network, other):
                raise ConflictError(
                    f"subnet {network} of network {spec.name} overlaps with {other} of {owner}: "
                    f"{_REMEDY}"
                )
        chosen.append(completed_subnet(config, network))
    template = next((config for config in spec.subnets if not config.subnet), SubnetConfig())
    if spec.has_ipv4 and 4 not in families:  # noqa: PLR2004 -- the version of the protocol
        part = next(_generate_parts(view, cluster, list(occupied)), None)
        if part is None:
            pools = ", ".join(cluster.default_address_pool)
            raise ResourceExhaustedError(
                f"the cluster's address pool {pools} has no free /{cluster.subnet_size} left: "
                "remove a network, or specify a free range with --subnet"
            )
        chosen.insert(0, completed_subnet(template, part))
    if spec.has_ipv6 and 6 not in families:  # noqa: PLR2004 -- the same
        chosen.append(completed_subnet(SubnetConfig(), _free_local_part(cluster, spec, occupied)))
    if not chosen:
        raise InvalidError(f"network {spec.name} has neither IPv4 nor IPv6: enable at least one")
    return tuple(chosen)


def free_subnets(view: View) -> Iterator[ipaddress.IPv4Network]:
    """Return the free subnets of the address pool, in the order in which networks get them."""
    cluster = view.require_cluster()
    occupied: list[IPNetwork] = [mesh_network(cluster.data_path_port)]
    occupied += [network for network, _ in _occupied(view, counts_removed=True)]
    yield from _generate_parts(view, cluster, occupied)


def _generate_parts(
    view: View, cluster: Cluster, occupied: list[IPNetwork]
) -> Iterator[ipaddress.IPv4Network]:
    addresses = {node.status.addr for node in view.nodes if node.status.addr}
    addresses.update(address for node in view.nodes for address in node.description.addresses)
    clear = list_clear_pools(cluster.default_address_pool, addresses)
    pools = sorted(cluster.default_address_pool, key=lambda pool: pool not in clear)
    routed, length = _routed(view), cluster.subnet_size
    while part := (
        _free_part(pools, length, [*occupied, *routed]) or _free_part(pools, length, occupied)
    ):
        occupied.append(part)
        yield part


def parse_subnet(text: str) -> IPNetwork:
    """Read a subnet as a user typed it.

    Raises:
        InvalidError: it is no subnet, has host bits set, or has no room for a task.
    """
    try:
        interface = ipaddress.ip_interface(text)
    except ValueError as error:
        raise InvalidError(
            f"invalid subnet {text[:60]!r}: use CIDR notation, such as 10.1.0.0/24"
        ) from (error)
    network = interface.network
    if "/" not in text or interface.ip != network.network_address:
        raise InvalidError(f"subnet {text} has host bits set: did you mean {network}?")
    if network.max_prefixlen - network.prefixlen < 32 - PREFIX_LENGTH_MAX:
        raise InvalidError(
            f"subnet {text} is too small for a gateway and a task: use "
            f"/{network.max_prefixlen - 2} or larger"
        )
    for other, purpose in _UNUSABLE:
        if overlap(network, other):
            raise InvalidError(f"subnet {text} cannot be used, as {other} {purpose}: {_REMEDY}")
    return network


_REMEDY = "choose another with --subnet, or omit the option"


def _occupied(view: View, *, counts_removed: bool) -> Iterator[tuple[IPNetwork, str]]:
    for network in sorted(view.networks, key=lambda row: row.id):
        holders = _holders(view, network) if network.removed_at else []
        lost = [node.name for node in holders if node.status.state is NodeState.DOWN]
        if network.removed_at and not counts_removed and not lost:
            continue
        state = " (which nodes are still removing)" if network.removed_at else ""
        if lost:
            state = (
                f" (removed, but still on {', '.join(lost[:3])}, which is down: remove the node if "
                "it does not come back)"
            )
        owner = f"network {network.spec.name}{state}" if view.shows(network) else "another network"
        for config in network.subnets:
            yield ipaddress.ip_network(config.subnet), owner
    for node in sorted(view.nodes, key=lambda row: row.id):
        if node.status.addr:
            name = node.description.hostname or node.id
            yield _host(node.status.addr), f"node {name}" if view.shows(node) else "a node"


def _holders(view: View, network: Network) -> list[Node]:
    """Return the nodes that may still have containers on a removed network, sorted by ID."""
    key = (network.id, "")
    found = {node.id: node for node in view.nodes.find("address", key)}
    for task in view.tasks.find("address", key):
        node = view.nodes.get(task.node_id)
        if node is not None:
            found[node.id] = node
    return [found[node_id] for node_id in sorted(found)]


def _routed(view: View) -> list[IPNetwork]:
    """Return the networks to which nodes have addresses or routes, each once."""
    texts = sorted({text for node in view.nodes for text in node.description.occupied})
    return [network for network in map(occupied_network, texts) if network is not None]


def _host(address: str) -> IPNetwork:
    return ipaddress.ip_network(address)


def _free_part(
    pools: Iterable[str], prefix_length: int, occupied: Iterable[IPNetwork]
) -> ipaddress.IPv4Network | None:
    """Return the lowest free subnet of the first pool that has one; None if there is none.

    The search goes from one occupied range to the end of the next, so the size of the pool does not
    matter.
    """
    others = sorted(
        (int(other.network_address), int(other.broadcast_address))
        for other in occupied
        if isinstance(other, ipaddress.IPv4Network)
    )
    size = 2 ** (32 - prefix_length)
    for text in pools:
        pool = ipaddress.IPv4Network(text)
        start = int(pool.network_address)
        for first, last in others:
            if first <= start + size - 1 and last >= start:
                start = (last // size + 1) * size
        if start + size - 1 <= int(pool.broadcast_address):
            return ipaddress.IPv4Network((start, prefix_length))
    return None


def _free_local_part(
    cluster: Cluster, spec: NetworkSpec, occupied: Iterable[IPNetwork]
) -> ipaddress.IPv6Network:
    """Return a free IPv6 subnet with the cluster's unique local prefix.

    The prefix follows from the cluster's ID, the subnet's number from the network's name.
    Source: RFC 4193 sec. 3.2 (a global ID of 40 random bits, a subnet ID of 16).
    """
    others = set(occupied)
    digest = hashlib.sha256(f"swarm {cluster.id}".encode()).digest()
    prefix = 0xFD << 120 | int.from_bytes(digest[:5], "big") << 80
    first = int.from_bytes(hashlib.sha256(spec.name.encode()).digest()[:2], "big")
    for step in range(2**16):
        number = (first + step) % 2**16
        part = ipaddress.IPv6Network((prefix | number << 64, IPV6_PREFIX_LENGTH))
        if not any(overlap(part, other) for other in others):
            return part
    raise ResourceExhaustedError(
        "the cluster has no free IPv6 subnet left; specify one with --subnet"
    )


def network_capacity(network: Network) -> int:
    """Return how many addresses a network has for tasks and services."""
    by_version: Counter[bool] = Counter()
    for config in network.subnets:
        by_version[":" in config.subnet] += _capacity(config)
    return min(by_version.values())


def _capacity(config: SubnetConfig) -> int:
    subnet = ipaddress.ip_network(config.subnet)
    part = ipaddress.ip_network(config.ip_range or config.subnet)
    reserved = {subnet.network_address, *map(ipaddress.ip_address, config.reserved.values())}
    reserved.add(ipaddress.ip_address(config.gateway))
    if isinstance(subnet, ipaddress.IPv4Network):
        reserved.add(subnet.broadcast_address)
    return part.num_addresses - sum(address in part for address in reserved)
