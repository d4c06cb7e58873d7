"""Completes the change of one service that has mounts, as a deployment does for its services."""

from __future__ import annotations

from aiohttp import web
from msgspec.structs import replace

from engine.http.requests import backend_of
from manager.control.services.submission import Creation, Update
from manager.control.stacks.defaults import hold_database
from proto.objects import Service, ServiceSpec, ownership_of
from proto.services.consequences import Consent
from proto.volumes.hostpaths import list_tied_paths, unpin


async def prepare_change(
    request: web.Request, change: Creation | Update, service: Service | None, consent: Consent
) -> tuple[Creation | Update, list[str]]:
    """Return a change with its database's image and what nodes have at its paths, and notes."""
    spec, note = change.spec, ""
    if service is not None and consent.is_from_file:
        spec, note = hold_database(backend_of(request).control().view(), spec, service)
    paths = None
    if list_tied_paths(spec) and (service is None or _summarize(spec) != _summarize(service.spec)):
        from engine.nodes.resources.hostpaths import read_paths  # noqa: PLC0415 -- only then

        collection = "/" if service is None else ownership_of(service.spec.task).collection
        paths = await read_paths(request, [spec], collection)
    return replace(change, spec=spec, paths=paths), [note] if note else []


def _summarize(spec: ServiceSpec) -> object:
    return list_tied_paths(spec), unpin(spec).task.placement, spec.mode
