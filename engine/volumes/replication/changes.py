"""The handlers that change a replicated volume. They run on the leader."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable

from aiohttp import web

from engine.gate.rights import rights_of
from engine.http.requests import (
    CLOCK,
    RNG,
    attempt_of,
    body_decoder,
    json_response,
    replication_backend_of,
)
from engine.volumes.replication.reading import get_observations
from manager.replication import requests
from manager.replication.describe import describe_operation
from manager.store import Store, Transaction
from manager.store.volumes.replicated.rows import find_volume
from proto.errors import NotFoundError, RuntimeFailedError
from proto.ids import new_id
from proto.objects import ReplicatedVolume, VolumeOperation
from proto.objects.replication import TAKEN
from proto.volumes.replication.wire import VolumeChange

SNAPSHOT_SECONDS_MAX = 20.0
read_change = body_decoder(VolumeChange)


def get_store(request: web.Request) -> Store:
    """Return the whole state; the decisions get the caller's rights as an argument."""
    return replication_backend_of(request).replication_links.store()


def draw_id(request: web.Request) -> str:
    """Return an ID that is the same when a request is sent to another leader."""
    return attempt_of(request).object_id or new_id(request.app[RNG])


async def begin_operation(
    request: web.Request, decide: Callable[[Transaction, str], VolumeOperation]
) -> web.StreamResponse:
    """Store an operation, unless an earlier attempt of the request has, and describe it."""
    store, key = get_store(request), draw_id(request)
    operation = await store.update(lambda tx: tx.table(VolumeOperation).get(key) or decide(tx, key))
    return json_response(
        describe_operation(store.view(), operation, request.app[CLOCK].wall()), 202
    )


async def update(request: web.Request) -> web.StreamResponse:
    """Change options."""
    change = await read_change(request)
    await get_store(request).update(
        lambda tx: requests.update_options(
            tx, rights_of(request), change, get_observations(request)
        )
    )
    return web.Response(status=204)


async def promote(request: web.Request) -> web.StreamResponse:
    """Begin a promotion, or describe it."""
    change, rights = await read_change(request), rights_of(request)
    return await begin_operation(
        request,
        lambda tx, key: requests.request_promotion(
            tx, rights, change, get_observations(request), key
        ),
    )


async def clone(request: web.Request) -> web.StreamResponse:
    """Begin a clone."""
    change, rights = await read_change(request), rights_of(request)
    return await begin_operation(
        request,
        lambda tx, key: requests.request_clone(tx, rights, change, get_observations(request), key),
    )


async def restore(request: web.Request) -> web.StreamResponse:
    """Begin to return a volume to a snapshot."""
    change, rights = await read_change(request), rights_of(request)
    return await begin_operation(
        request,
        lambda tx, key: requests.request_restore(
            tx, rights, change, get_observations(request), key
        ),
    )


async def create_snapshot(request: web.Request) -> web.StreamResponse:
    """Take a snapshot, and answer when the owner has it."""
    change, store, nonce = await read_change(request), get_store(request), draw_id(request)[:12]
    wanted = await store.update(
        lambda tx: requests.create_snapshot(tx, rights_of(request), change, nonce)
    )
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(SNAPSHOT_SECONDS_MAX), store.watch(ReplicatedVolume) as watch:
            while (row := find_volume(store.view(), change.name)) is not None:
                if any((found.id, found.state) == (wanted.id, TAKEN) for found in row.snapshots):
                    return json_response(wanted.name)
                if await anext(watch, None) is None:
                    break
    raise RuntimeFailedError(
        f"the owner has not taken the snapshot yet: see swarm volume inspect {change.name}"
    )


async def remove_snapshot(request: web.Request) -> web.StreamResponse:
    """Delete a snapshot."""
    change = await read_change(request)
    try:
        await get_store(request).update(
            lambda tx: requests.remove_snapshot(tx, rights_of(request), change)
        )
    except NotFoundError:
        if not attempt_of(request).is_repeat:
            raise
    return web.Response(status=204)
