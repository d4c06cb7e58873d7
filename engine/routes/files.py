"""The routes /secrets and /configs: files that the cluster keeps for containers."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from itertools import starmap
from typing import TYPE_CHECKING, Any

import msgspec
from aiohttp import web

from engine.consistency.attempts import Kind
from engine.consistency.repeats import is_gone, settle_removal, settle_update
from engine.convert.common import Json, collection_member, meta
from engine.convert.wire import decoded
from engine.gate.policy import Resource
from engine.gate.route import Body, Consistency, Place, Route
from engine.gate.targets import (
    created,
    in_path,
    listed,
    resource_of,
)
from engine.gate.visibility import visibility_of
from engine.http.requests import (
    attempt_of,
    backend_of,
    flag,
    json_body,
    json_response,
    once_per_request,
    version_of,
    warned_response,
)
from engine.listing.filters import FILE_FILTERS, parse_filters, select_files
from engine.listing.lists import list_response
from engine.schema.write import to_json
from gotext.timestamps import rfc3339
from manager.control.references import names_of
from proto.errors import NotFoundError, SequenceConflictError
from proto.objects import Config, File, FileSpec, Secret
from proto.objects.files import contents_of
from proto.services.choices import has_swap

if TYPE_CHECKING:
    from manager.control.files.control import FileControl

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]


def _to_json(files: FileControl[Any], row: File) -> Json:
    """Convert a secret or config to JSON, without the content of a secret."""
    return _convert_file(row, _read_shown_data(files, row))


def _read_shown_data(files: FileControl[Any], row: File) -> bytes:
    return files.data(row) if isinstance(row, Config) else b""


def _convert_file(row: File, data: bytes) -> Json:
    spec = msgspec.structs.replace(row.spec, data=data)
    return {
        "ID": row.id,
        **meta(row.version, row.created_at, row.updated_at),
        "Spec": to_json(spec),
        # This member is not in Docker's API: it counts the changes of the content.
        "ContentVersion": row.content,
        **collection_member(row.collection),
    }


def _secrets(request: web.Request) -> FileControl[Secret]:
    return backend_of(request).control().secrets


def _configs(request: web.Request) -> FileControl[Config]:
    return backend_of(request).control().configs


Part = Callable[[web.Request], "FileControl[Secret] | FileControl[Config]"]


@once_per_request
async def _spec_in(request: web.Request) -> FileSpec:
    return decoded(await json_body(request), FileSpec)


def _list(part: Part, noun: str) -> Handler:
    async def list_all(request: web.Request) -> web.StreamResponse:
        """List secrets or configs."""
        filters = parse_filters(request.query.get("filters", ""), FILE_FILTERS)
        files: FileControl[Any] = part(request)
        rows = visibility_of(request).rows(files.all(), partial(resource_of, noun))
        # Now, since a config may be removed while a long list is written.
        found = [(row, _read_shown_data(files, row)) for row in select_files(rows, filters)]
        return await list_response(request, found, lambda part: list(starmap(_convert_file, part)))

    return list_all


def _create(part: Part) -> Handler:
    async def create(request: web.Request) -> web.StreamResponse:
        """Create a secret or config."""
        spec = await _spec_in(request)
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


def _warn_of_paused(request: web.Request, noun: str, row: File) -> list[str]:
    """Name the services that get a file's new content only when their update goes on."""
    view = backend_of(request).control().view()
    paused = (
        service
        for service in view.services
        if service.update_status and service.update_status.state.name.endswith("PAUSED")
        if row.id in contents_of(service.spec) and not has_swap(service.spec.labels)
    )
    return [
        f"the update of service {name} is paused, so its tasks keep the old {noun}; resume the "
        "update or roll it back"
        for name in names_of(view, paused)
    ]


def _update(part: Part, noun: str) -> Handler:
    async def update(request: web.Request) -> web.StreamResponse:
        """Change the labels or the content, or restore the previous content."""
        files, reference = part(request), request.match_info["id"]
        if request.query.get("rollback"):
            warnings = _warn_of_paused(request, noun, files.get(reference))
            await files.roll_back(reference)
            return warned_response(warnings)
        if flag(request, "compare"):
            # This changes nothing: clients cannot read a secret, but have to know if it differs.
            spec = await _spec_in(request)
            return json_response({"IsSame": files.has_content(reference, spec.data)})
        version = version_of(request, noun)
        spec = await _spec_in(request)
        warnings = _warn_of_paused(request, noun, files.get(reference)) if spec.data else []
        try:
            # Docker's client has no command that updates a file, apart from `stack deploy`.
            is_deployment = request.headers.get("User-Agent", "").startswith("Docker-Client/")
            await files.update(reference, version, spec, is_deployment=is_deployment)
        except SequenceConflictError as error:
            if not attempt_of(request).is_repeat:
                raise
            found = files.get(reference)
            await files.finish(found.id)
            is_wanted = found.spec.labels == spec.labels and files.has_content(found.id, spec.data)
            settle_update(error, given=version, committed=found.version, is_wanted=is_wanted)
        return warned_response(warnings)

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


def _routes(part: Part, noun: str) -> tuple[Route, ...]:
    async def lookup(request: web.Request, reference: str) -> Resource:
        return resource_of(noun, part(request).get(reference))

    path, target = f"/{noun}s", in_path(noun, "id", lookup)
    return (
        Route(
            "GET",
            path,
            _list(part, noun),
            f"{noun}.list",
            listed(noun),
            consistency=Consistency.FRESH,
        ),
        Route(
            "POST",
            f"{path}/create",
            _create(part),
            f"{noun}.create",
            created(noun),
            place=Place.LEADER,
            retry=Kind.REPEATABLE,
            body=Body(_spec_in),
        ),
        Route(
            "GET",
            f"{path}/{{id}}",
            _inspect(part),
            f"{noun}.inspect",
            target,
            consistency=Consistency.FRESH,
        ),
        Route(
            "POST",
            f"{path}/{{id}}/update",
            _update(part, noun),
            f"{noun}.update",
            target,
            place=Place.LEADER,
            retry=Kind.REPEATABLE,
            is_once=lambda query: bool(query.get("rollback")),
            body=Body(_spec_in),
            audited_query=("rollback", "compare"),
        ),
        Route(
            "DELETE",
            f"{path}/{{id}}",
            _remove(part),
            f"{noun}.remove",
            target,
            place=Place.LEADER,
            retry=Kind.REPEATABLE,
        ),
    )


ROUTES = (*_routes(_secrets, "secret"), *_routes(_configs, "config"))
