"""The handlers of the routes for the pull-through cache."""

from __future__ import annotations

from functools import partial
from http import HTTPStatus

import msgspec
from aiohttp import web

from engine.convert.storage import WireCache, WireCachedImage
from engine.fairness.admission import run_in_thread
from engine.http.requests import (
    attempt_of,
    backend_of,
    body_bytes,
    body_decoder,
    image_backend_of,
    json_response,
)
from engine.routes.images.imagestore import calling_node
from gotext.timestamps import rfc3339
from manager.control.storage import cache as rules
from manager.store import View
from proto.errors import InvalidError, NotFoundError, NotLeaderError
from proto.images.imagecache import CacheAnswer, CacheChange, CacheRequest
from proto.images.references import parse_reference
from proto.objects import CachedImage, NodeRole


async def inspect(request: web.Request) -> web.StreamResponse:
    """Describe the cache and its images."""
    view = backend_of(request).control().view()
    return json_response(await run_in_thread(request, partial(_described, view)))


def _described(view: View) -> WireCache:
    settings, users = rules.cache_of(view), rules.users_of(view)
    entries = sorted(view.table(CachedImage), key=lambda row: (row.repository, -row.created_at))
    holders, images = rules.tag_holders(entries), []
    for entry in entries:
        rows = (rules.part_of(view, entry, key) for key in entry.parts if key)
        platforms = {(row.os, row.architecture, row.variant) for row in rows if row is not None}
        images.append(
            WireCachedImage(
                repository=parse_reference(entry.id).familiar_name,
                digest=entry.digest,
                tags=sorted(tag for tag in entry.tags if holders[entry.repository, tag] is entry),
                platforms=sorted("/".join(filter(None, platform)) for platform in platforms),
                size=sum(blob.size for blob in rules.blobs_of(view, entry)),
                public=entry.is_public,
                collections=sorted(entry.collections),
                used_at=rfc3339(entry.used_at),
                services=sorted(users.get(entry.id, ())),
            )
        )
    return WireCache(
        enabled=settings is not None,
        registries=[] if settings is None else list(settings.registries),
        expiry_seconds=0.0 if settings is None else settings.expiry_seconds,
        max_size=0 if settings is None else settings.bytes_max,
        size=sum(blob.size for blob in {b for row in entries for b in rules.blobs_of(view, row)}),
        images=images,
    )


async def enable(request: web.Request) -> web.StreamResponse:
    """Switch the cache on, or change it."""
    change = await body_decoder(CacheChange)(request)
    await backend_of(request).control().transact(lambda tx: rules.enable(tx, change))
    return web.Response(status=HTTPStatus.NO_CONTENT)


async def disable(request: web.Request) -> web.StreamResponse:
    """Switch the cache off, for some registries or for all."""
    named = list(filter(None, request.query.get("registries", "").split(",")))
    await backend_of(request).control().transact(lambda tx: rules.disable(tx, named))
    return web.Response(status=HTTPStatus.NO_CONTENT)


async def remove(request: web.Request) -> web.StreamResponse:
    """Remove an image or a repository from the cache."""
    control, name = backend_of(request).control(), request.match_info["name"]
    try:
        while await control.transact(lambda tx: rules.remove_named(tx, name)):
            pass
    except NotFoundError:
        if not attempt_of(request).is_repeat:
            raise
    return web.Response(status=HTTPStatus.NO_CONTENT)


async def pull(request: web.Request) -> web.StreamResponse:
    """Have an image cached for a manager, or for a task of a worker."""
    backend, node_id = image_backend_of(request), calling_node(request)
    try:
        wanted = msgspec.msgpack.decode(await body_bytes(request), type=CacheRequest)
    except msgspec.MsgspecError:
        raise InvalidError("invalid request to the cache") from None
    serve = backend.cluster_images.leading_cache()
    if serve is None:
        raise NotLeaderError
    view = backend.control().view()
    node = view.nodes.get(node_id)
    if node and (node.role is NodeRole.MANAGER or rules.may_request(view, node_id, wanted)):
        answer = await serve(wanted)
    else:
        answer = CacheAnswer(error="the cache serves a worker only the images of its tasks")
    return web.Response(
        body=msgspec.msgpack.encode(answer), content_type="application/octet-stream"
    )
