"""The handlers of the routes for disk space."""

from __future__ import annotations

from http import HTTPStatus

import msgspec
from aiohttp import web

from engine.convert.imagestore import WirePrunedNames, WireRetention
from engine.convert.registry import WireRule
from engine.http.requests import (
    CLOCK,
    backend_of,
    body_bytes,
    body_decoder,
    daemon_of,
    json_response,
)
from engine.listing.filters import parse_filters, until_of
from engine.routes.images.imagestore import calling_node
from proto.errors import DeniedError, InvalidError, RuntimeFailedError, reason_of
from proto.images.imagestore import CANDIDATES_MAX, RemovalCandidate
from proto.objects import RetentionRule


async def measure(request: web.Request) -> web.StreamResponse:
    """Measure this node's state directory."""
    try:
        return json_response(await daemon_of(request).measure_disk())
    except OSError as error:
        message = f"cannot measure the state directory: {reason_of(error)}"
        raise RuntimeFailedError(message) from error


async def prune_names(request: web.Request) -> web.StreamResponse:
    """Remove the store's unused names."""
    filters = parse_filters(request.query.get("filters", ""), ("reference", "until"))
    until = until_of(filters, request.app[CLOCK].wall())
    images = backend_of(request).control().images
    removed = await images.prune_names(filters.get("reference", ()), until)
    return json_response(WirePrunedNames(names_deleted=tuple(removed)))


async def inspect_retention(request: web.Request) -> web.StreamResponse:
    """Return the retention rules."""
    rules = (
        WireRule(pattern=rule.pattern, keep_last=rule.keep_last, keep_seconds=rule.keep_seconds)
        for rule in backend_of(request).control().cluster.get().image_retention
    )
    return json_response(WireRetention(retention=tuple(rules)))


async def set_retention(request: web.Request) -> web.StreamResponse:
    """Replace the retention rules."""
    rules = [
        RetentionRule(pattern=r.pattern, keep_last=r.keep_last, keep_seconds=r.keep_seconds)
        for r in (await body_decoder(WireRetention)(request)).retention
    ]
    await backend_of(request).control().images.set_retention(rules)
    return web.Response(status=HTTPStatus.NO_CONTENT)


async def find_unneeded(request: web.Request) -> web.StreamResponse:
    """Tell a node which of its images it may remove."""
    node_id, control = calling_node(request), backend_of(request).control()
    if node_id not in control.cluster.state().nodes:
        raise DeniedError(f"node {node_id} is not a member of this cluster")
    try:
        candidates = msgspec.json.decode(await body_bytes(request), type=list[RemovalCandidate])
    except msgspec.MsgspecError as error:
        raise InvalidError(f"invalid list of images: {error}") from error
    if len(candidates) > CANDIDATES_MAX:
        raise InvalidError(f"a node may ask about at most {CANDIDATES_MAX} images at once")
    return json_response(await control.images.find_unneeded(candidates))
