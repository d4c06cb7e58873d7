"""Finds the connections that lead nowhere any more. Pure.

The kernel remembers for each connection to a service's address which task it chose, and does not
choose again, whatever the rules say now. So connections to tasks that are gone are forgotten, and
so are attempts to reach a node that is down: the client's next packet then begins a new connection.
Otherwise even a later connection would hang, if the client used the same port for it.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable, Mapping

import msgspec

from overlay import names
from overlay.kernel.rtnetlink import IPAddress
from overlay.state import NetworkState, StateChanges
from proto.ids import NetworkID


class Tracker(msgspec.Struct, frozen=True):
    """A network namespace whose kernel remembers connections.

    Attributes:
        namespace: the path of its file, or a descriptor of it.
        are_gone: whether the addresses are gone, and not only out of reach for a while.
    """

    namespace: str | int
    are_gone: bool


def deserted(
    state: NetworkState,
    changes: StateChanges,
    clients: Mapping[NetworkID, Iterable[str]],
    home: int,
) -> dict[Tracker, frozenset[IPAddress]]:
    """List addresses that connections must not lead to any more.

    Args:
        state: the cluster's networks after the changes.
        changes: what has changed in them.
        clients: by network, the namespaces of this node's containers on it.
        home: the descriptor of the node's own namespace, where the routing mesh is.
    """
    found: dict[Tracker, set[IPAddress]] = {}
    for network_id, endpoints in changes.endpoints.items():
        gone = {
            ipaddress.ip_address(address)
            for change in endpoints
            if change.before is not None and change.before.service_id
            for address in change.before.addresses
            if change.after is None or address not in change.after.addresses
        }
        for namespace in clients.get(network_id, ()) if gone else ():
            found.setdefault(Tracker(namespace, are_gone=True), set()).update(gone)
    down = {one: state.peers[one] for one in changes.down if one in state.peers}
    for network_id, namespaces in clients.items() if down else ():
        silent = {
            ipaddress.ip_address(address)
            for endpoint in state.endpoints.get(network_id, {}).values()
            if endpoint.node_id in down and endpoint.service_id
            for address in endpoint.addresses
        }
        for namespace in namespaces if silent else ():
            found.setdefault(Tracker(namespace, are_gone=False), set()).update(silent)
    for peer in down.values():
        if peer.mesh_address:
            node = ipaddress.IPv4Interface(peer.mesh_address)
            on_mesh = found.setdefault(Tracker(home, are_gone=False), set())
            on_mesh.update((node.ip, names.ipv6_of(node).ip))
    return {tracker: frozenset(addresses) for tracker, addresses in found.items()}
