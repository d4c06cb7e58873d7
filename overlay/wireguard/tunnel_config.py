"""What the nodes' WireGuard devices are told: the form of `wg setconf`. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping

import msgspec

from proto.ids import NodeID
from proto.networking.networks import OverlayPeer, tunnel_ends

OVERHEAD_BYTES = 80
"""What a tunnel adds to a packet: the headers of IPv6 and UDP, and 32 bytes of its own.

Source: wireguard.com, "Whitepaper", sec. 5.4.6.
"""

_KEEPALIVE_SECONDS = 5
_PEER_SETTINGS = ("endpoint", "allowed-ips", "persistent-keepalive")


class TunnelKeys(msgspec.Struct, frozen=True):
    """A node's public keys, in base 64.

    Attributes:
        key: the one by which others reach it; "" if it can have no tunnels.
        slot: which of its two devices has it.
        spare: that of the other device, if there is one.
    """

    key: str = ""
    slot: int = 0
    spare: str = ""


class TunnelPeer(msgspec.Struct, frozen=True, order=True):
    """An end of another node: its public key, and its address outside and inside of the tunnel."""

    key: str
    endpoint: str
    address: str


def tunnel_peers(
    peers: Mapping[NodeID, OverlayPeer], own: NodeID, port: int
) -> tuple[TunnelPeer, ...]:
    """Return the ends of the other nodes.

    Args:
        peers: all nodes.
        own: this node's ID.
        port: the cluster's data-path port.
    """
    found = []
    for peer in peers.values():
        if peer.node_id != own:
            host = f"[{peer.address}]" if ":" in peer.address else peer.address
            found += [
                TunnelPeer(end.key, f"{host}:{end.port}", end.address)
                for end in tunnel_ends(peer, port)
            ]
    return tuple(sorted(found))


def list_changes(
    dump: str,
    private_key: str,
    port: int,
    peers: Iterable[TunnelPeer],
    awaited: Collection[str] = (),
) -> list[str] | None:
    """Return the arguments of `wg set` for what differs; None if the key or the port does.

    Restating the rest would drop packets: a peer's addresses are removed before they are added,
    and wireguard-go reopens its socket whenever it is given a port.
    """
    device, *others = [line.split("\t") for line in dump.splitlines()] or [[]]
    if [device[0:1], device[2:3]] != [[private_key], [str(port)]]:
        return None
    found = {key: (endpoint, address, asks) for key, _, endpoint, address, *_, asks in others}
    changes: list[str] = []
    for peer in peers:
        keepalive = str(_KEEPALIVE_SECONDS) if peer.key in awaited else "off"
        wanted = (peer.endpoint, f"{peer.address}/32", keepalive)
        settings = zip(_PEER_SETTINGS, wanted, found.pop(peer.key, ("", "", "")), strict=True)
        if words := [word for name, new, old in settings if new != old for word in (name, new)]:
            changes += ["peer", peer.key, *words]
    return changes + [word for key in found for word in ("peer", key, "remove")]


def handshakes_of(dump: str) -> dict[str, float]:
    """Read the time of day of the last handshake with each peer, by its key; 0 without one."""
    lines = [line.split("\t") for line in dump.splitlines()]
    return {fields[0]: float(fields[4]) for fields in lines[1:]}


def config_text(
    private_key: str, port: int, peers: Iterable[TunnelPeer], awaited: Collection[str] = ()
) -> str:
    """Write the configuration of a node's device, which asks the awaited peers for answers."""
    lines = ["[Interface]", f"PrivateKey = {private_key}", f"ListenPort = {port}"]
    for peer in peers:
        lines += [
            "[Peer]",
            f"PublicKey = {peer.key}",
            f"Endpoint = {peer.endpoint}",
            f"AllowedIPs = {peer.address}/32",
            f"PersistentKeepalive = {_KEEPALIVE_SECONDS if peer.key in awaited else 0}",
        ]
    return "\n".join(lines) + "\n"
