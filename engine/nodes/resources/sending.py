"""A manager's side: sends a request with the parameter `node` to that node, with a mandate."""

from __future__ import annotations

import asyncio
import contextlib
import re
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable
from http import HTTPStatus
from typing import Any

import msgspec
import structlog
from aiohttp import web
from aiohttp.typedefs import Handler

from engine.audit.trail import find_named_resource
from engine.fairness.admission import count_stream
from engine.gate.authorize import decoded_body, find_visible
from engine.gate.call import CALL, MANDATE_HEADER, declared
from engine.gate.local.lookup import refuse_replicated_mounts
from engine.gate.mandate import ClusterNetwork, ImageToReview, Mandate, header_of, mandate_for
from engine.gate.nodes import NODE, node_ref, node_resource
from engine.gate.policy import Resource
from engine.gate.rights import collection_for, rights_of
from engine.gate.route import ALL_NODES, NODE_PARAMETER, Place
from engine.gate.targets import Scope
from engine.gate.visibility import visibility_of
from engine.http.requests import (
    BACKEND,
    backend_of,
    body_bytes,
    image_backend_of,
    json_response,
    relay_backend_of,
)
from engine.http.terminals.commands import container_of_command
from engine.images.imageaccess import access_in
from engine.nodes.relay.client import NodeResponse, send_request
from engine.nodes.relay.relay import relayed_to
from engine.nodes.relay.relayresponse import passed_back
from engine.nodes.resources.receiving import REVIEW_STATUS
from manager.access.places import collection_of_service
from manager.access.quotas import allowances_of
from manager.access.rights import Rights
from manager.trust.policies import policies_for
from proto.errors import (
    InvalidError,
    NotFoundError,
    SwarmError,
    UnavailableError,
    reason_of,
)
from proto.images.references import parse_reference
from proto.objects import Node, StandaloneSpec
from worker.network.addressing import endpoints_of

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

replace = msgspec.structs.replace

UNREACHABLE_HEADER = "Swarm-Unreachable-Nodes"
NODE_SECONDS_MAX = 5.0
"""How long a request for all nodes waits for one of them."""
NODES_AT_ONCE_MAX = 32

_SENT_HEADERS = ("Accept", "Content-Type", "X-Registry-Auth")
_CONTAINER_ID = re.compile(r"[0-9a-f]{12,64}")
_VOLUMES, _CONTAINERS = "/volumes", "/containers/json"


