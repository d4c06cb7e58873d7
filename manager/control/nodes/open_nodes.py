"""The leader's loop that marks the nodes on which users may place workloads without a grant.

Whether a manager is open depends on a setting and on all other nodes. With the answer in each
node's row, the scheduler needs only that row, and the orchestrator notices a change like that of a
label.
"""

from __future__ import annotations

from collections.abc import Container

import msgspec

from manager.access.places import default_node_collections
from manager.reconciler.loop import Reconciler, Retry
from manager.reconciler.schedule import IDLE, Result
from manager.store import Store, Transaction, View
from proto.access.collections import SYSTEM, collection_of_node
from proto.objects import AccessSettings, Account, Cluster, Node
from proto.system.pacing import rest_after

RETRY_SECONDS = 1.0
_KEPT_RECHECK_SECONDS = 10.0


def mark_node(view: View, node: Node, opened: Container[str]) -> Node:
    """Return a node with its marks, given the collections whose nodes are open."""
    collection, settings = collection_of_node(node), view.access_settings
    marked = msgspec.structs.replace(node, is_open=collection in opened)
    is_default = settings.schedules_on_shared and not settings.schedules_on_managers
    closes_at_join = is_default and collection == SYSTEM
    kept: tuple[tuple[str, str], ...] = ()
    if closes_at_join and not marked.is_open and (node.is_open_until_join or node.kept_volumes):
        from manager.store.volumes.first_join import list_kept_volumes  # noqa: PLC0415 -- only then

        kept = list_kept_volumes(view, node)
    return msgspec.structs.replace(
        marked, is_open_until_join=closes_at_join and marked.is_open, kept_volumes=kept
    )


def mismarked_nodes(view: View) -> list[Node]:
    """Return the nodes whose marks are wrong, corrected; none in a cluster that never had users."""
    if not len(view.accounts) and not any(node.is_open for node in view.nodes):
        return []
    opened = default_node_collections(view)
    return [marked for node in view.nodes if (marked := mark_node(view, node, opened)) != node]


def _mark(tx: Transaction, node: Node) -> None:
    """Decide again, since a service may have got a volume on the node meanwhile."""
    if (present := tx.nodes.get(node.id)) is not None:
        tx.update(mark_node(tx, present, default_node_collections(tx)))


async def mark_open_nodes(store: Store) -> None:
    """Keep the marks of nodes up to date until cancelled."""

    async def reconcile() -> Result:
        if nodes := mismarked_nodes(store.view()):
            await store.batch(nodes, _mark)
        await rest_after(len(store.view().nodes))
        is_keeping = any(node.kept_volumes for node in store.view().nodes)
        return _KEPT_RECHECK_SECONDS if is_keeping else IDLE

    loop = Reconciler(reconcile, Retry("open_nodes_not_marked", RETRY_SECONDS))
    await loop.run(store.watch(Node, AccessSettings, Account, Cluster))
