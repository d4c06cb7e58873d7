"""The routes /secrets and /configs: files that the cluster keeps for containers."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any

import msgspec
from aiohttp import web

from engine.convert.common import Json, meta
from engine.convert.wire import decoded
from engine.filters import FILE_FILTERS, parse_filters, select_files
from engine.repeats import is_gone, settle_removal, settle_update
from engine.requests import attempt_of, backend_of, flag, json_body, json_response, version_of
from engine.schema.write import to_json
from engine.timestamps import rfc3339
from proto.errors import NotFoundError, SequenceConflictError
from proto.objects import Config, File, FileSpec, Secret

if TYPE_CHECKING:
    from manager.control.files import FileControl

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]


def _to_json(files: FileControl[Any], row: File) -> Json:
    """Convert a secret or config to JSON, without the content of a secret."""
    data = files.data(row) if isinstance(row, Config) else b""
    spec = msgspec.structs.replace(row.spec, data=data)
    return {
        "ID": row.id,
        **meta(row.version, row.created_at, row.updated_at),
        "Spec": to_json(spec),
        # This member is not in Docker's API: it counts the changes of the content.
        "ContentVersion": row.content,
    }


def _secrets(request: web.Request) -> FileControl[Secret]:
    return backend_of(request).control().secrets


def _configs(request: web.Request) -> FileControl[Config]:
    return backend_of(request).control().configs


Part = Callable[[web.Request], "FileControl[Secret] | FileControl[Config]"]


def _list(part: Part) -> Handler:
    async def list_all(request: web.Request) -> web.StreamResponse:
        """List secrets or configs."""
        filters = parse_filters(request.query.get("filters", ""), FILE_FILTERS)
        files = part(request)
        return json_response([_to_json(files, row) for row in select_files(files.all(), filters)])

    return list_all


def _create(part: Part) -> Handler:
    async def create(request: web.Request) -> web.StreamResponse:
        """Create a secret or config."""
        spec = decoded(await json_body(request), FileSpec)
        file_id = await part(request).create(spec, file_id=attempt_of(request).object_id)
        return json_response({"ID": file_id}, 201)

    return create


def _inspect(part: Part) -> Handler:
    async def inspect(request: web.Request) -> web.StreamResponse:
        """Describe a secret or config."""
        files = part(request)
        found = files.get(request.match_info["id"])
        versions = [
            {"Version": one.number, "CreatedAt": rfc3339(one.created_at)}
            for one in files.versions(found.id)
        ]
        # Not in Docker's API either: the contents to which `rollback` can go back.
        return json_response(_to_json(files, found) | {"ContentVersions": versions})

    return inspect


def _update(part: Part, noun: str) -> Handler:
    async def update(request: web.Request) -> web.StreamResponse:
        """Change the labels or the content, or restore the previous content."""
        files, reference = part(request), request.match_info["id"]
        if request.query.get("rollback"):
            await files.roll_back(reference)
            return web.Response()
        if flag(request, "compare"):
            # This changes nothing: clients cannot read a secret, but have to know if it differs.
            spec = decoded(await json_body(request), FileSpec)
            return json_response({"IsSame": files.has_content(reference, spec.data)})
        version = version_of(request, noun)
        spec = decoded(await json_body(request), FileSpec)
        try:
            await files.update(reference, version, spec)
        except SequenceConflictError as error:
            if not attempt_of(request).is_repeat:
                raise
            found = files.get(reference)
            await files.finish(found.id)
            is_wanted = found.spec.labels == spec.labels and files.has_content(found.id, spec.data)
            settle_update(error, given=version, committed=found.version, is_wanted=is_wanted)
        return web.Response()

    return update


def _remove(part: Part) -> Handler:
    async def remove(request: web.Request) -> web.StreamResponse:
        """Remove a secret or config that no service uses."""
        files, reference = part(request), request.match_info["id"]
        try:
            await files.remove(reference)
        except NotFoundError:
            if not attempt_of(request).is_repeat:
                raise
            settle_removal(is_committed=is_gone(files.get, reference))
        return web.Response(status=204)

    return remove


def _routes(part: Part, noun: str) -> tuple[tuple[str, str, Handler], ...]:
    place = f"/{noun}s"
    return (
        ("GET", place, _list(part)),
        ("POST", f"{place}/create", _create(part)),
        ("GET", f"{place}/{{id}}", _inspect(part)),
        ("POST", f"{place}/{{id}}/update", _update(part, noun)),
        ("DELETE", f"{place}/{{id}}", _remove(part)),
    )


ROUTES = (*_routes(_secrets, "secret"), *_routes(_configs, "config"))
