"""Asks the nodes for the entries of their trash that the caller may know of."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from aiohttp import web
from msgspec.structs import replace

from engine.gate.authorize import find_visible
from engine.gate.call import CALL
from engine.gate.nodes import NODE, node_resource
from engine.gate.rights import rights_of, state_of
from engine.gate.visibility import visibility_of
from engine.http.requests import BACKEND, backend_of, volume_backend_of
from engine.nodes.resources.sending import gathered
from engine.volumes.trash.choice import Found, find_heir
from engine.volumes.trashorders import is_short_of_space, send_order
from manager.store import View
from manager.store.volumes.replicated.rows import is_up
from manager.store.volumes.trash import get_trash_seconds
from proto.errors import (
    InvalidError,
    UnavailableError,
)
from proto.ids import NodeID
from proto.objects import Node, TrashedVolume
from proto.volumes.trash import TrashEntry
from worker.inventory.messages import ListTrash
from worker.volume.orders import read_orders


async def find_entries(
    request: web.Request, references: Collection[str] | None, node_reference: str
) -> tuple[list[Found], list[str]]:
    """Return the entries that exist for the caller, and the names of the nodes that are silent."""
    view, backend = state_of(request), request.app[BACKEND]
    order = ListTrash(None if references is None else tuple(references))
    if view is None:
        if node_reference:
            raise InvalidError("only a manager reaches the trash of a node by its name")
        own = NodeID(backend.node_id)
        entries = (await send_order(request, own, order)).entries
        return [Found(own, "this node", entry) for entry in entries], []

    async def ask(node: Node) -> tuple[TrashEntry, ...]:
        if node.id != backend.node_id and not is_up(view, node.id):
            raise UnavailableError("it is down")
        return (await send_order(request, node.id, order)).entries

    nodes = await _list_nodes(request, view, node_reference)
    answers, silent = await gathered(nodes, ask)
    found, rights = list[Found](), rights_of(request)
    shown = {node.id for node in visibility_of(request).rows(nodes, node_resource)}
    for node in nodes:
        name = node.name if node.id in shown else node.id
        for entry in answers[node.id] if node.id in answers else _list_reported(view, node.id):
            heir = find_heir(view, entry.collection, entry.removed_at)
            if rights.knows("volume", heir):
                found.append(
                    Found(node.id, name, replace(entry, collection=heir), node.id in answers)
                )
    return found, sorted(node.name for node in nodes if node.id in silent and node.id in shown)


async def find_kept_seconds(request: web.Request, node_reference: str) -> float:
    """Return for how long a removed volume is kept; 0 on a named node whose disk is short."""
    if (view := state_of(request)) is None:
        return read_orders(volume_backend_of(request).volumes).trash_seconds
    for node in await _list_nodes(request, view, node_reference) if node_reference else ():
        if await is_short_of_space(request, view, node.id):
            return 0.0
    return get_trash_seconds(view)


async def _list_nodes(request: web.Request, view: View, reference: str) -> list[Node]:
    if not reference:
        return list(view.nodes)
    if request[CALL].is_restricted:
        reference = (await find_visible(request, NODE, reference)).id
    return [backend_of(request).control().nodes.get(reference)]


def _list_reported(view: View, node_id: NodeID) -> Iterator[TrashEntry]:
    for row in view.table(TrashedVolume).find("node_id", node_id):
        yield TrashEntry(
            id=row.entry_id,
            name=row.name,
            reason=row.reason,
            removed_at=row.removed_at,
            created_at=row.volume_created_at,
            collection=row.collection,
            expires_at=row.removed_at + get_trash_seconds(view),
            is_replicated=row.is_replicated,
        )
