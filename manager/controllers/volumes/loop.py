"""The leader's loop: asks each node whose digest of volumes, or whose orders, have changed."""

from __future__ import annotations

import asyncio

from manager.controllers.context import Context
from manager.controllers.volumes.inventory import NODES_AT_ONCE_MAX, can_report, update_volumes
from manager.reconciler.loop import Reconciler, Retry, WorkQueue
from manager.reconciler.schedule import DONE, IDLE, RETRY, Result
from manager.store import Store, View
from manager.store.git_sources import find_preview_in
from manager.store.volumes.missing import list_unmarked, mark_awaited
from manager.store.volumes.moves import list_moves
from manager.store.volumes.reports import forget_orphan
from manager.store.volumes.rows import list_volume_users
from manager.store.volumes.trash import forget_trashed, get_trash_seconds
from manager.store.volumes.usage import list_bound_names
from proto.ids import NodeID
from proto.objects import Cluster, LocalVolume, Node, Service, StackSource, TrashedVolume
from proto.system.waiting import until_first
from proto.volumes.volumereports import VolumeOrders

_PAUSE_SECONDS = 1.0
_RECHECK_SECONDS = 10.0
_NODE_SECONDS_MAX = 60.0


async def keep_inventory(context: Context) -> None:
    """Keep the table of local volumes current, until cancelled."""
    store, links = context.manager.store, context.services.volume_links()

    async def ask_node(node_id: NodeID) -> Result:
        if (node := (view := store.view()).nodes.get(node_id)) is None:
            return DONE
        asked_at, orders = view.version, _compute_orders(view, node, _list_previews(view))
        if not await update_volumes(links, [node], None, _NODE_SECONDS_MAX, orders):
            return RETRY
        await _mark_awaited(store)
        if _has_newer_rows(store.view(), node_id, asked_at):
            return _PAUSE_SECONDS
        return RETRY if list_moves(store.view(), node_id) else IDLE

    async def reconcile() -> Result:
        view = store.view()
        previews, versions = _list_previews(view), dict[NodeID, object]()
        for node in filter(can_report, view.nodes):
            if any(summary := _summarize(view, node)):
                orders = _compute_orders(view, node, previews)
                versions[node.id] = summary, orders, list_moves(view, node.id)
                await asyncio.sleep(0)
        nodes.set_keys(versions)
        await _mark_awaited(store)
        await _forget_orphans(store)
        return _RECHECK_SECONDS

    retry = Retry("volumes_not_updated", _PAUSE_SECONDS, _RECHECK_SECONDS, "info")
    nodes = WorkQueue(ask_node, retry, runs_max=NODES_AT_ONCE_MAX)
    loop = Reconciler(reconcile, retry, pause_seconds=_PAUSE_SECONDS)
    await until_first(loop.run(store.watch(Node, Service, LocalVolume, Cluster)), nodes.run())


def _summarize(view: View, node: Node) -> tuple[str, int, int]:
    """The number of rows counts too: a volume may come and go between two digests."""
    present = view.table(LocalVolume).count("node_id", node.id)
    return (
        node.description.volumes_digest,
        present,
        view.table(TrashedVolume).count("node_id", node.id),
    )


def _list_previews(view: View) -> tuple[str, ...]:
    paths = {source.collection for source in view.table(StackSource) if source.parent}
    return tuple(sorted(path for path in paths if find_preview_in(view, path)))


def _compute_orders(view: View, node: Node, previews: tuple[str, ...]) -> VolumeOrders:
    bound, seconds = list_bound_names(view, node.id), get_trash_seconds(view)
    return VolumeOrders(node_id=node.id, bound=bound, trash_seconds=seconds, previews=previews)


def _has_newer_rows(view: View, node_id: NodeID, asked_at: int) -> bool:
    """Tell whether a report may have been ignored for a volume that a task would then wait for."""
    rows = view.table(LocalVolume).find("node_id", node_id)
    return any(row.version > asked_at and list_volume_users(view, row) for row in rows)


async def _mark_awaited(store: Store) -> None:
    if unmarked := list_unmarked(store.view()):
        await store.batch(unmarked, mark_awaited)


async def _forget_orphans(store: Store) -> None:
    view = store.view()
    for table, forget in (
        (view.table(TrashedVolume), forget_trashed),
        (view.table(LocalVolume), forget_orphan),
    ):
        removed = sorted(key for key in table.keys("node_id") if key not in view.nodes)
        if orphans := [row_id for key in removed for row_id in table.find_ids("node_id", key)]:
            await store.batch(orphans, forget)
