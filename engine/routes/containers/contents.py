"""The routes that look into containers: their processes, their usage and their files."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator

import msgspec
from aiohttp import web

from engine.convert.image import image_config_of
from engine.convert.pathstatus import header_of
from engine.convert.stats import stats_to_json
from engine.convert.wire import decoded
from engine.gate.local.lookup import known_container
from engine.gate.policy import Resource
from engine.gate.route import JSON, Body, Place, Route, on_any_node
from engine.gate.targets import (
    in_query,
)
from engine.gate.uploads import upload_reader
from engine.http.requests import (
    CLOCK,
    STREAMS,
    container_backend_of,
    flag,
    json_body,
    json_response,
    to_the_end,
)
from engine.images.imageaccess import check_store_name, images_with, writing_access
from engine.listing.journal import JOURNAL
from engine.routes.containers.containers import (
    CONTAINER,
    ENTERED,
    found_container,
    lookup_container,
)
from proto.access.collections import ROOT
from proto.errors import ConflictError, InvalidError
from proto.objects import StandaloneSpec
from proto.system.waiting import closing
from proto.text import well_formed
from worker.images.api import Image
from worker.standalone.planning import committed
from worker.task.summary import ContainerSummary

_STAT_HEADER = "X-Docker-Container-Path-Stat"
_INTERVAL_SECONDS = 1.0


def _found(request: web.Request) -> ContainerSummary:
    return found_container(container_backend_of(request), request.match_info["name"])


def _used(request: web.Request, action: str) -> ContainerSummary:
    container = _found(request)
    request.app[JOURNAL].container_used(action, container.id)
    return container


async def _check_top(request: web.Request, container: Resource, _body: object) -> None:
    from engine.gate.local.hostaccess import check_top  # noqa: PLC0415 -- only with users

    check_top(request, container.collection or ROOT)


async def top(request: web.Request) -> web.StreamResponse:
    """List a container's processes, as ps(1) shows them on the node."""
    container = _found(request)
    if not container.pid:
        raise ConflictError(f"container {container.id} is not running")
    options = request.query.get("ps_args", "").split() or ["-ef"]
    titles, processes = await container_backend_of(request).processes(container.id, options)
    request.app[JOURNAL].container_used("top", container.id)
    return json_response({"Titles": titles, "Processes": processes})


async def stats(request: web.Request) -> web.StreamResponse:
    """Tell what a container uses, once or every second."""
    container = _found(request)
    is_stream = flag(request, "stream") if "stream" in request.query else True
    response = web.StreamResponse()
    response.content_type = "application/json"
    lines = _stats(request, container, is_stream=is_stream)
    return await request.app[STREAMS].send(request, response, lines)


async def _stats(
    request: web.Request, container: ContainerSummary, *, is_stream: bool
) -> AsyncGenerator[bytes]:
    backend, clock = container_backend_of(request), request.app[CLOCK]
    memory_bytes = backend.facts().mem_bytes
    before, earlier = None, 0.0
    if not is_stream and not flag(request, "one-shot"):
        # A client that asks once wants percentages, too.
        before, earlier = await backend.usage(container.id), clock.wall()
        await asyncio.sleep(_INTERVAL_SECONDS)
    while True:
        usage, now = await backend.usage(container.id), clock.wall()
        answer = stats_to_json(
            container, usage, before, node_memory_bytes=memory_bytes, now=now, earlier=earlier
        )
        yield msgspec.json.encode(answer) + b"\n"
        if not is_stream or (usage is None and backend.container(container.id) is None):
            return
        before, earlier = usage, now
        # All streams wake at the same moment, so their containers are read together.
        ticks = asyncio.get_running_loop().time() / _INTERVAL_SECONDS
        await asyncio.sleep((round(ticks) + 1 - ticks) * _INTERVAL_SECONDS)


def _path_of(request: web.Request) -> str:
    path = request.query.get("path", "")
    if not path:
        raise InvalidError("bad parameter: path cannot be empty")
    return path


async def path_status(request: web.Request) -> web.StreamResponse:
    """Describe a file of a container in a header."""
    path = _path_of(request)
    async with container_backend_of(request).files_of(_found(request)) as files:
        status = await files.status(path)
    response = web.Response(headers={_STAT_HEADER: header_of(status)})
    # An upload follows in most cases, and is faster on a connection of its own: see `uploads`.
    response.force_close()
    return response


async def get_archive(request: web.Request) -> web.StreamResponse:
    """Send a file or directory of a container as a tar archive."""
    path = _path_of(request)
    async with container_backend_of(request).files_of(_used(request, "archive-path")) as files:
        status = await files.status(path)
        response = web.StreamResponse(headers={_STAT_HEADER: header_of(status)})
        response.content_type = "application/x-tar"
        return await request.app[STREAMS].send(request, response, files.read(path))


