"""How nodes reach each other, and which of them encrypt, according to the stored state. Pure.

`proto/networking/encryption.py` has the rules by which a pair of nodes switches to its tunnel.
"""

from __future__ import annotations

from msgspec.structs import replace

from manager.store.tables import View
from manager.store.transaction import Transaction
from proto.errors import InvalidError
from proto.levels import FEATURE_LEVEL
from proto.networking.encryption import WIREGUARD_REMEDY, ClearPeers, as_clear_peers
from proto.networking.networks import OverlayPeer
from proto.objects import Node, NodeState

TURN_OFF = "swarm update --encrypt-traffic=false"
_INTERNET_MTU = 1500


def is_encrypting(view: View) -> bool:
    """Tell whether the cluster encrypts all container traffic between nodes, or changes over."""
    cluster = view.cluster
    is_on = cluster is not None and cluster.spec.encrypts_traffic is not False
    return is_on and view.feature_level == FEATURE_LEVEL


def is_slow_allowed(view: View) -> bool:
    """Tell whether an administrator has told pairs that need wireguard-go to switch too."""
    return view.cluster is not None and view.cluster.spec.encrypts_traffic is True


def is_upgraded(node: Node) -> bool:
    """Tell whether a node's swarmd can send all container traffic through tunnels."""
    return node.description.engine.feature_level >= FEATURE_LEVEL


def describe_peer(view: View, node: Node) -> OverlayPeer:
    """Return the addresses and tunnels by which others reach a node."""
    found, address = node.description, node.data_path_address
    is_on = is_encrypting(view)
    # A node that has just joined has no version yet, but has shown that it can encrypt.
    encrypts = is_on and (is_upgraded(node) or not found.engine.version)
    is_fast_enough = not found.is_tunnel_slow or is_slow_allowed(view)
    is_lost = found.is_address_lost and address not in found.addresses
    mtus = dict(zip(found.addresses, found.mtus, strict=False))
    # Behind a NAT, packets leave the provider's network, whose links may take larger ones.
    unknown_mtu = min(_INTERNET_MTU, *found.mtus) if found.mtus else 0
    return OverlayPeer(
        node_id=node.id,
        address=address,
        mesh_address=node.mesh_address,
        tunnel_key=found.tunnel_key,
        tunnel_slot=found.tunnel_slot,
        spare_tunnel_key=found.spare_tunnel_key,
        # Taken for a NAT, a VPN that is down would leave its packets to the default route.
        addresses=(*found.addresses, address) if is_lost else found.addresses,
        mtu=mtus.get(address, unknown_mtu),
        encrypts=encrypts,
        may_switch=encrypts and found.clear_peers is not None and is_fast_enough,
        clear_peers=found.clear_peers if is_on else None,
    )


def check_joining(view: View, *, can_encrypt: bool) -> None:
    """Refuse a new node whose traffic with another one could not be encrypted.

    Raises:
        InvalidError: one of the two lacks WireGuard.
    """
    if not is_encrypting(view):
        return
    opening = "the swarm encrypts the traffic between its nodes, but"
    closing = f"If you trust the network between the servers, run instead on a manager: {TURN_OFF}"
    if not can_encrypt:
        raise InvalidError(
            f"{opening} this node cannot: it needs the managers' version of swarmd, and "
            f"WireGuard ({WIREGUARD_REMEDY}). {closing}"
        )
    for node in view.nodes:
        is_up = node.status.state is not NodeState.DOWN
        if is_up and is_upgraded(node) and not node.description.tunnel_key:
            raise InvalidError(
                f"{opening} node {node.name} has no WireGuard: there, {WIREGUARD_REMEDY}. {closing}"
            )


def switch_with_new_node(tx: Transaction) -> ClearPeers:
    """Let the members that can encrypt do so with a node that joins; return its `clear_peers`."""
    if not is_encrypting(tx):
        return None
    members = list(tx.nodes)
    clear = []
    for node in members:
        found = node.description
        if found.clear_peers is not None:
            continue
        others = as_clear_peers(other.id for other in members if other.id != node.id)
        if is_upgraded(node) and found.tunnel_key and others is not None:
            tx.update(replace(node, description=replace(found, clear_peers=others)))
        else:
            clear.append(node.id)
    return as_clear_peers(clear)
