"""The leader's loop: asks each node whose digest of volumes has changed."""

from __future__ import annotations

import asyncio
import contextlib

import structlog

from manager.controllers.context import Context
from manager.controllers.volumes.inventory import can_report, update_volumes
from manager.store import Store, View
from manager.store.volumes.reports import forget_orphan
from proto.errors import SwarmError
from proto.ids import NodeID
from proto.objects import LocalVolume, Node

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

_PAUSE_SECONDS = 1.0
_RETRY_SECONDS = 10.0
_ROUND_SECONDS_MAX = 60.0
_NOTHING = ("", 0)


async def keep_inventory(context: Context) -> None:
    """Keep the table of local volumes current, until cancelled."""
    store, links = context.manager.store, context.services.volume_links()
    asked: dict[NodeID, tuple[str, int]] = {}
    async with store.watch(Node) as watch:
        while True:
            view = store.view()
            asked = {key: known for key, known in asked.items() if key in view.nodes}
            due = [
                node
                for node in filter(can_report, view.nodes)
                if _summarize(view, node) != asked.get(node.id, _NOTHING)
            ]
            done = await update_volumes(links, due, None, _ROUND_SECONDS_MAX)
            asked |= {node.id: _summarize(view, node) for node in due if node.id in done}
            del view  # It would keep the former rows in memory.
            await _forget_orphans(store)
            await asyncio.sleep(_PAUSE_SECONDS)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_RETRY_SECONDS):
                    if await anext(watch, None) is None:
                        return
            watch.drain()


def _summarize(view: View, node: Node) -> tuple[str, int]:
    """The number of rows counts too: a volume may come and go between two digests."""
    return node.description.volumes_digest, view.table(LocalVolume).count("node_id", node.id)


async def _forget_orphans(store: Store) -> None:
    view = store.view()
    table = view.table(LocalVolume)
    removed = sorted(key for key in table.keys("node_id") if key not in view.nodes)
    if orphans := [row_id for key in removed for row_id in table.find_ids("node_id", key)]:
        try:
            await store.batch(orphans, forget_orphan)
        except SwarmError as error:
            log.info("volumes_not_forgotten", error=error.message)
