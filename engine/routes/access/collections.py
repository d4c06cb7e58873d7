"""The routes of collections. In a route's path, the slashes of a collection are `%2F`."""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec
from aiohttp import web

from engine.gate.policy import Resource
from engine.gate.rights import rights_of
from engine.gate.state import transact, view_of
from engine.http.requests import attempt_of, json_response
from engine.listing.lists import list_response
from engine.routes.access.common import Resources, Wire, WireCreated, Write, decoder, removed_by
from proto.access.collections import parse_collection
from proto.errors import InvalidError, NameConflictError
from proto.objects import Collection, Quota
from proto.objects.notes import INT64_MAX

if TYPE_CHECKING:
    from manager.store import View

# ruff: noqa: PLC0415 -- A worker loads none of the control API.

NO_LIMIT = -1


class WireQuota(Wire, frozen=True, omit_defaults=True):
    """Limits, or what is used of them. In a change, -1 lifts a limit."""

    nano_cpus: int | None = msgspec.field(default=None, name="NanoCPUs")
    memory_bytes: int | None = None
    tasks: int | None = None
    ports: int | None = None
    volume_bytes: int | None = None


class WireCollection(Wire, frozen=True):
    """A collection; `Usage` is that of the services in it and below it, if it has a quota."""

    i_d: str
    path: str
    description: str
    quota: WireQuota
    usage: WireQuota


class WireCollectionChange(Wire, frozen=True):
    """New values of a collection; `Path` counts only for a new one."""

    path: str = ""
    description: str | None = None
    quota: WireQuota = WireQuota()


_change_in = decoder(WireCollectionChange)


def _to_json(view: View, row: Collection) -> WireCollection:
    from manager.access.quotas import count_volume_bytes, usage_in

    used = usage_in(view, row.id)._asdict() if row.quota != Quota() else {}
    if row.quota.volume_bytes is not None:
        used["volume_bytes"] = count_volume_bytes(view, row.id)
    return WireCollection(
        i_d=row.id,
        path=row.id,
        description=row.description,
        quota=WireQuota(**msgspec.structs.asdict(row.quota)),
        usage=WireQuota(**{name: used.get(name) for name in Quota.__struct_fields__}),
    )


def _limits(quota: WireQuota) -> dict[str, int | None]:
    given = {
        name: limit for name, limit in msgspec.structs.asdict(quota).items() if limit is not None
    }
    if any(limit > INT64_MAX for limit in given.values()):
        raise InvalidError(f"a quota cannot exceed {INT64_MAX}")
    return {name: None if limit == NO_LIMIT else limit for name, limit in given.items()}


def _details(_request: web.Request, asked: WireCollectionChange) -> dict[str, str]:
    return {
        name.replace("_", "-"): str(limit).lower() for name, limit in _limits(asked.quota).items()
    }


async def _lookup(request: web.Request, reference: str) -> Resource:
    from manager.control.access.collections import find_collection

    path = find_collection(view_of(request), reference).id
    return Resource("collection", path, path, collection=path)


async def list_all(request: web.Request) -> web.StreamResponse:
    """List the collections; a user's own is among them before its first use, too."""
    from manager.control.access.collections import all_collections

    view, rights = view_of(request), rights_of(request)
    rows = {row.id: row for row in all_collections(view)}
    rows |= {path: Collection(id=path) for path in rights.inherited if path not in rows}
    listed = [row for path, row in sorted(rows.items()) if rights.allows("collection.list", path)]
    return await list_response(request, listed, lambda part: [_to_json(view, row) for row in part])


async def inspect(request: web.Request) -> web.StreamResponse:
    """Describe a collection."""
    from manager.control.access.collections import find_collection

    view = view_of(request)
    return json_response(_to_json(view, find_collection(view, request.match_info["id"])))


async def create(request: web.Request) -> web.StreamResponse:
    """Create a collection."""
    from manager.control.access.collections import create_collection

    asked = await _change_in(request)
    path, limits = parse_collection(asked.path), _limits(asked.quota)
    try:
        await transact(
            request, lambda tx: create_collection(tx, path, asked.description or "", limits)
        )
    except NameConflictError:
        if not attempt_of(request).is_repeat:
            raise
    return json_response(WireCreated(i_d=path), 201)


async def update(request: web.Request) -> web.StreamResponse:
    """Change a collection's description or quota."""
    from manager.control.access.collections import update_collection

    asked, path = await _change_in(request), request.match_info["id"]
    limits = _limits(asked.quota)
    await transact(request, lambda tx: update_collection(tx, path, asked.description, limits))
    return web.Response(status=204)


async def remove(request: web.Request) -> web.StreamResponse:
    """Remove an empty collection."""
    from engine.nodes.resources.inventory import refresh_names
    from manager.control.access.collections import find_collection, list_volumes, remove_collection

    # The nodes report only after a while that a volume is gone.
    volumes = list_volumes(view_of(request), parse_collection(request.match_info["id"]))
    await refresh_names(request, {row.name for row in volumes})
    return await removed_by(request, remove_collection, find_collection)


ROUTES = Resources(
    *("collection", "/collections", "collection", WireCollection, _lookup, list_all, inspect),
    create=Write(create, WireCollectionChange, _change_in, _details),
    update=Write(update, WireCollectionChange, _change_in, _details),
    remove=remove,
    name_of=lambda _request, asked: "" if asked is None else asked.path,
).routes()
