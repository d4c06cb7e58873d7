"""Sends orders to the trash of a node."""

from __future__ import annotations

from http import HTTPStatus

import msgspec
from aiohttp import web

from engine.http.requests import volume_backend_of
from engine.nodes.resources.sending import gathered
from manager.store import View
from manager.store.volumes.replicated.rows import is_up
from proto.channel.sockets import Channel
from proto.errors import (
    ConflictError,
    NotFoundError,
    RuntimeFailedError,
)
from proto.ids import NodeID
from proto.objects import Node
from proto.text import printable
from worker.inventory.messages import ListTrash, TrashList, TrashOrder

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


async def is_short_of_space(request: web.Request, view: View, node_id: NodeID) -> bool:
    """Ask a node whether its trash would have to give way; one that is down deletes nothing."""
    if not is_up(view, node_id):
        return False
    answers, _ = await gathered(
        [view.nodes.get(node_id) or Node(id=node_id)],
        lambda node: send_order(request, node.id, ListTrash(())),
    )
    return any(answer.is_disk_short for answer in answers.values())
