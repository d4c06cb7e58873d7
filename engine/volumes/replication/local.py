"""The handlers that may concern a local volume, for which the leader asks the nodes."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import structlog
from aiohttp import web

from engine.gate.rights import rights_of
from engine.http.requests import backend_of, replication_backend_of
from engine.volumes.replication.adoption import begin_adoption, fetch_copies
from engine.volumes.replication.changes import begin_operation, get_store, read_change
from manager.controllers.backups.inventory import NODE_SECONDS_MAX, NODES_AT_ONCE_MAX
from manager.controllers.backups.orders import send_order
from manager.replication import local, requests
from manager.replication.adoption import list_leftovers
from manager.store import Transaction
from manager.store.volumes.replicated.rows import find_volume, is_up
from proto.errors import InvalidError, PreconditionError, SwarmError, reason_of
from proto.ids import NodeID
from proto.objects import Node, VolumeOperation
from proto.objects.replication import DONE, MIGRATE
from proto.parsing.names import is_volume_name
from worker.copying.messages import Inventory, ListVolumes, VolumeFacts

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


def _find_node(request: web.Request, reference: str) -> Node | None:
    return backend_of(request).control().nodes.get(reference) if reference else None


async def ask_nodes(request: web.Request, measured: Sequence[str] = ()) -> local.Inventories:
    """Return the local volumes of the nodes that respond; those in `measured` with their sizes."""
    links, view = replication_backend_of(request).backup_links, get_store(request).view()
    found, free = dict[NodeID, list[VolumeFacts]](), asyncio.Semaphore(NODES_AT_ONCE_MAX)

    async def ask(node: Node) -> None:
        try:
            async with free, asyncio.timeout(NODE_SECONDS_MAX):
                order = ListVolumes(view.feature_level, measured=tuple(measured))
                volumes = (await send_order(links, node, order, Inventory)).volumes
        except (SwarmError, OSError) as error:
            log.info("volumes_not_listed", node_id=node.id, reason=reason_of(error))
        else:
            found[node.id] = [v for v in volumes if is_volume_name(v.name) and not v.is_replicated]

    await asyncio.gather(*(ask(node) for node in view.nodes if is_up(view, node.id)))
    return found


async def migrate(request: web.Request) -> web.StreamResponse:
    """Begin to move a volume of either kind."""
    change, rights = await read_change(request), rights_of(request)
    node, source = _find_node(request, change.node), _find_node(request, change.from_)
    if node is None:
        raise InvalidError("name the node to which the volume moves")
    row = requests.find_known(get_store(request).view(), rights, change.name)
    if row is not None and (source is None or source.id == row.owner):
        return await begin_operation(
            request, lambda tx, key: requests.request_move(tx, rights, change.name, node, key)
        )
    found = await ask_nodes(request)

    def decide(tx: Transaction, key: str) -> VolumeOperation:
        volume = local.find_source(tx, rights, change.name, found, source)
        if find_volume(tx, change.name) is not None:
            raise PreconditionError(f"the name {change.name} belongs to a replicated volume")
        return local.request_migration(tx, rights, volume, node, found, key)

    return await begin_operation(request, decide)


async def evacuate(request: web.Request) -> web.StreamResponse:
    """Begin to move the next local volumes off a node."""
    change, rights = await read_change(request), rights_of(request)
    node = _find_node(request, change.from_)
    if node is None:
        raise InvalidError("name the node whose volumes move")
    avoided = {other.id for text in change.avoid if (other := _find_node(request, text))} - {
        node.id
    }
    found = {key: own for key, own in (await ask_nodes(request)).items() if key not in avoided}

    def decide(tx: Transaction, key: str) -> VolumeOperation:
        if node.id not in found:
            raise PreconditionError(f"node {node.name} does not respond")
        known = [v for v in found[node.id] if rights.knows("volume", v.collection)]
        if (facts := local.find_evacuee(tx, node, known)) is None:
            return VolumeOperation(id="", kind=MIGRATE, state=DONE)
        volume = local.find_source(tx, rights, facts.name, found, node)
        return local.request_migration(tx, rights, volume, None, found, key)

    return await begin_operation(request, decide)


async def convert(request: web.Request) -> web.StreamResponse:
    """Begin to turn a local volume into a replicated one, or else to adopt a copy of its name."""
    change, rights = await read_change(request), rights_of(request)
    source, found = _find_node(request, change.from_), await ask_nodes(request)
    if rights.is_admin and not any(v.name == change.name for own in found.values() for v in own):
        copies = await fetch_copies(request, change)
        if list_leftovers(get_store(request).view(), change.name, copies):
            return await begin_adoption(request, change, copies)

    def decide(tx: Transaction, key: str) -> VolumeOperation:
        row = requests.find_known(tx, rights, change.name)
        if row is not None and row.origin is None:
            raise PreconditionError(f"volume {row.name} is replicated already")
        volume = local.find_source(tx, rights, change.name, found, source)
        return local.request_conversion(tx, rights, volume, change, key)

    return await begin_operation(request, decide)
