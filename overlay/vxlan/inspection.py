"""Compares a network's part on this node with the kernel, without changing anything.

Everything here blocks, and is called in threads as in `segment`.
"""

from __future__ import annotations

import contextlib
import ipaddress
from collections.abc import Iterable, Mapping
from pathlib import Path

import msgspec

from overlay import names
from overlay.connectivity.probing import Way
from overlay.gwbridge.links import read_link_mtu
from overlay.instance import Instance
from overlay.kernel.neighbours import IPV6_MTU_MIN
from overlay.kernel.nft import Nft
from overlay.state import NetworkState
from overlay.vxlan import drift, forwarding, paths, segment, underlay_rules
from proto.errors import UnavailableError
from proto.ids import ContainerID, NodeID
from proto.networking.examination import DIFFERENCES_MAX, KernelDifference, NetworkReport, Reception
from proto.networking.networks import OverlayNetwork


class KnownNetwork(msgspec.Struct, frozen=True, kw_only=True):
    """A network as this node knows it.

    Attributes:
        network: the network.
        namespace: where its bridge is to be.
        services: by container, the path of its namespace, and the virtual addresses that are to
            lead to backends there.
    """

    network: OverlayNetwork
    namespace: Path
    services: Mapping[ContainerID, tuple[str, Mapping[str, tuple[str, ...]]]]


class NetworkInspection(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a comparison.

    Attributes:
        way: the network's tunnels; None if the network has no device.
        underlay_mtu: the largest packet of the link that has the node's data-path address.
        overhead, encrypted_overhead: how much smaller a network's packets are.
        differences: everything that is not as it ought to be.
    """

    way: Way | None = None
    underlay_mtu: int
    overhead: int
    encrypted_overhead: int
    differences: tuple[KernelDifference, ...]

    def extended(self, way: Way | None, found: Iterable[KernelDifference]) -> NetworkInspection:
        """Return this with what is known of one network."""
        return msgspec.structs.replace(self, way=way, differences=(*self.differences, *found))

    def unfragmented(self, network: OverlayNetwork) -> NetworkInspection:
        """Limit the probes to what fits into the tunnels, where IPv6 forces a larger MTU."""
        has_ipv6 = any(":" in subnet.cidr for subnet in network.subnets)
        if self.way is None or self.way.mtu != IPV6_MTU_MIN or not has_ipv6:
            return self
        overhead = self._choose_overhead(network)
        way = msgspec.structs.replace(self.way, mtu=min(IPV6_MTU_MIN, self.underlay_mtu - overhead))
        return msgspec.structs.replace(self, way=way)

    def _choose_overhead(self, network: OverlayNetwork) -> int:
        return self.encrypted_overhead if network.is_encrypted else self.overhead

    def report(self, network: OverlayNetwork, receptions: tuple[Reception, ...]) -> NetworkReport:
        """Put the result together with what the node has received."""
        return NetworkReport(
            network_id=network.id,
            mtu=0 if self.way is None else self.way.mtu,
            underlay_mtu=self.underlay_mtu,
            overhead=self._choose_overhead(network),
            peers=len(receptions),
            faults=tuple(one for one in receptions if not one.is_faultless),
            differences=self.differences[:DIFFERENCES_MAX],
            differences_count=len(self.differences),
        )


def inspect_node(
    instance: Instance, nft: Nft, home: int, state: NetworkState, own: NodeID
) -> NetworkInspection:
    """Compare what all networks of the node share.

    Raises:
        OSError, NftError: the kernel refused.
        UnavailableError: the managers have not told this node its own address yet.
    """
    if own not in state.peers:
        raise UnavailableError(
            "this node has not received its data path address from the managers yet"
        )
    me = state.peers[own]
    link_mtu = read_link_mtu(home, ipaddress.ip_address(me.address))
    allowed = underlay_rules.listed_nodes(instance, nft.list_json("list sets inet"))
    nodes = {str(ipaddress.ip_address(text)) for text in paths.list_clear_addresses(state, own)}
    return NetworkInspection(
        underlay_mtu=link_mtu or paths.compute_underlay_mtu(state, 0),
        overhead=paths.compute_overhead(state, me),
        encrypted_overhead=paths.compute_overhead(state, me, is_encrypted=True),
        differences=tuple(
            KernelDifference(
                kind="node",
                subject=node,
                found=node if node in allowed else "",
                wanted=node if node in nodes else "",
            )
            for node in sorted(allowed ^ nodes)
        ),
    )


def inspect_network(
    known: KnownNetwork, state: NetworkState, own: NodeID
) -> tuple[Way | None, list[KernelDifference]]:
    """Compare a network with the kernel; return its tunnels, if it has a device.

    Args:
        known: the network.
        state: the node's copy of the cluster's networks.
        own: this node's ID.

    Raises:
        OSError, NftError: the kernel refused.
    """
    network = known.network
    ports = {names.link_name(container_id) for container_id in known.services}
    missing = segment.missing_links(known.namespace, network.vni, ports)
    found = [KernelDifference(kind="device", subject=name) for name in missing]
    device, way = names.vxlan_name(network.vni), None
    if not {device, names.NETWORK_BRIDGE} & set(missing):
        mtu, present = segment.observe(known.namespace, network.vni)
        found += drift.of_entries(present, forwarding.wanted(state, network.id, own))
        nodes = {one.node_id for one in state.endpoints.get(network.id, {}).values()}
        addresses = forwarding.node_addresses(state, network.id, own)
        peers = {node_id: addresses[node_id] for node_id in sorted(nodes & addresses.keys())}
        way = Way(namespace=known.namespace, device=device, mtu=mtu, peers=peers)
    for container_id, (netns_path, desired) in known.services.items():
        with contextlib.suppress(FileNotFoundError):  # the container is being removed
            services = segment.observe_services(netns_path)
            found += drift.of_services(container_id, network, services, desired)
    return way, found
