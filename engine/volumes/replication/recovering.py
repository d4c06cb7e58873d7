"""The handlers that end the wait for a volume that is gone. They run on the leader."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from aiohttp import web

from engine.gate.rights import rights_of
from engine.http.requests import (
    CLOCK,
    attempt_of,
    backend_of,
    json_response,
    replication_backend_of,
)
from engine.nodes.resources.inventory import refresh_names
from engine.volumes.replication.changes import draw_id, get_store, read_change
from engine.volumes.replication.reading import get_observations
from manager.controllers.backups.inventory import NODE_SECONDS_MAX
from manager.controllers.replication.migrations import follow_step
from manager.replication import recovering, requests
from manager.replication.groups import name_node
from manager.store import Transaction
from manager.store.volumes.missing import give_up
from proto.errors import InvalidError, NotFoundError, PreconditionError, UnavailableError
from proto.objects import LocalVolume
from proto.volumes.replication.wire import VolumeChange
from worker.replication.messages import RenameVolume


async def _find_missing(request: web.Request, change: VolumeChange) -> LocalVolume | None:
    """Return the volume that a request means; None if an earlier attempt has ended its wait."""
    await refresh_names(request, [change.name])
    view = get_store(request).view()
    try:
        return recovering.find_missing(view, rights_of(request), change.name, change.node)
    except NotFoundError:
        if attempt_of(request).is_repeat:
            return None
        raise


async def _rename(request: web.Request, renamings: Sequence[recovering.Renaming]) -> list[str]:
    """Have nodes rename volumes, and say what they have done."""
    links, notes = replication_backend_of(request).replication_links, []
    for volume, name in renamings:
        node = name_node(get_store(request).view(), volume.node_id)
        step = RenameVolume(draw_id(request), volume.name, volume.volume_created_at, name)
        try:
            async with asyncio.timeout(NODE_SECONDS_MAX), links.connect(volume.node_id) as own:
                await follow_step(own, f"node {node}", step, lambda _: None)
        except OSError as error:
            raise UnavailableError(f"node {node} does not respond: try again") from error
        await refresh_names(request, [volume.name, name])
        notes.append(f"volume {volume.name} on {node} is now named {name}")
    return notes


async def start_empty(request: web.Request) -> web.StreamResponse:
    """Give a volume up, so that its tasks start with an empty one."""
    change, rights, store = await read_change(request), rights_of(request), get_store(request)
    notes = []
    if requests.find_known(store.view(), rights, change.name) is not None:
        seen = get_observations(request)
        try:
            await store.update(
                lambda tx: recovering.restart_replicated(tx, rights, change.name, seen)
            )
        except PreconditionError:
            if not attempt_of(request).is_repeat:
                raise
    elif (row := await _find_missing(request, change)) is not None:
        now = request.app[CLOCK].wall()
        notes = await _rename(request, recovering.plan_fresh_start(store.view(), rights, row, now))

        def store_choice(tx: Transaction) -> None:
            if (present := tx.table(LocalVolume).get(row.id)) is not None:
                give_up(tx, present)

        await store.update(store_choice)
    return json_response([*notes, f"the tasks of volume {change.name} start with an empty one"])


async def use_copy(request: web.Request) -> web.StreamResponse:
    """Let the tasks of a volume go on with a copy that a node has."""
    change, rights, store = await read_change(request), rights_of(request), get_store(request)
    if not change.from_:
        raise InvalidError("name the node that has the copy")
    node, notes = backend_of(request).control().nodes.get(change.from_), []
    if requests.find_known(store.view(), rights, change.name) is not None:
        raise InvalidError(f"volume {change.name} is replicated: see swarm volume promote")
    if (row := await _find_missing(request, change)) is not None:
        notes = await _rename(request, recovering.plan_copy(store.view(), rights, row, node))
        await store.update(lambda tx: recovering.take_copy(tx, row.id, node))
    return json_response([*notes, f"the tasks of volume {change.name} use the one on {node.name}"])
