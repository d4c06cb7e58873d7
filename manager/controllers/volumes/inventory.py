"""Asks nodes for their volumes, and stores what has changed."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable, Sequence
from typing import TYPE_CHECKING

import msgspec
import structlog

from manager.store import Store, Transaction, View
from manager.store.volumes.moves import list_moves
from manager.store.volumes.reports import store_absence, store_report
from manager.store.volumes.trash import forget_trashed, is_valid_removal, store_trashed
from proto.channel.messages import Failed
from proto.channel.sockets import Channel
from proto.errors import SwarmError, UnavailableError, reason_of
from proto.ids import NodeID
from proto.objects import LocalVolume, Node, NodeState, TrashedVolume
from proto.text import printable
from proto.volumes.volumereports import NODE_VOLUMES_MAX, RemovalReport, VolumeOrders, VolumeReport
from worker.inventory.messages import ReportVolumes, VolumeList

if TYPE_CHECKING:
    from manager.controllers.host import VolumeLinks

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

REFRESH_SECONDS_MAX = 5.0
"""How long a request waits for the nodes. For the others, their last reports count."""
NODES_AT_ONCE_MAX = 32
_DECODER: msgspec.json.Decoder[VolumeList | Failed] = msgspec.json.Decoder(VolumeList | Failed)


def can_report(node: Node) -> bool:
    """Tell whether a node can be asked. The volumes of the others are as they were last known."""
    return node.status.state is NodeState.READY


async def update_volumes(
    links: VolumeLinks,
    nodes: Iterable[Node],
    names: Collection[str] | None,
    seconds_max: float = REFRESH_SECONDS_MAX,
    orders: VolumeOrders | None = None,
) -> set[NodeID]:
    """Update the rows of some names, or all; return the nodes that have responded in time."""
    free, done = asyncio.Semaphore(NODES_AT_ONCE_MAX), set[NodeID]()

    async def update(node: Node) -> None:
        try:
            async with asyncio.timeout(seconds_max), free:
                await _update_node(links, node, names, orders)
        except (SwarmError, OSError) as error:
            log.info("volumes_not_listed", node_id=node.id, reason=reason_of(error))
        else:
            done.add(node.id)

    await asyncio.gather(*map(update, filter(can_report, nodes)))
    return done


async def update_anonymous(links: VolumeLinks) -> None:
    """Find out which anonymous volumes hold data now."""
    nodes = (node for node in links.store().view().nodes if node.description.volumes_digest)
    await update_volumes(links, nodes, ())


async def _update_node(
    links: VolumeLinks,
    node: Node,
    names: Collection[str] | None,
    orders: VolumeOrders | None = None,
) -> None:
    store = links.store()
    view, count = store.view(), 0
    absent = {
        row.name: row.id
        for row in view.table(LocalVolume).find("node_id", node.id)
        if names is None or row.name in names or row.target
    }

    def record(tx: Transaction, report: VolumeReport) -> None:
        store_report(tx, node.id, report, view.version, is_wanted=report.name in (names or ()))
        absent.pop(report.name, None)

    async with links.connect(node.id) as own:
        channel = Channel(own, _DECODER, f"node {node.name}")
        asked = None if names is None else tuple(sorted(names))
        digest = node.description.volumes_digest
        await channel.send(ReportVolumes(asked, orders, digest, list_moves(view, node.id)))
        while isinstance(part := await channel.receive(), VolumeList) and part.volumes:
            if (count := count + len(part.volumes)) > NODE_VOLUMES_MAX:
                raise UnavailableError(f"node {node.name} has reported too many volumes")
            await store.batch(part.volumes, record)
    if isinstance(part, Failed):
        raise UnavailableError(printable(part.message, 200))
    removals = await _update_trash(store, view, node, names, part.removals)

    def record_absence(tx: Transaction, name: str) -> None:
        store_absence(tx, absent[name], view.version, removals.get(name, ()))

    if absent and part.is_whole:
        await store.batch(list(absent), record_absence)
    elif absent and names is None:
        await _update_node(links, node, set(list(absent)[: NODE_VOLUMES_MAX // 2]))


async def _update_trash(
    store: Store,
    view: View,
    node: Node,
    names: Collection[str] | None,
    reported: Sequence[RemovalReport],
) -> dict[str, list[RemovalReport]]:
    """Update the rows of a node's trash, and return the valid removals by name."""
    removals: dict[str, list[RemovalReport]] = {}
    for removal in filter(is_valid_removal, reported[:NODE_VOLUMES_MAX]):
        removals.setdefault(removal.name, []).append(removal)
    kept = {f"{node.id}/{r.id}": r for found in removals.values() for r in found if r.is_kept}
    known = view.table(TrashedVolume)
    if new := [removal for key, removal in kept.items() if key not in known]:
        await store.batch(new, lambda tx, removal: store_trashed(tx, node.id, removal))
    asked_rows = (r for r in known.find("node_id", node.id) if names is None or r.name in names)
    if gone := sorted(row.id for row in asked_rows if row.id not in kept):
        await store.batch(gone, forget_trashed)
    return removals
