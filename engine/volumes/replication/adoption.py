"""The handler that adopts a copy from a former cluster, for which the leader asks the nodes."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence

import structlog
from aiohttp import web
from msgspec.structs import replace

from engine.gate.rights import rights_of
from engine.http.requests import backend_of, replication_backend_of
from engine.volumes.replication.changes import begin_operation, get_store, read_change
from manager.access.places import checked_collection
from manager.controllers.backups.inventory import NODE_SECONDS_MAX, NODES_AT_ONCE_MAX
from manager.controllers.replication.nodes import DECODER
from manager.replication import adoption
from manager.store import Transaction
from manager.store.volumes.replicated.rows import is_up
from proto.access.collections import parse_collection
from proto.channel.sockets import Channel
from proto.errors import SwarmError, reason_of
from proto.ids import NodeID
from proto.objects import Node, VolumeOperation
from proto.volumes.replication.reports import LeftCopy
from proto.volumes.replication.wire import VolumeChange
from worker.replication import messages as m

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


async def fetch_copies(
    request: web.Request, change: VolumeChange
) -> dict[NodeID, Sequence[LeftCopy]]:
    """Return the copies with the request's name, from its node or from all that respond."""
    links, view = replication_backend_of(request).replication_links, get_store(request).view()
    found, free = dict[NodeID, Sequence[LeftCopy]](), asyncio.Semaphore(NODES_AT_ONCE_MAX)

    async def ask(node: Node) -> None:
        try:
            async with free, asyncio.timeout(NODE_SECONDS_MAX), links.connect(node.id) as own:
                channel = Channel(own, DECODER, f"node {node.name}")
                await channel.send(m.FindCopies(change.name, change.to))
                if isinstance(answer := await channel.receive(), m.Copies):
                    found[node.id] = answer.copies
        except (SwarmError, OSError) as error:
            log.info("copies_not_listed", node_id=node.id, reason=reason_of(error))

    nodes = [backend_of(request).control().nodes.get(change.from_)] if change.from_ else view.nodes
    await asyncio.gather(*(ask(node) for node in nodes if is_up(view, node.id)))
    return found


async def adopt(request: web.Request) -> web.StreamResponse:
    """Begin an adoption, or describe it."""
    adoption.require_administrator(rights_of(request))
    change = await read_change(request)
    return await begin_adoption(request, change, await fetch_copies(request, change))


async def begin_adoption(
    request: web.Request, change: VolumeChange, found: Mapping[NodeID, Sequence[LeftCopy]]
) -> web.StreamResponse:
    """Adopt one of the copies that `fetch_copies` has returned."""
    rights = rights_of(request)

    def decide(tx: Transaction, key: str) -> VolumeOperation:
        path = change.collection and checked_collection(
            tx, rights, parse_collection(change.collection), "volume.create"
        )
        return adoption.request_adoption(tx, rights, replace(change, collection=path), found, key)

    return await begin_operation(request, decide)
