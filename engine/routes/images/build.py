"""The routes that build images and manage the build cache. `engine/build` does the work."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import AsyncGenerator, Collection, Sequence
from http import HTTPStatus

import msgspec
import structlog
from aiohttp import web

from engine.build.handover import RELAY_PATH, opened_builder
from engine.build.link import Head, Operation, Outcome, Tasks, socket_pair, until_closed
from engine.build.placement import labelled_builder
from engine.convert.common import Json
from engine.gate.call import CALL, note_failure
from engine.gate.rights import rights_of
from engine.gate.route import UPLOAD, Doc, Route
from engine.gate.targets import whole
from engine.gate.uploads import upload_of
from engine.http.requests import BACKEND, STREAMS, asked_of, backend_of, json_response
from engine.http.transport.frames import JSON_LINES_TYPE, error_line
from engine.http.transport.takeover import Answered, detached
from manager.access.actions import SCHEDULE
from manager.access.rights import Rights
from proto.access.collections import collection_of_node
from proto.deployments.buildwire import PIECE_BYTES
from proto.errors import DeniedError, SwarmError, UnavailableError
from proto.objects import Node

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

FRAMES_TYPE = "application/vnd.swarm.build-frames"
_FRAMES = f"HTTP/1.1 200 OK\r\nContent-Type: {FRAMES_TYPE}\r\n\r\n".encode()
_UPGRADED = b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: h2c\r\n\r\n"
_PASSED_HEADERS = (
    "x-registry-config",
    "x-docker-expose-session-uuid",
    "x-docker-expose-session-sharedkey",
)


def _chosen_node(request: web.Request) -> tuple[Node | None, str]:
    """Return the node that `builder` or the label chooses, None for this one; and a warning."""
    backend, wanted = backend_of(request), request.query.get("builder", "")
    if wanted == "self" or not (wanted or backend.is_manager):
        return None, ""
    control, rights = backend.control(), rights_of(request)
    if not wanted:
        nodes = [node for node in control.nodes.all() if _may_build(rights, node)]
        return labelled_builder(nodes, backend.node_id)
    node = control.nodes.get(wanted)
    if node.id == backend.node_id:
        return None, ""
    rights.require(SCHEDULE, collection_of_node(node), f"node {node.name}")
    return node, ""


def _may_build(rights: Rights, node: Node) -> bool:
    """Tell whether the label of a node moves the caller's builds there."""
    return rights.is_admin or rights.may_schedule(node)


def _cache_of(request: web.Request, action: str) -> tuple[str, ...]:
    """Return the collections on whose build cache the caller has an action."""
    rights = rights_of(request)
    return () if rights.is_admin and request[CALL].is_restricted else rights.collections(action)


def _head_of(
    request: web.Request, operation: Operation, *, warning: str = "", early: bytes = b""
) -> Head:
    call, headers = request[CALL], request.headers
    return Head(
        operation=operation,
        caller=f"{call.principal.kind}:{call.principal.id}",
        is_restricted=call.is_restricted,
        query={name: [*map(_well_formed, request.query.getall(name))] for name in request.query},
        headers={name: _well_formed(headers[name]) for name in _PASSED_HEADERS if name in headers},
        early=early,
        warning=warning,
        listed=_cache_of(request, "build.list"),
        pruned=_cache_of(request, "build.prune"),
    )


def _well_formed(text: str) -> str:
    return text.encode(errors="replace").decode()


def _note_outcome(request: web.Request, outcome: Outcome) -> None:
    if outcome.tags:
        request[CALL].details = {"tags": ",".join(outcome.tags)}
    if outcome.error:
        note_failure(request)


