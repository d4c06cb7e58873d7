"""Shows and updates the database of advisories."""

from __future__ import annotations

from aiohttp import web

from engine.gate.uploads import upload_of
from engine.http.requests import (
    CLOCK,
    FRESHNESS,
    backend_of,
    body_decoder,
    image_backend_of,
    json_response,
)
from manager.scanning.convert import database_status
from manager.scanning.state import ARCHIVES_MAX
from proto.errors import InvalidError
from proto.images.scanchanges import ScanChange, SetSchedule
from proto.images.scanning import ScheduleSpec
from proto.text import printable, whole_number


async def status(request: web.Request) -> web.StreamResponse:
    """Describe the database."""
    view = backend_of(request).control().cluster.state()
    return json_response(database_status(view, request.app[CLOCK].wall()))


async def _status_after_change(request: web.Request) -> web.StreamResponse:
    await request.app[FRESHNESS].is_fresh(backend_of(request))
    return await status(request)


async def upload(request: web.Request) -> web.StreamResponse:
    """Replace the database with the archives in the body."""
    names = [printable(name, 200) for name in request.query.getall("name", ["the upload"])]
    sizes = [whole_number(size) for size in request.query.getall("size", [])]
    if len(names) > ARCHIVES_MAX:
        raise InvalidError(f"an update may have at most {ARCHIVES_MAX} files")
    if None in sizes or len(names) - len(sizes) not in {0, 1}:
        raise InvalidError("each archive needs the parameter name, and all but the last one size")
    files = list(zip(names, [*sizes, None], strict=False))
    await image_backend_of(request).scanner.updates.upload(upload_of(request), files)
    return await _status_after_change(request)


async def download(request: web.Request) -> web.StreamResponse:
    """Replace the database with downloaded archives."""
    await image_backend_of(request).scanner.updates.download(request.query.getall("url", []))
    return await _status_after_change(request)


async def schedule(request: web.Request) -> web.StreamResponse:
    """Change the URLs or the interval of the downloads."""
    spec = await body_decoder(ScheduleSpec)(request)
    change = ScanChange(SetSchedule(spec.urls, spec.interval_seconds))
    await image_backend_of(request).cluster_images.files.tell_leader(change)
    return await _status_after_change(request)
