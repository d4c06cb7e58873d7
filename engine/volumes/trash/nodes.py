"""Sends orders to the trash of nodes, and keeps the entries that the caller may know of."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from http import HTTPStatus

import msgspec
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
from manager.store import View
from manager.store.volumes.replicated.rows import is_up
from manager.store.volumes.trash import get_trash_seconds
from proto.channel.sockets import Channel
from proto.errors import (
    ConflictError,
    InvalidError,
    NotFoundError,
    RuntimeFailedError,
    UnavailableError,
)
from proto.ids import NodeID
from proto.objects import Node, TrashedVolume
from proto.text import printable
from proto.volumes.trash import TrashEntry
from worker.inventory.messages import ListTrash, TrashList, TrashOrder
from worker.volume.orders import read_orders

_DECODER = msgspec.json.Decoder(TrashList)
_TEXT_CHARACTERS_MAX = 1000


async def send_order(request: web.Request, node_id: NodeID, order: TrashOrder) -> TrashList:
    """Have a node carry out an order, and return its answer.

    Raises:
        SwarmError: the node cannot be reached, or the order has failed.
    """
    backend = volume_backend_of(request)
    if node_id == backend.node_id:
        answer = await backend.order_trash(order)
    else:
        async with backend.volume_links.connect(node_id) as own:
            channel = Channel(own, _DECODER, "the node")
            await channel.send(order)
            answer = await channel.receive()
    if not (message := printable(answer.error, _TEXT_CHARACTERS_MAX)):
        return answer
    if answer.status == HTTPStatus.NOT_FOUND:
        raise NotFoundError("volume", "", message)
    raise (ConflictError if answer.status == HTTPStatus.CONFLICT else RuntimeFailedError)(message)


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


async def is_short_of_space(request: web.Request, view: View, node_id: NodeID) -> bool:
    """Ask a node whether its trash would have to give way; one that is down deletes nothing."""
    if not is_up(view, node_id):
        return False
    answers, _ = await gathered(
        [view.nodes.get(node_id) or Node(id=node_id)],
        lambda node: send_order(request, node.id, ListTrash(())),
    )
    return any(answer.is_disk_short for answer in answers.values())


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