async def _hand_over(
    request: web.Request,
    operation: Operation,
    response_head: bytes,
    tags: Collection[str] | None = None,
) -> web.StreamResponse:
    """Give the request's connection to a builder."""
    node, warning = (None, "") if operation == "relayed" else _chosen_node(request)
    with request.app[STREAMS].held():
        async with (
            opened_builder(request, node, tags) as builder,
            detached(request) as (client, early),
        ):
            is_upgrade = response_head is _UPGRADED
            request[CALL].status = HTTPStatus.SWITCHING_PROTOCOLS if is_upgrade else HTTPStatus.OK
            try:
                await asyncio.get_running_loop().sock_sendall(client, response_head)
                head = _head_of(request, operation, warning=warning, early=early)
                _note_outcome(request, await builder.run(head, client))
            except (SwarmError, ConnectionError) as error:
                # The response has begun, so the client only sees its connection end.
                log.info("build_connection_lost", path=request.path, reason=repr(error))
                note_failure(request)
            finally:
                with contextlib.suppress(OSError):  # The client may have gone.
                    client.shutdown(socket.SHUT_RDWR)
                client.close()
    return Answered()


async def build_native(request: web.Request) -> web.StreamResponse:
    """Build for `swarm build`."""
    return await _hand_over(request, "native", _FRAMES, request.query.getall("t", ()))


async def grpc(request: web.Request) -> web.StreamResponse:
    """Turn the connection into one with BuildKit's gRPC API."""
    return await _hand_over(request, "grpc", _UPGRADED)


async def session(request: web.Request) -> web.StreamResponse:
    """Turn the connection into one on which the builder calls the client."""
    return await _hand_over(request, "session", _UPGRADED)


async def relayed(request: web.Request) -> web.StreamResponse:
    """Connect a manager with this node's builder."""
    if not request[CALL].via:
        raise DeniedError(f"only a manager may call {RELAY_PATH}: use /build/v1?builder=NODE")
    return await _hand_over(request, "relayed", _FRAMES)


async def build(request: web.Request) -> web.StreamResponse:
    """Build from an uploaded or remote context, and send the output as lines of JSON."""
    lines = _build_output(request)
    async with contextlib.aclosing(lines):
        with request.app[STREAMS].held():
            first = await anext(lines, b"")  # An error before any output gets its own status.

        async def all_lines() -> AsyncGenerator[bytes]:
            yield first
            async for piece in lines:
                yield piece

        response = web.StreamResponse()
        response.content_type = JSON_LINES_TYPE
        return await request.app[STREAMS].send(request, response, all_lines())


async def _build_output(request: web.Request) -> AsyncGenerator[bytes]:
    tags = request.query.getall("t", ())
    node, warning = _chosen_node(request)
    own, other = socket_pair()

    async def run() -> Outcome:
        try:
            async with opened_builder(request, node, tags) as builder:
                head = _head_of(request, "classic", warning=warning)
                return await until_closed(builder.run(head, other), _upload(request, own))
        finally:
            other.shutdown(socket.SHUT_RDWR)

    has_begun = False
    with own, other:
        async with Tasks() as tasks:
            running = tasks.start(run())
            while data := await asyncio.get_running_loop().sock_recv(own, PIECE_BYTES):
                has_begun = True
                yield data
            try:
                outcome = await running
                _note_outcome(request, outcome)
                outcome.check()
            except SwarmError as error:
                if not has_begun:
                    raise
                note_failure(request)
                yield error_line(error.message)


async def _upload(request: web.Request, sink: socket.socket) -> None:
    """Pass the body on. This ends only by an error, so a broken upload never looks complete."""
    loop = asyncio.get_running_loop()
    with contextlib.suppress(BrokenPipeError):  # The builder has ended, and reports why.
        async for piece in upload_of(request):
            await loop.sock_sendall(sink, piece)
            await asyncio.sleep(0)  # Nothing else here waits while both sides keep up.
        sink.shutdown(socket.SHUT_WR)
    await loop.create_future()


async def _ask(request: web.Request, operation: Operation, node: Node | None) -> Sequence[Json]:
    """Make a request without a client connection; a node that has never built is not asked."""
    builds = getattr(backend_of(request), "builds", None)  # A backend need not have a builder.
    if node is None and (builds is None or not builds.has_cache):
        return ()
    async with opened_builder(request, node, ()) as builder:
        outcome = await builder.run(_head_of(request, operation))
    outcome.check()
    return outcome.records


