"""Explains lost packets by the nodes' addresses: a NAT, or an address that has moved. Pure.

All these setups can work, so they explain only a loss that probes have shown.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable
from typing import NamedTuple

import msgspec

from manager.store import View
from manager.store.peers import describe_peer
from proto.networking.encryption import WIREGUARD_REMEDY, has_lost_tunnel, has_switched
from proto.networking.networks import OverlayPeer, tunnel_ports
from proto.objects import Node

_CHANGE = "swarm rejoin --data-path-addr"


class ExaminedNode(msgspec.Struct, frozen=True):
    """A node that took part in a test.

    Attributes:
        name: its host name.
        address: its data-path address.
        own_addresses: those of its interfaces; empty if they are not known.
        seen_address: the one from which it connects to the managers.
        networks: those to which it has an address or a route.
        peer: what other nodes are told of it.
    """

    name: str
    address: str
    own_addresses: tuple[str, ...] = ()
    seen_address: str = ""
    networks: tuple[str, ...] = ()
    peer: OverlayPeer | None = None

    @property
    def label(self) -> str:
        """Its name with its address."""
        return f"{self.name} ({self.address})"


class Cause(NamedTuple):
    """The kind, the problem and the remedy of a finding."""

    kind: str
    problem: str
    remedy: str


def describe_node(view: View, node: Node) -> ExaminedNode:
    """Return what the cluster's state says of a node's addresses."""
    return ExaminedNode(
        name=node.name or node.id,
        address=node.data_path_address,
        own_addresses=node.description.addresses,
        seen_address=node.status.addr,
        networks=node.description.occupied,
        peer=describe_peer(view, node),
    )


def describe_ports(
    port: int, pairs: Iterable[tuple[ExaminedNode, ExaminedNode]], *, is_encrypted: bool = False
) -> str:
    """Name the UDP ports that pairs of nodes need; `is_encrypted` is the option of a network."""
    tunneled = {
        is_encrypted or bool(first.peer and second.peer and has_switched(first.peer, second.peer))
        for first, second in pairs
    }
    first_port, last_port = tunnel_ports(port)
    if True not in tunneled:
        return f"UDP port {port}"
    if False in tunneled:
        return f"UDP ports {port} to {last_port}"
    return f"UDP ports {first_port} and {last_port}"


def explain_address(node: ExaminedNode, ports: str) -> Cause | None:
    """Explain why nothing reaches a node; None if it has what others send to."""
    if node.peer and has_lost_tunnel(node.peer):
        problem = f"{node.label} has no WireGuard any more, and other nodes send it no clear text."
        return Cause("address", problem, f"On {node.name}, {WIREGUARD_REMEDY}.")
    if not node.own_addresses or node.address in node.own_addresses:
        return None
    if node.seen_address in node.own_addresses:
        return Cause(
            "address",
            f"Other nodes send to {node.label}, but it does not have that address: it connects "
            f"from {node.seen_address}.",
            f"Restore the address, or set the present one with {_CHANGE} on {node.name}. If a NAT "
            f"has the address, forward {ports} to the node.",
        )
    same_version = [own for own in node.own_addresses if (":" in own) == (":" in node.address)]
    return Cause(
        "nat",
        f"{node.label} is behind a NAT, which does not pass {ports} on to its own address "
        f"{(same_version or node.own_addresses)[0]}.",
        f"Forward {ports} to {node.name}, and allow that in the router's or provider's firewall. "
        f"Or connect the nodes by a VPN, and set its addresses with {_CHANGE}.",
    )


def explain_pair(first: ExaminedNode, second: ExaminedNode) -> Cause | None:
    """Explain a loss between nodes that share a network, which only one of them uses."""
    first, second = sorted((first, second), key=lambda node: node.label)
    options = [
        f"{shared} on {node.name}"
        for node, other in ((first, second), (second, first))
        if (shared := _find_shared_address(node, other))
    ]
    if not options:
        return None
    return Cause(
        "address",
        f"{first.label} and {second.label} use addresses on different networks, and packets "
        "between these are lost: one of the nodes may have moved to another interface.",
        f"Use one network for both: set {' or '.join(options)} with {_CHANGE}.",
    )


def _find_shared_address(node: ExaminedNode, other: ExaminedNode) -> str:
    """Return a node's address on the network of another, unless its data path is there already."""
    if node.address not in node.own_addresses or other.address not in other.own_addresses:
        return ""
    for network in map(ipaddress.ip_network, node.networks):
        if ipaddress.ip_address(other.address) in network:
            inside = [own for own in node.own_addresses if ipaddress.ip_address(own) in network]
            return inside[0] if inside and node.address not in inside else ""
    return ""
