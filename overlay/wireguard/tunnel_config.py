"""What the nodes' WireGuard devices are told: the form of `wg setconf`. Pure."""

from __future__ import annotations

import ipaddress
from collections.abc import Collection, Iterable, Mapping

import msgspec

from overlay.names import ipv6_of
from proto.ids import NodeID
from proto.networking.encryption import ClearPeers
from proto.networking.networks import OverlayPeer, tunnel_ends

OVERHEAD_BYTES = 80
"""What a tunnel adds to a packet: the headers of IPv6 and UDP, and 32 bytes of its own.

Source: wireguard.com, "Whitepaper", sec. 5.4.6.
"""

_ASKING_SECONDS = 5
# Below the time after which firewalls and NATs forget a UDP flow. Source: wg(8).
_KEEPALIVE_SECONDS = 25
_PEER_SETTINGS = ("endpoint", "allowed-ips", "persistent-keepalive")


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
        host = f"[{peer.address}]" if is_ipv6 else peer.address
        for end in tunnel_ends(peer, port):
            networks = [f"{end.address}/32"]
            if is_ipv6:
                networks.append(str(ipv6_of(ipaddress.IPv4Interface(end.address))))
            is_kept = peer.node_id in kept_open and end.key == peer.tunnel_key
            seconds = _KEEPALIVE_SECONDS if is_kept else 0
            found.append(TunnelPeer(end.key, f"{host}:{end.port}", tuple(networks), seconds))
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


def list_changes(
    dump: str, private_key: str, port: int, peers: Iterable[TunnelPeer]
) -> list[str] | None:
    """Return the arguments of `wg set` for what differs; None if the key or the port does.

    Restating the rest would drop packets: a peer's addresses are removed before they are added,
    and wireguard-go reopens its socket whenever it is given a port.
    """
    device, *others = [line.split("\t") for line in dump.splitlines()] or [[]]
    if [device[0:1], device[2:3]] != [[private_key], [str(port)]]:
        return None
    found = {
        key: (endpoint, ",".join(sorted(networks.split(","))), keepalive)
        for key, _, endpoint, networks, *_, keepalive in others
    }
    changes: list[str] = []
    for peer in peers:
        wanted = (peer.endpoint, ",".join(peer.networks), str(peer.keepalive_seconds or "off"))
        settings = zip(_PEER_SETTINGS, wanted, found.pop(peer.key, ("", "", "")), strict=True)
        if words := [word for name, new, old in settings if new != old for word in (name, new)]:
            changes += ["peer", peer.key, *words]
    return changes + [word for key in found for word in ("peer", key, "remove")]


def handshakes_of(dump: str) -> dict[str, float]:
    """Read the time of day of the last handshake with each peer, by its key; 0 without one."""
    lines = [line.split("\t") for line in dump.splitlines()]
    return {fields[0]: float(fields[4]) for fields in lines[1:]}


def config_text(private_key: str, port: int, peers: Iterable[TunnelPeer]) -> str:
    """Write the configuration of a node's device."""
    lines = ["[Interface]", f"PrivateKey = {private_key}", f"ListenPort = {port}"]
    for peer in peers:
        lines += [
            "[Peer]",
            f"PublicKey = {peer.key}",
            f"Endpoint = {peer.endpoint}",
            f"AllowedIPs = {','.join(peer.networks)}",
            f"PersistentKeepalive = {peer.keepalive_seconds}",
        ]
    return "\n".join(lines) + "\n"