async def own_cache_records(request: web.Request) -> Sequence[Json]:
    """List this node's build cache, as far as the caller may; nothing without a builder."""
    if not _cache_of(request, "build.list"):
        return ()
    try:
        return await _ask(request, "usage", None)
    except UnavailableError as error:
        log.warning("build_cache_not_listed", reason=error.message)
        return ()


async def cache_usage(request: web.Request) -> web.StreamResponse:
    """List the cache of the node that builds."""
    return json_response(await _ask(request, "usage", _chosen_node(request)[0]))


async def prune(request: web.Request) -> web.StreamResponse:
    """Remove entries of the cache of the node that builds."""
    removed = await _ask(request, "prune", _chosen_node(request)[0])
    return json_response(
        {
            "CachesDeleted": [record["ID"] for record in removed],
            "SpaceReclaimed": sum(record["Size"] for record in removed),
        }
    )


class PlatformsRequest(msgspec.Struct, frozen=True, rename="pascal"):
    """The platforms that a stack file names for a service, and its placement constraints."""

    platforms: tuple[str, ...] = ()
    constraints: tuple[str, ...] = ()


async def choose_platforms(request: web.Request) -> web.StreamResponse:
    """Tell for which platforms, and on which nodes, to build the image of a service."""
    from engine.build.platforms import plan_platforms  # noqa: PLC0415 -- only for stacks from source

    wanted = await asked_of(request, PlatformsRequest)
    backend, rights = backend_of(request), rights_of(request)
    # This manager builds also for callers who may not see it.
    own = request.app[BACKEND].control().nodes.get(backend.node_id)
    plan = plan_platforms(
        [node for node in backend.control().nodes.all() if _may_build(rights, node)],
        _chosen_node(request)[0] or own,
        wanted.platforms,
        wanted.constraints,
    )
    return json_response(plan)


async def cancel(request: web.Request) -> web.StreamResponse:
    """Cancel the caller's build that was started with this `buildid`, if it still runs."""
    await _ask(request, "cancel", _chosen_node(request)[0])
    return web.Response()


_BUILD = whole("build")
_BUILDER = (
    "The node that builds; `self` is this one. By default, the label `swarm.builder` decides."
)

ROUTES = (
    Route(
        "POST",
        "/build",
        build,
        "build.create",
        _BUILD,
        body=UPLOAD,
        audited_query=("t", "builder", "collection"),
    ),
    Route("POST", "/build/cancel", cancel, "build.create", _BUILD, audited_query=("id",)),
    Route("POST", "/build/prune", prune, "build.prune", _BUILD, audited_query=("all", "builder")),
    Route("POST", "/grpc", grpc, "build.create", _BUILD, is_stream=True),
    Route("POST", "/session", session, "build.create", _BUILD, is_stream=True),
    Route(
        "POST",
        "/build/v1",
        build_native,
        "build.create",
        _BUILD,
        audited_query=("t", "builder", "collection"),
        doc=Doc(
            "Turn the connection into a build that asks the client for changed files and secrets.",
            query={
                "t": "A name for the image; may be repeated.",
                "builder": _BUILDER,
                "collection": "The collection of the image and of the cache.",
            },
            response=FRAMES_TYPE,
        ),
        is_stream=True,
    ),
    Route(
        "POST",
        "/build/v1/platforms",
        choose_platforms,
        "build.create",
        _BUILD,
        is_audited=False,
        doc=Doc(
            "Choose the platforms of a service's image, and the node that builds each.",
            query={"collection": "The collection of the image."},
            request=PlatformsRequest,
            response="application/json",
        ),
    ),
    Route(
        "GET",
        "/build/v1/cache",
        cache_usage,
        "build.list",
        _BUILD,
        doc=Doc(
            "List the build cache, in the form of `BuildCache` in `/system/df`.",
            query={"builder": _BUILDER},
            response="application/json",
        ),
    ),
    Route(
        "POST",
        RELAY_PATH,
        relayed,
        "build.relay",
        _BUILD,
        doc=Doc("Connect a manager with this node's builder.", response=FRAMES_TYPE),
        is_stream=True,
    ),
)
