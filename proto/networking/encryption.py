"""Which pairs of nodes encrypt all their container traffic. Pure.

A pair has *switched* when neither node lists the other among its `clear_peers`. Both then send
through their WireGuard tunnel, and drop the other's clear packets. The leader only ever shortens
these lists, so a pair does not go back unless an administrator turns encryption off.

A node that joins has switched with all others from its first packet. Older pairs change over in two
steps, of which neither loses a packet. Each node sends through the tunnel once it has seen a
handshake, and reports that; it goes on accepting clear packets until both have reported.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping

from proto.ids import NodeID
from proto.networking.networks import OverlayPeer
from proto.objects.cluster import CLEAR_PEERS_MAX

WIREGUARD_REMEDY = "load the kernel module wireguard, or install wireguard-go, and restart swarmd"

type ClearPeers = tuple[NodeID, ...] | None
"""The nodes to which a node may still send clear text, sorted; None stands for all."""


def as_clear_peers(node_ids: Iterable[NodeID]) -> ClearPeers:
    """Return a list as it is reported and stored."""
    found = tuple(sorted(node_ids))
    return found if len(found) <= CLEAR_PEERS_MAX else None


def narrow_clear_peers(stored: ClearPeers, reported: ClearPeers) -> ClearPeers:
    """Return what both lists have."""
    if stored is None or reported is None:
        return reported if stored is None else stored
    return as_clear_peers(set(stored).intersection(reported))


def has_switched(one: OverlayPeer, other: OverlayPeer) -> bool:
    """Tell whether all container traffic between two nodes has to be encrypted."""
    return all(
        sender.clear_peers is not None and receiver.node_id not in sender.clear_peers
        for sender, receiver in ((one, other), (other, one))
    )


def has_lost_tunnel(peer: OverlayPeer) -> bool:
    """Tell whether a node has no key, although pairs with it may have switched."""
    return peer.clear_peers is not None and not peer.tunnel_key


def list_switched(peers: Mapping[NodeID, OverlayPeer], own: OverlayPeer) -> set[NodeID]:
    """Return the peers with which a node has switched."""
    return {key for key, peer in peers.items() if key != own.node_id and has_switched(own, peer)}


def list_switching(peers: Mapping[NodeID, OverlayPeer], own: OverlayPeer) -> set[NodeID]:
    """Return the peers to which a node is to send through the tunnel as soon as that works.

    From then on its routes choose the source address of its clear packets too. A node of 0.4 only
    accepts the data-path address, so a node that has another one waits for all to be upgraded.
    """
    is_ipv6 = ":" in own.address
    has_choice = sum((":" in address) is is_ipv6 for address in own.addresses) > 1
    if not own.may_switch or (has_choice and not all(peer.encrypts for peer in peers.values())):
        return set()
    others = {key for key, peer in peers.items() if peer.may_switch and key != own.node_id}
    return others - list_switched(peers, own)


def leaves_room_for_tunnels(peers: Collection[OverlayPeer]) -> bool:
    """Tell whether the MTU of all networks has to allow for WireGuard's headers.

    A container drops packets above its MTU without notice, so the two ends of a connection have to
    lower theirs together. That is why this waits for the last node of 0.4. Until then, the kernel
    discovers the tunnel's MTU for each destination.
    """
    return len(peers) > 1 and all(peer.encrypts for peer in peers)