async def sent_to_named_node(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Let the node in the query answer a request, be it this one or another."""
    reference = request.query[NODE_PARAMETER]
    if reference == ALL_NODES:
        return await _listed_everywhere(request, handler)
    if not reference:
        raise InvalidError(f"the parameter {NODE_PARAMETER} is empty: name a node, or omit it")
    backend = relay_backend_of(request)
    if node_ref(request, reference) == backend.node_id:
        return await _answered_here(request, handler)
    if request[CALL].is_restricted:
        reference = (await find_visible(request, NODE, reference)).id
    node = backend.control().nodes.get(reference)
    if node.id == backend.node_id:
        return await _answered_here(request, handler)
    return await _answered_there(request, node)


async def _answered_there(request: web.Request, node: Node) -> web.StreamResponse:
    route, names = declared(request), request.match_info
    if route.resource.scope is Scope.EXISTING and route.resource.kind == "container":
        name = container_of_command(names["id"]) if "id" in names else names.get("name", "")
        await _note_container(request, node, name)
    if route.resource.scope is Scope.LISTED:
        visibility_of(request)  # The node applies it.
    if route.action == "image.create" and not request.query.get("fromImage"):
        raise InvalidError("another node can only pull an image: import it on that node's socket")
    count_stream(request)
    body = await decoded_body(request, route)
    mandate = _prepared(request, _mandate(request, node), body)
    if route.action == "container.create" and body is not None:
        response = await _created(request, node, mandate, body)
        text = response.body if isinstance(response, web.Response) else None
        is_unnamed = response.status == HTTPStatus.CREATED and not request.query.get("name")
        if is_unnamed and isinstance(text, bytes):
            await _note_container(request, node, _decoded(text, _Named).id)
        return response
    is_upload = route.body.is_streamed and route.action == "volume.create"
    if route.place is Place.TASK_NODE or is_upload:
        connection = await relay_backend_of(request).connect_node_by_id(node.id)
        return await relayed_to(request, connection, {MANDATE_HEADER: header_of(mandate)})
    async with _repeated(request, node, mandate) as answer:
        return await passed_back(request, answer)


async def _answered_here(request: web.Request, handler: Handler) -> web.StreamResponse:
    call, target = request[CALL], declared(request).resource
    if call.started_at and target.scope is Scope.EXISTING:
        call.resource = await find_named_resource(request, declared(request), None)
    return await handler(request)


class _Named(msgspec.Struct, rename="pascal"):
    id: str
    name: str = ""


async def _note_container(request: web.Request, node: Node, reference: str) -> None:
    """Ask a node for the name of a container with this ID, if the audit log follows the request."""
    call = request[CALL]
    if not call.started_at or not _CONTAINER_ID.fullmatch(reference):
        return
    with contextlib.suppress(SwarmError, TimeoutError):  # The record then has the ID.
        async with asyncio.timeout(NODE_SECONDS_MAX):
            target = f"/containers/{reference}/json?{NODE_PARAMETER}={node.id}"
            found = await fetched(request, node, target, _Named)
        call.resource = Resource("container", found.id[:64], found.name.removeprefix("/"))


def _mandate(request: web.Request, node: Node, rights: Rights | None = None) -> Mandate:
    """Return the caller's rights on a node, or the given ones."""
    rights = rights_of(request) if rights is None else rights
    return mandate_for(rights, may_schedule=rights.may_schedule(node))


def _prepared(request: web.Request, mandate: Mandate, body: Any) -> Mandate:
    """Add what the handler of a request would look up in the cluster's state."""
    action, view = declared(request).action, request.app[BACKEND].control().view()
    match action:
        case "container.create" if body is not None:
            collection = collection_for(request, action, body.spec.labels)
            refuse_replicated_mounts(request, body.spec)
            return replace(
                mandate,
                collection=collection,
                networks=_networks_of(request, body.spec),
                allowances=allowances_of(view, collection),
                needs_review=bool(policies_for(view, collection)),
            )
        case "volume.create" if body is not None or "name" in request.match_info:
            labels = (body and body.Labels) or {}  # The routes of uploads have no such body.
            return replace(mandate, collection=collection_for(request, action, labels))
        case "volume.move" | "image.create":
            creating = action.replace("move", "create")
            return replace(mandate, collection=collection_for(request, creating))
        case "container.update":
            return replace(mandate, allowances=allowances_of(view))
        case "container.start" | "container.restart":
            ports = (
                (str(port.protocol), port.published_port, collection_of_service(service))
                for service in view.services
                for port in service.endpoint.ports
            )
            return replace(mandate, ports=tuple(ports))
        case _:
            return mandate


def _networks_of(request: web.Request, spec: StandaloneSpec) -> dict[str, ClusterNetwork]:
    found = {}
    for name in filter(None, endpoints_of(spec)):
        with contextlib.suppress(NotFoundError):  # It may be the node's own.
            network = backend_of(request).control().networks.get(name)
            found[name] = ClusterNetwork(network.id, network.spec.name, network.collection)
    return found


async def _created(
    request: web.Request, node: Node, mandate: Mandate, body: Any
) -> web.StreamResponse:
    """Create a container. With image policies, the node first says which image it would use."""
    store, name, digest = image_backend_of(request).cluster_images, body.spec.image, ""
    if mandate.may_schedule:
        with contextlib.suppress(InvalidError):  # It may be an image's ID.
            digest = await store.digest_of(name, access_in(request, mandate.collection, node=node))
    if digest:
        mandate = replace(mandate, stored_image=parse_reference(name).with_digest(digest).familiar)
    with store.granted(node.id, digest) if digest else contextlib.nullcontext():
        async with _repeated(request, node, mandate) as answer:
            if answer.status != REVIEW_STATUS:
                return await passed_back(request, answer)
            image = _decoded(await answer.read(), ImageToReview)
        from engine.images.trust.containers import check_remote  # noqa: PLC0415 -- only with policies

        warnings = await check_remote(request, name, image, mandate.collection)
        mandate = replace(mandate, admitted_image=image.id, warnings=tuple(warnings))
        async with _repeated(request, node, mandate) as answer:
            if answer.status == REVIEW_STATUS:
                raise UnavailableError(f"the image has changed on node {node.name}: try again")
            return await passed_back(request, answer)


def _decoded[T](body: bytes, kind: type[T]) -> T:
    try:
        return msgspec.json.decode(body, type=kind)
    except msgspec.DecodeError, RecursionError:
        raise UnavailableError("the node has sent an invalid response") from None


@contextlib.asynccontextmanager
async def _asked(
    request: web.Request, node: Node, mandate: Mandate, method: str, target: str, *, body: bytes
) -> AsyncIterator[NodeResponse]:
    backend = relay_backend_of(request)
    headers = {name: request.headers[name] for name in _SENT_HEADERS if name in request.headers}
    headers |= {MANDATE_HEADER: header_of(mandate), **request[CALL].voucher(backend.node_id)}
    connection = await backend.connect_node_by_id(node.id)
    async with send_request(connection, method, target, headers, body) as answer:
        yield answer


@contextlib.asynccontextmanager
async def _repeated(
    request: web.Request, node: Node, mandate: Mandate
) -> AsyncIterator[NodeResponse]:
    """Send the client's own request to a node."""
    target, body = request.rel_url.raw_path_qs, await body_bytes(request)
    async with _asked(request, node, mandate, request.method, target, body=body) as answer:
        yield answer


async def fetched[T](
    request: web.Request, node: Node, target: str, kind: type[T], *, rights: Rights | None = None
) -> T:
    """Return the JSON of another node's response to a GET request on behalf of the caller.

    With other `rights`, the result must not be passed on to the caller.

    Raises:
        SwarmError: it cannot be reached, or has responded with an error.
    """
    mandate = _mandate(request, node, rights)
    async with _asked(request, node, mandate, "GET", target, body=b"") as answer:
        if answer.status != HTTPStatus.OK:
            raise UnavailableError(f"node {node.name} has responded with status {answer.status}")
        return _decoded(await answer.read(), kind)


async def stream_response(
    request: web.Request, node: Node, target: str, body: bytes, *, rights: Rights
) -> AsyncGenerator[bytes]:
    """Yield another node's response to a POST request, which is made with the given rights.

    Raises:
        SwarmError: it cannot be reached, or has responded with an error.
    """
    mandate = _mandate(request, node, rights)
    async with _asked(request, node, mandate, "POST", target, body=body) as answer:
        if answer.status != HTTPStatus.OK:
            raise UnavailableError(f"it has responded with status {answer.status}")
        async with contextlib.aclosing(answer.pieces()) as pieces:
            async for piece in pieces:
                yield piece


async def gathered[T](
    nodes: Iterable[Node], ask: Callable[[Node], Awaitable[T]]
) -> tuple[dict[str, T], list[str]]:
    """Ask many nodes; return their results by ID, and the IDs of those without one."""
    free, found, unreachable = asyncio.Semaphore(NODES_AT_ONCE_MAX), dict[str, T](), list[str]()

    async def ask_one(node: Node) -> None:
        try:
            async with free, asyncio.timeout(NODE_SECONDS_MAX):
                found[node.id] = await ask(node)
        except (SwarmError, TimeoutError) as error:
            log.debug("node_not_reached", node_id=node.id, reason=reason_of(error))
            unreachable.append(node.id)

    await asyncio.gather(*map(ask_one, nodes))
    return found, sorted(unreachable)


class _Volumes(msgspec.Struct, rename="pascal"):
    volumes: list[dict[str, Any]]
    warnings: list[str] | None = None


async def _listed_everywhere(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Join the lists of all nodes that the caller may see."""
    path, backend = declared(request).path, backend_of(request)
    if path not in {_VOLUMES, _CONTAINERS}:
        raise InvalidError(f"{NODE_PARAMETER}={ALL_NODES} works only for lists: name one node")
    nodes = list(visibility_of(request).rows(backend.control().nodes.all(), node_resource))
    own = await handler(request)  # This also rejects a wrong filter.
    assert isinstance(own, web.Response)
    kind: Any = _Volumes if path == _VOLUMES else list[dict[str, Any]]

    async def ask(node: Node) -> Any:
        return await fetched(request, node, request.rel_url.raw_path_qs, kind)

    lists, unreachable = await gathered((n for n in nodes if n.id != backend.node_id), ask)
    assert isinstance(own.body, bytes)
    lists[backend.node_id] = _decoded(own.body, kind)
    rows = [
        row | {"NodeID": node_id}
        for node_id, found in sorted(lists.items())
        for row in (found.volumes if path == _VOLUMES else found)
    ]
    if path == _VOLUMES:
        from engine.nodes.resources.volumeuse import add_use  # noqa: PLC0415 -- only for this list

        rows = await add_use(request, rows, unreachable)
        warnings = [text for found in lists.values() for text in found.warnings or ()]
        response = json_response(_Volumes(rows, warnings or None))
    else:
        response = json_response(rows)
    response.headers[UNREACHABLE_HEADER] = ",".join(unreachable)
    return response