async def put_archive(request: web.Request) -> web.StreamResponse:
    """Unpack a tar archive into a directory of a container."""
    path = _path_of(request)
    async with (
        container_backend_of(request).files_of(_used(request, "extract-to-dir")) as files,
        upload_reader(request) as source,
    ):
        await files.write(path, source, keeps_kinds=flag(request, "noOverwriteDirNonDir"))
    return web.Response()


async def export(request: web.Request) -> web.StreamResponse:
    """Send the whole file system of a container as a tar archive."""
    async with container_backend_of(request).files_of(_used(request, "export")) as files:
        response = web.StreamResponse()
        response.content_type = "application/octet-stream"
        chunks = files.read("/.", crosses_mounts=False)
        return await request.app[STREAMS].send(request, response, chunks)


_KINDS = {"changed": 0, "added": 1, "deleted": 2}


async def changes(request: web.Request) -> web.StreamResponse:
    """List the paths that a container has changed in the file system of its image."""
    container, backend = _found(request), container_backend_of(request)
    of_task = backend.container_config(container.id) if container.task_id else None
    found = await backend.standalone.changes(container.id, of_task.layers if of_task else ())
    return json_response(
        [{"Path": well_formed(path), "Kind": _KINDS[kind]} for path, kind in found] or None
    )


def _refuse_task(container: ContainerSummary) -> None:
    if container.task_id:
        raise ConflictError(
            f"container {container.name} belongs to a task, and its files are removed with the "
            "task: use a standalone container"
        )


async def commit(request: web.Request) -> web.StreamResponse:
    """Make an image of what a container has changed."""
    backend, query = container_backend_of(request), request.query
    container = known_container(request, query.get("container", ""))
    _refuse_task(container)
    assert container.spec is not None
    repository, tag = query.get("repo", ""), query.get("tag", "")
    is_paused = flag(request, "pause") if "pause" in query else True
    asked = decoded(await json_body(request) or {}, StandaloneSpec)
    config = image_config_of(committed(container.spec, asked))
    name = f"{repository}:{tag}" if repository and tag else repository
    access = writing_access(request, "image.create")
    check_store_name(request, access, name)

    async def made() -> Image:
        layer = backend.standalone.layer(container.id, is_paused=is_paused)
        async with closing(layer) as stream:
            return await images_with(request, access).import_rootfs(
                stream,
                name,
                changes=query.getall("changes", []),
                message=query.get("comment", ""),
                author=query.get("author", ""),
                base=container.image_id,
                config=config,
            )

    image = await to_the_end(request, made())
    request.app[JOURNAL].container_used("commit", container.id, imageID=image.id)
    return json_response({"Id": image.id}, 201)


_OF_CONTAINERS = on_any_node(
    Route("GET", "/containers/{name:.+}/changes", changes, "container.diff", CONTAINER),
    Route(
        "GET",
        "/containers/{name:.+}/top",
        top,
        "container.top",
        msgspec.structs.replace(CONTAINER, check=_check_top),
        place=Place.TASK_NODE,
        has_values=True,
    ),
    Route(
        "GET",
        "/containers/{name:.+}/stats",
        stats,
        "container.stats",
        CONTAINER,
        place=Place.TASK_NODE,
        is_stream=True,
    ),
    Route(
        "HEAD",
        "/containers/{name:.+}/archive",
        path_status,
        "container.copy-from",
        ENTERED,
        place=Place.TASK_NODE,
    ),
    Route(
        "GET",
        "/containers/{name:.+}/archive",
        get_archive,
        "container.copy-from",
        ENTERED,
        place=Place.TASK_NODE,
        is_audited=True,
        audited_query=("path",),
        is_stream=True,
    ),
    Route(
        "PUT",
        "/containers/{name:.+}/archive",
        put_archive,
        "container.copy-to",
        ENTERED,
        place=Place.TASK_NODE,
        body=Body(bytes_max=None, is_streamed=True, is_direct=True),
        audited_query=("path",),
    ),
    Route(
        "GET",
        "/containers/{name:.+}/export",
        export,
        "container.export",
        CONTAINER,
        is_audited=True,
        is_stream=True,
    ),
)
ROUTES = (
    *_OF_CONTAINERS,
    Route(
        "POST",
        "/commit",
        commit,
        "container.commit",
        in_query("container", "container", lookup_container),
        body=JSON,
        audited_query=("repo", "tag"),
    ),
)
