"""Finds networks whose subnets overlap with what a node has outside of the cluster. Pure.

Subnets that managers choose avoid the addresses and routes of all nodes. A node that joins later, a
route that is added, or a subnet that a user named may collide all the same. The network works then,
but its containers cannot reach that part of the node's surroundings. So it is said wherever the
node or its tasks are shown, for as long as it is so.
"""

from __future__ import annotations

import functools
import ipaddress
from collections.abc import Iterable

import msgspec

from proto.ids import NetworkID, NodeID
from proto.objects import Network, Node, Task
from proto.states import TaskState

IPNetwork = ipaddress.IPv4Network | ipaddress.IPv6Network

_PARSED_MAX = 4_096


@functools.lru_cache(maxsize=_PARSED_MAX)
def occupied_network(text: str) -> IPNetwork | None:
    """Read one of the networks that a node has reported; None if it cannot be read."""
    try:
        return ipaddress.ip_network(text)
    except ValueError:
        return None


def collision(network: Network, node: Node) -> str:
    """Say how a network overlaps with the addresses and routes of a node; "" if it does not."""
    for config in network.subnets:
        subnet = occupied_network(config.subnet)
        for text in node.description.occupied:
            other = occupied_network(text)
            if subnet is not None and other is not None and overlap(subnet, other):
                name = node.description.hostname or node.id
                return (
                    f"network {network.spec.name} ({subnet}) overlaps with {other}, to which node "
                    f"{name} has an address or a route: containers on the network cannot reach "
                    "that; recreate the network with a different --subnet"
                )
    return ""


def overlap(one: IPNetwork, other: IPNetwork) -> bool:
    """Tell whether two networks have an address in common."""
    if isinstance(one, ipaddress.IPv4Network):
        return isinstance(other, ipaddress.IPv4Network) and one.overlaps(other)
    return isinstance(other, ipaddress.IPv6Network) and one.overlaps(other)


def with_collisions(node: Node, networks: Iterable[Network]) -> Node:
    """Return a node whose status names the networks that collide with what it has."""
    found = [text for one in networks if (text := collision(one, node))]
    if not found:
        return node
    message = "; ".join(filter(None, (node.status.message, *found)))
    return msgspec.structs.replace(
        node, status=msgspec.structs.replace(node.status, message=message)
    )


class TaskCollisions:
    """Names the collisions of tasks' networks with what their nodes have, for many tasks."""

    def __init__(self, nodes: Iterable[Node], networks: Iterable[Network]) -> None:
        """Look at these nodes and networks."""
        self._nodes = {node.id: node for node in nodes if node.description.occupied}
        self._networks = {network.id: network for network in networks}
        self._known: dict[tuple[NodeID, NetworkID], str] = {}

    def shown(self, task: Task) -> Task:
        """Return a task whose status names the collisions, if it runs or is about to."""
        if not task.networks or task.node_id not in self._nodes:
            return task
        if task.status.state > TaskState.RUNNING:
            return task
        found = [self._collision(task.node_id, place.network_id) for place in task.networks]
        if not any(found):
            return task
        message = "; ".join(filter(None, (task.status.message, *found)))
        status = msgspec.structs.replace(task.status, message=message)
        return msgspec.structs.replace(task, status=status)

    def _collision(self, node_id: NodeID, network_id: NetworkID) -> str:
        key = (node_id, network_id)
        if key not in self._known:
            network = self._networks.get(network_id)
            self._known[key] = "" if network is None else collision(network, self._nodes[node_id])
        return self._known[key]
