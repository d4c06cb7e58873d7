"""What the nodes' WireGuard devices are told. Pure."""

from __future__ import annotations

import ipaddress
from collections.abc import Collection, Iterable, Mapping
from typing import override

import msgspec

from overlay.names import ipv6_of
from proto.ids import NodeID
from proto.networking.encryption import ClearPeers
from proto.networking.networks import OverlayPeer, tunnel_ends
from proto.parsing.address import join_port

OVERHEAD_BYTES = 80
"""What a tunnel adds to a packet: the headers of IPv6 and UDP, and 32 bytes of its own.

Source: wireguard.com, "Whitepaper", sec. 5.4.6.
"""

_ASKING_SECONDS = 5
# Below the time after which firewalls and NATs forget a UDP flow. Source: wg(8).
_KEEPALIVE_SECONDS = 25


class TunnelReport(msgspec.Struct, frozen=True):
    """What a node tells the managers of its tunnels. Keys are public ones, in base 64.

    Attributes:
        key: the one by which others reach it; "" if it can have no tunnels.
        slot: which of its two devices has it.
        spare: that of the other device, if there is one.
        is_slow: whether the devices are those of wireguard-go.
        clear_peers: the nodes to which it sends clear text.
    """

    key: str = ""
    slot: int = 0
    spare: str = ""
    is_slow: bool = False
    clear_peers: ClearPeers = None


class TunnelPeer(msgspec.Struct, frozen=True, order=True):
    """An end of another node.

    Attributes:
        key: its public key.
        endpoint: its address outside of the tunnel, with the port.
        networks: its addresses inside, in CIDR notation.
        keepalive_seconds: how often it is sent a packet if there is no other; 0 for never.
    """

    key: str
    endpoint: str
    networks: tuple[str, ...]
    keepalive_seconds: int = 0


class DeviceState(msgspec.Struct):
    """What a device has.

    Attributes:
        handshakes: the time of day of the last one with each peer, by its key; 0 without one.
    """

    private_key: str = ""
    port: int = 0
    peers: dict[str, TunnelPeer] = {}
    handshakes: dict[str, float] = {}

    @override
    def __repr__(self) -> str:
        """Leave out the key."""
        return f"DeviceState(port={self.port}, peers={self.peers})"


class DeviceChange(msgspec.Struct, frozen=True):
    """What a device is told.

    Attributes:
        private_key: "" leaves it and the port as they are.
        peers: new or changed ones; an empty endpoint, or no networks, leaves these as they are.
        removed: the keys of peers.
    """

    private_key: str
    port: int
    peers: tuple[TunnelPeer, ...]
    removed: tuple[str, ...]

    @override
    def __repr__(self) -> str:
        """Leave out the key."""
        return f"DeviceChange(peers={self.peers}, removed={self.removed})"


def tunnel_peers(
    peers: Mapping[NodeID, OverlayPeer], own: NodeID, port: int, kept_open: Collection[NodeID] = ()
) -> tuple[TunnelPeer, ...]:
    """Return the ends of the other nodes.

    Args:
        peers: all nodes.
        own: this node's ID.
        port: the cluster's data-path port.
        kept_open: the nodes to which the tunnel is kept up. A stateful firewall that is closed at
            both ends passes a handshake that both begin, and would cut the tunnel once it is idle.
    """
    found = []
    for peer in peers.values():
        if peer.node_id == own:
            continue
        is_ipv6 = ":" in peer.address
        for end in tunnel_ends(peer, port):
            networks = [f"{end.address}/32"]
            if is_ipv6:
                networks.append(str(ipv6_of(ipaddress.IPv4Interface(end.address))))
            is_kept = peer.node_id in kept_open and end.key == peer.tunnel_key
            seconds = _KEEPALIVE_SECONDS if is_kept else 0
            endpoint = join_port(peer.address, end.port)
            found.append(TunnelPeer(end.key, endpoint, tuple(networks), seconds))
    return tuple(sorted(found))


def ask_peers(
    peers: Iterable[TunnelPeer], awaited: Collection[str], *, is_in_use: bool
) -> list[TunnelPeer]:
    """Return the peers of one device, which asks the awaited ones for an answer.

    Only the device in use keeps tunnels up, or a former one would never be seen to be idle.
    """
    found = []
    for peer in peers:
        kept = peer.keepalive_seconds if is_in_use else 0
        seconds = _ASKING_SECONDS if peer.key in awaited else kept
        found.append(msgspec.structs.replace(peer, keepalive_seconds=seconds))
    return found


def plan_change(
    state: DeviceState, private_key: str, port: int, peers: Iterable[TunnelPeer]
) -> DeviceChange:
    """Return what differs between a device and what it is to be.

    Restating the rest would drop packets: a peer's addresses are removed before they are added,
    and wireguard-go reopens its socket whenever it is given a port.
    """
    former, changed = dict(state.peers), []
    for peer in peers:
        old = former.pop(peer.key, TunnelPeer(peer.key, "", ()))
        endpoint = "" if peer.endpoint == old.endpoint else peer.endpoint
        networks = () if set(peer.networks) == set(old.networks) else peer.networks
        if endpoint or networks or peer.keepalive_seconds != old.keepalive_seconds:
            changed.append(TunnelPeer(peer.key, endpoint, networks, peer.keepalive_seconds))
    is_same = (state.private_key, state.port) == (private_key, port)
    return DeviceChange("" if is_same else private_key, port, tuple(changed), tuple(former))
