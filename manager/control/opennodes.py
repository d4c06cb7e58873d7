"""The leader's loop that marks the nodes on which users may place workloads without a grant.

Whether a manager is open depends on a setting and on all other nodes. With the answer in each
node's row, the scheduler needs only that row, and the orchestrator notices a change like that of a
label.
"""

from __future__ import annotations

import msgspec

from manager.access.places import default_node_collections
from manager.reconciler.loop import Reconciler, Retry
from manager.reconciler.schedule import IDLE, Result
from manager.store import Store, Transaction, View
from proto.access.collections import collection_of_node
from proto.objects import AccessSettings, Account, Node
from proto.system.pacing import rest_after

RETRY_SECONDS = 1.0


def mismarked_nodes(view: View) -> list[Node]:
    """Return the nodes whose mark is wrong, corrected; none in a cluster that never had users."""
    if not len(view.accounts) and not any(node.is_open for node in view.nodes):
        return []
    opened = default_node_collections(view)
    return [
        msgspec.structs.replace(node, is_open=not node.is_open)
        for node in view.nodes
        if node.is_open != (collection_of_node(node) in opened)
    ]


def _mark(tx: Transaction, node: Node) -> None:
    present = tx.nodes.get(node.id)
    if present is not None:
        tx.update(msgspec.structs.replace(present, is_open=node.is_open))


async def mark_open_nodes(store: Store) -> None:
    """Keep `Node.is_open` up to date until cancelled."""

    async def reconcile() -> Result:
        if nodes := mismarked_nodes(store.view()):
            await store.batch(nodes, _mark)
        await rest_after(len(store.view().nodes))
        return IDLE

    loop = Reconciler(reconcile, Retry("open_nodes_not_marked", RETRY_SECONDS))
    await loop.run(store.watch(Node, AccessSettings, Account))
