"""Computes the entries of a network's VXLAN device. Pure.

An endpoint on another node has one forwarding entry, from its link address to the node's address,
and one neighbour entry for each of its IP addresses. Endpoints on this node have none: their links
are ports of the same bridge. Entries are compared by key, so that an address that moved to another
node is replaced, never absent in between.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping

from overlay.kernel.neighbours import Entries, delete_entry, set_entry
from overlay.kernel.rtnetlink import Message
from overlay.names import packed_mac
from overlay.state import EndpointChange, NetworkState
from overlay.vxlan.paths import map_destinations, pack_address
from proto.ids import NetworkID, NodeID
from proto.networking.networks import Endpoint


def wanted(state: NetworkState, network_id: NetworkID, own: NodeID) -> Entries:
    """List the entries of a whole network."""
    endpoints = state.endpoints.get(network_id, {}).values()
    nodes = node_addresses(state, network_id, own, {endpoint.node_id for endpoint in endpoints})
    return _entries(endpoints, nodes)


def wanted_of(
    state: NetworkState, network_id: NetworkID, own: NodeID, changed: Iterable[EndpointChange]
) -> tuple[Entries, Entries]:
    """List the entries that changed endpoints had, and what is to be in their place.

    An address that somebody else has by now belongs to that endpoint.
    """
    former = [change.before for change in changed if change.before is not None]
    present = [change.after for change in changed if change.after is not None]
    for endpoint in former:
        holders = [state.endpoint_at(network_id, address) for address in endpoint.addresses]
        present += [holder for holder in holders if holder is not None]
    concerned = {one.node_id for one in (*former, *present)}
    nodes = node_addresses(state, network_id, own, concerned)
    # A node may go together with its last endpoint, and nobody knows its address any more.
    known = {one.node_id: b"" for one in former if one.node_id != own} | nodes
    return _entries(former, known), _entries(present, nodes)


def changes(present: Entries, desired: Entries, link: int) -> list[Message]:
    """Write the messages that turn the present entries of a link into the desired ones."""
    messages = [
        delete_entry(link, key, value) for key, value in present.items() if key not in desired
    ]
    messages += [
        set_entry(link, key, value) for key, value in desired.items() if present.get(key) != value
    ]
    return messages


def node_addresses(
    state: NetworkState,
    network_id: NetworkID,
    own: NodeID,
    concerned: Collection[NodeID] | None = None,
) -> dict[NodeID, bytes]:
    """Return the packed addresses to which a network's packets for other nodes are sent.

    Args:
        state: the cluster's networks.
        network_id: the network.
        own: this node.
        concerned: the nodes that are asked for; None for all, of which there may be thousands.
    """
    network = state.networks.get(network_id)
    is_encrypted = network is not None and network.is_encrypted
    return map_destinations(state, own, concerned, is_encrypted=is_encrypted)


def _entries(endpoints: Iterable[Endpoint], nodes: Mapping[NodeID, bytes]) -> Entries:
    entries: Entries = {}
    for endpoint in endpoints:
        node = nodes.get(endpoint.node_id)
        if node is None or not endpoint.addresses:
            continue
        addresses = [pack_address(address) for address in endpoint.addresses]
        mac = packed_mac(min(addresses, key=len))
        if endpoint.mac:
            mac = bytes.fromhex(endpoint.mac.replace(":", ""))
        entries[mac] = node
        for address in addresses:
            entries[address] = mac
    return entries
