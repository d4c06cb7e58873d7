"""The leader's loop for networks.

It creates the ingress network (for published ports) of a new cluster, and allocates each node's
address on the routing mesh. It also deletes the rows of networks that a user removed, as soon as no
container can be on them any more; until then their subnets and VNIs stay allocated.
"""

from __future__ import annotations

import random
import socket

import msgspec
import structlog

from manager.allocator.networks import create_network
from manager.reconciler.loop import Reconciler, Retry
from manager.reconciler.schedule import IDLE, Result
from manager.store import Store, Transaction, View
from proto.errors import ConflictError, ResourceExhaustedError
from proto.ids import NetworkID, NodeID, new_id
from proto.networking.networks import mesh_network
from proto.objects import DATA_PATH_PORT, INGRESS_NAME, Cluster, Network, NetworkSpec, Node
from proto.system.pacing import rest_after

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

RETRY_SECONDS = 1.0
LOOK_SECONDS = 1.0
"""How often the loop checks whether a removed network has no containers any more."""

CHANGES_MAX = 100
"""How many nodes get their address in one transaction."""


class NetworkKeeper:
    """Creates and deletes networks, and allocates nodes' addresses, while this manager leads."""

    def __init__(self, store: Store, rng: random.Random) -> None:
        """Change networks and nodes in `store`; `rng` draws IDs."""
        self._store = store
        self._rng = rng

    async def run(self) -> None:
        """Run until cancelled."""
        loop = Reconciler(self._reconcile, Retry("networks_not_put_in_order", RETRY_SECONDS))
        await loop.run(self._store.watch(Network, Node, Cluster))

    async def _reconcile(self) -> Result:
        await self._store.update_without_barrier(self._put_in_order)
        await rest_after(len(self._store.view().nodes))
        return LOOK_SECONDS if any(row.removed_at for row in self._store.head().networks) else IDLE

    def _put_in_order(self, tx: Transaction) -> None:
        _make_ingress(tx, NetworkID(new_id(self._rng)))
        for network in removable(tx):
            tx.delete(Network, network.id)
        for node_id, address in missing_mesh_addresses(tx):
            node = tx.nodes.get(node_id)
            assert node is not None
            tx.update(msgspec.structs.replace(node, mesh_address=address))


def _make_ingress(tx: Transaction, network_id: NetworkID) -> None:
    """Create the ingress network, unless the cluster has had one, which a user may have removed."""
    cluster = tx.cluster
    if cluster is None or cluster.has_had_ingress:
        return
    try:
        create_network(tx, network_id, NetworkSpec(name=INGRESS_NAME, is_ingress=True))
    except (ConflictError, ResourceExhaustedError) as error:
        log.warning("ingress_network_not_made", reason=error.message)
    cluster = tx.cluster
    assert cluster is not None
    tx.update(msgspec.structs.replace(cluster, has_had_ingress=True))


def removable(view: View) -> list[Network]:
    """Return the networks that a user removed and on which no task can have a container."""
    return [
        network
        for network in sorted(view.networks, key=lambda row: row.id)
        if network.removed_at
        and not view.tasks.count("address", (network.id, ""))
        and not view.nodes.count("address", (network.id, ""))
    ]


def missing_mesh_addresses(view: View) -> list[tuple[NodeID, str]]:
    """Return the lowest free addresses on the routing mesh for the nodes that need one.

    A node keeps its address as long as that is in the network of the mesh.
    """
    cluster = view.cluster
    pool = mesh_network(cluster.data_path_port if cluster is not None else DATA_PATH_PORT)
    # This runs after each change of a node, and `ipaddress` would take 5 ms for a thousand.
    first, last = pool.network_address.packed, pool.broadcast_address.packed
    without = sorted(
        node.id
        for node in view.nodes
        # After `swarm init --force-new-cluster` the data-path port may differ, and with it the
        # network of the mesh.
        if not node.mesh_address or not first <= socket.inet_aton(node.mesh_address) <= last
    )[:CHANGES_MAX]
    if not without:
        return []
    taken = {node.mesh_address for node in view.nodes}
    free = (str(address) for address in pool.hosts() if str(address) not in taken)
    return list(zip(without, free, strict=False))
