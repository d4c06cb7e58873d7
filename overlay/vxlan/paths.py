"""The way of VXLAN packets to each other node: through its tunnel, or in clear text. Pure.

Networks, the routing mesh and the proxy's link all follow it. A VXLAN device sends by one IP
version only, so with IPv6 between the nodes it is also IPv6 inside the tunnels. Only networks with
`--opt encrypted` always use the tunnels, and IPv4 there.
"""

from __future__ import annotations

import ipaddress
import socket
from collections.abc import Iterable

from overlay import names
from overlay.kernel.neighbours import OVERHEAD_BYTES
from overlay.kernel.rtnetlink import IPAddress
from overlay.state import NetworkState
from overlay.wireguard.tunnel_config import OVERHEAD_BYTES as TUNNEL_BYTES
from proto.ids import NodeID
from proto.networking.encryption import has_switched, leaves_room_for_tunnels
from proto.networking.networks import OverlayPeer, tunnel_ends

ANY_IPV4 = ipaddress.IPv4Address(0)
"""As a source address: the kernel takes that of the device through which it sends."""
_ANY_IPV6 = ipaddress.IPv6Address(0)
_DEFAULT_MTU = 1500


def pack_address(address: str) -> bytes:
    """Pack an IP address; `ipaddress` takes ten times as long, and there may be 10,000."""
    return socket.inet_pton(socket.AF_INET6 if ":" in address else socket.AF_INET, address)


def map_destinations(
    state: NetworkState,
    own: NodeID,
    concerned: Iterable[NodeID] | None = None,
    *,
    is_encrypted: bool = False,
) -> dict[NodeID, bytes]:
    """Return the packed address to which the packets for each other node are sent.

    A node is left out if its tunnel is needed and has no key, or if it has the other IP version,
    with which the kernel would refuse the entries of all.

    Args:
        state: the cluster's networks.
        own: this node.
        concerned: the nodes that are asked for; None for all, of which there may be thousands.
        is_encrypted: whether they are packets of a network with `--opt encrypted`.
    """
    me, found = state.peers.get(own), {}
    for node_id in state.peers if concerned is None else concerned:
        peer = state.peers.get(node_id)
        if peer is None or node_id == own:
            continue
        is_ipv6 = ":" in peer.address
        if not is_encrypted and me is not None and is_ipv6 is not (":" in me.address):
            continue
        if not is_encrypted and node_id not in state.tunneled:
            found[node_id] = pack_address(peer.address)
        elif ends := tunnel_ends(peer, state.data_path_port):
            inside = ipaddress.IPv4Interface(ends[0].address)
            chosen = names.ipv6_of(inside) if is_ipv6 and not is_encrypted else inside
            found[node_id] = chosen.ip.packed
    return found


def choose_source(state: NetworkState, own: OverlayPeer) -> IPAddress:
    """Return the address from which this node's VXLAN devices send."""
    if state.tunneled or own.is_behind_nat:
        return _ANY_IPV6 if ":" in own.address else ANY_IPV4
    return ipaddress.ip_address(own.address)


def list_clear_addresses(state: NetworkState, own_id: NodeID) -> set[str]:
    """Return the addresses between which this node accepts VXLAN packets outside the tunnels."""
    own = state.peers.get(own_id)
    found: set[str] = set()
    for peer in state.peers.values():
        if peer is not own and (own is None or not has_switched(own, peer)):
            found.add(peer.address)
            # It may leave the source to its routes; see `choose_source`.
            found.update(peer.addresses if peer.encrypts or peer.is_behind_nat else ())
    if own is not None and (found or not own.encrypts):
        found.update((own.address, *(own.addresses if own.is_behind_nat else ())))
    return found


def list_node_addresses(state: NetworkState) -> set[str]:
    """Return all addresses of all nodes."""
    return {address for peer in state.peers.values() for address in (peer.address, *peer.addresses)}


def compute_underlay_mtu(state: NetworkState, link_mtu: int) -> int:
    """Return the largest packet that passes between all nodes; `link_mtu` is 0 if unknown."""
    mtus = (link_mtu, *(peer.mtu for peer in state.peers.values()))
    return min(filter(None, mtus), default=_DEFAULT_MTU)


def compute_overhead(state: NetworkState, own: OverlayPeer, *, is_encrypted: bool = False) -> int:
    """Return how much smaller a network's packets are than those between the nodes."""
    if is_encrypted:
        return OVERHEAD_BYTES[4] + TUNNEL_BYTES
    has_room = leaves_room_for_tunnels(state.peers.values())
    return OVERHEAD_BYTES[6 if ":" in own.address else 4] + (TUNNEL_BYTES if has_room else 0)
