"""The routes /imagestore/v1: the cluster's image store, for users and for other nodes."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncGenerator
from functools import partial
from http import HTTPStatus
from pathlib import Path

import msgspec
import structlog
from aiohttp import web

from engine.consistency.attempts import Kind
from engine.convert.imagestore import WireStoredImage, stored_images
from engine.fairness.admission import run_in_thread
from engine.gate.call import principal_of
from engine.gate.nodes import node_ref
from engine.gate.policy import Resource
from engine.gate.rights import collection_for, rights_of, state_of
from engine.gate.route import Audience, Consistency, Doc, Place, Route
from engine.gate.targets import created, in_path, listed, whole
from engine.gate.visibility import visibility_of
from engine.http.requests import (
    FRESHNESS,
    STREAMS,
    asked_of,
    attempt_of,
    backend_of,
    body_bytes,
    flag,
    image_backend_of,
    json_response,
)
from engine.images.imageaccess import access_in, images_with, reading_access
from engine.interfaces.storedblobs import SENDS, SENDS_MAX
from engine.listing.lists import list_response
from manager.access.actions import SCHEDULE
from manager.store.images.repositories import blob_in
from proto.access.collections import COLLECTION_PARAMETER, ROOT, collection_of_node
from proto.access.imageaccess import ImageAccess
from proto.errors import (
    CorruptError,
    DeniedError,
    InvalidError,
    NotFoundError,
    RuntimeFailedError,
    SwarmError,
    TooManyRequestsError,
    reason_of,
    with_message,
)
from proto.ids import NodeID
from proto.images.imagestore import Publication, StoreChange
from proto.images.references import is_digest
from proto.images.storenames import STORE_PATH, store_name
from proto.objects import CachedImage, NodeRole
from proto.text import printable

# ruff: noqa: PLC0415 -- A cluster that does not use the store loads none of its code.

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

SEND_WAIT_SECONDS_MAX = 5.0
SEND_SILENCE_SECONDS_MAX = 60.0
_PIECE_BYTES = 512 * 1024
_PUBLISH = "image.publish"
_BINARY = "application/octet-stream"


async def _lookup(request: web.Request, name: str) -> Resource:
    view, name = state_of(request), store_name(name) or name
    tag = None if view is None else view.image_tags.get(name)
    return Resource("image", name=name, collection=ROOT if tag is None else tag.collection)


async def list_all(request: web.Request) -> web.StreamResponse:
    """List the images of the store."""
    visibility = visibility_of(request)
    view = backend_of(request).control().cluster.state()
    rows = await run_in_thread(request, partial(stored_images, view, visibility.shows))
    return await list_response(request, rows, list)


async def publish(request: web.Request) -> web.StreamResponse:
    """Put an image of this node, or of another one, into the store."""
    backend, name, node_id = image_backend_of(request), request.query.get("name", ""), None
    if wanted := request.query.get("node"):
        node = backend.control().nodes.get(node_ref(request, wanted))
        rights_of(request).require(SCHEDULE, collection_of_node(node), f"node {node.name}")
        node_id = node.id
    try:
        access = access_in(request, _collection_to_publish(request, name, node_id), _PUBLISH)
        return json_response(await backend.cluster_images.publish_one(name, node_id, access))
    except SwarmError as error:
        message = f"cannot publish {printable(name, 300)}: {error.message}"
        raise with_message(error, message) from error


class IndexRequest(msgspec.Struct, frozen=True, rename="pascal"):
    """The images of an index: names of the store, best with their digests."""

    images: tuple[str, ...] = ()


async def publish_index(request: web.Request) -> web.StreamResponse:
    """Name the index of some images of the store."""
    wanted = await asked_of(request, IndexRequest)
    publication = await image_backend_of(request).cluster_images.publish_index(
        request.query.get("name", ""),
        wanted.images,
        access_in(request, collection_for(request, _PUBLISH)),
        is_dry_run=flag(request, "dry-run"),
    )
    return json_response(publication)


def _collection_to_publish(request: web.Request, name: str, node_id: NodeID | None) -> str:
    """Return the collection that the request names, or else the one that has the image here."""
    if node_id is None and not request.query.get(COLLECTION_PARAMETER):
        images = images_with(request, reading_access(request, _PUBLISH))
        if images.has(name):
            return images.find(name).collection
    return collection_for(request, _PUBLISH)


async def move(request: web.Request) -> web.StreamResponse:
    """Move an image of this node, and its name in the store, to another collection."""
    backend, name = image_backend_of(request), request.query.get("name", "")
    if not request.query.get(COLLECTION_PARAMETER):
        raise InvalidError("the collection is missing: set ?collection=")
    access = access_in(request, collection_for(request, "image.move"))
    view, images = state_of(request), backend.images.within(access)
    is_stored = view is not None and store_name(name) in view.image_tags
    if is_stored:
        await backend.cluster_images.move_name(store_name(name), access.collection)
    if not is_stored or images.has(name):
        await images.move(name)
    return web.Response(status=HTTPStatus.NO_CONTENT)


async def remove_name(request: web.Request) -> web.StreamResponse:
    """Remove a name from the store; with NAME@DIGEST, forget a missing image."""
    images, name = backend_of(request).control().images, request.match_info["name"]
    try:
        await (images.forget(name) if "@" in name else images.remove_name(name))
    except NotFoundError:
        if not attempt_of(request).is_repeat:
            raise
    return web.Response(status=HTTPStatus.NO_CONTENT)


# --- for other nodes ---


def calling_node(request: web.Request) -> NodeID:
    """Return the node that has sent a request; "" for a manager on a relayed connection."""
    principal = principal_of(request)
    if principal.kind != "node":
        raise DeniedError("only the nodes of the cluster may make this request")
    return NodeID(principal.id)


def calling_manager(request: web.Request) -> NodeID:
    """Return the manager that has sent a request; deny any other caller."""
    node_id = calling_node(request)
    node = backend_of(request).control().cluster.state().nodes.get(node_id)
    if node is None or node.role is not NodeRole.MANAGER:
        raise DeniedError(f"node {node_id} is not a manager of this cluster")
    return node_id


def _is_allowed(request: web.Request, node_id: NodeID, digest: str) -> bool:
    """Tell whether a node is a manager, or has a task or a build that needs a blob."""
    from manager.control.images.usage import may_read

    view = backend_of(request).control().cluster.state()
    node = view.nodes.get(node_id)
    if node is None or node.role is NodeRole.MANAGER:
        return node is not None
    image_digest = request.query.get("image", "")
    if image_backend_of(request).cluster_images.is_granted(node_id, image_digest):
        image = view.images.get(image_digest)
        return image is not None and blob_in(view, image, digest) is not None
    if view.table(CachedImage).count("image", image_digest):
        from manager.control.storage.cache import may_read_cached

        return may_read_cached(view, node_id, image_digest, digest)
    return may_read(view, node_id, image_digest, digest)


async def _readable_blob(request: web.Request) -> str:
    """Return the digest in the path if the caller may read that blob."""
    node_id, digest = calling_node(request), request.match_info["digest"]
    if not is_digest(digest):
        raise InvalidError(f"{printable(digest, 100)} is not a SHA-256 digest")
    if node_id and not _is_allowed(request, node_id, digest):
        # The node may have got its task before this manager has applied that change.
        await request.app[FRESHNESS].is_fresh(backend_of(request))
        if not _is_allowed(request, node_id, digest):
            raise DeniedError(f"node {node_id} has no task that needs this blob")
    return digest


async def send_blob(request: web.Request) -> web.StreamResponse:
    """Send a blob to another node, which verifies it."""
    digest = await _readable_blob(request)
    store = image_backend_of(request).cluster_images
    with contextlib.suppress(NotFoundError, FileNotFoundError):  # It may have another form.
        path = Path(await store.blob_path(digest))
        if path.stat().st_size <= _PIECE_BYTES:
            body = await asyncio.to_thread(path.read_bytes)
            return web.Response(body=body, content_type=_BINARY)
    as_gzip = request.headers.get("Accept-Encoding") == "gzip"
    found = store.blob_pieces(digest, as_gzip=as_gzip)
    # Another manager asks because the bucket has failed it, and must not be asked in turn.
    if found is None and _is_from_worker(request):
        found, as_gzip = store.from_bucket(digest), False
    if found is None:
        raise NotFoundError("blob", digest, "it does not have the blob")
    size, pieces = found
    async with contextlib.aclosing(pieces):
        sends = request.app[SENDS]
        try:
            async with asyncio.timeout(SEND_WAIT_SECONDS_MAX):
                await sends.acquire()
        except TimeoutError:
            raise TooManyRequestsError(f"it is sending {SENDS_MAX} blobs already") from None
        try:
            return await _send_pieces(request, pieces, None if as_gzip else size)
        finally:
            sends.release()


def _is_from_worker(request: web.Request) -> bool:
    backend, node_id = backend_of(request), calling_node(request)
    node = backend.control().cluster.state().nodes.get(node_id) if node_id else None
    return node is not None and node.role is not NodeRole.MANAGER


async def _send_pieces(
    request: web.Request, pieces: AsyncGenerator[bytes], size: int | None
) -> web.StreamResponse:
    """Send a blob, which is compressed if it has no `size`. A failure breaks the connection."""
    response = web.StreamResponse(headers={"Content-Type": _BINARY})
    response.content_length = size
    if size is None:
        response.headers["Content-Encoding"] = "gzip"
    sent, is_complete, digest = 0, False, request.match_info["digest"]
    with request.app[STREAMS].held():
        try:
            async for piece in pieces:
                await response.prepare(request)
                async with asyncio.timeout(SEND_SILENCE_SECONDS_MAX):
                    await response.write(piece)
                sent += len(piece)
            is_complete = size in {None, sent}
        except SwarmError as error:
            if isinstance(error, CorruptError | RuntimeFailedError):
                image_backend_of(request).cluster_images.verify_soon(digest)
            if not response.prepared:
                raise
            log.info("blob_not_sent", digest=digest, error=error.message)
        except OSError as error:
            log.info("blob_not_sent", digest=digest, error=reason_of(error))
            if not isinstance(error, ConnectionError | TimeoutError):
                image_backend_of(request).cluster_images.verify_soon(digest)
    if not is_complete and request.transport is not None:
        request.transport.abort()
    return response


async def file_pieces(path: Path) -> AsyncGenerator[bytes]:
    """Yield the content of a file, which threads read."""
    with await asyncio.to_thread(path.open, "rb") as file:
        while piece := await asyncio.to_thread(file.read, _PIECE_BYTES):
            yield piece


async def verify_blob(request: web.Request) -> web.StreamResponse:
    """Take a node's word that a blob may be damaged, and check it."""
    image_backend_of(request).cluster_images.verify_soon(await _readable_blob(request))
    return web.Response(status=HTTPStatus.ACCEPTED)


async def change(request: web.Request) -> web.StreamResponse:
    """Store a manager's upload, name or report; only the leader can."""
    node_id = calling_manager(request)
    try:
        wanted = msgspec.msgpack.decode(await body_bytes(request), type=StoreChange)
    except msgspec.MsgspecError as error:
        raise InvalidError(f"invalid change of the image store: {error}") from error
    return json_response(await backend_of(request).control().images.apply(node_id, wanted))


async def export(request: web.Request) -> web.StreamResponse:
    """Describe an image of this node for the manager that publishes it."""
    if calling_node(request):
        raise DeniedError("only a manager may ask this, on a relayed connection")
    try:
        access = msgspec.json.decode(request.query.get("access", ""), type=ImageAccess)
    except msgspec.MsgspecError as error:
        raise InvalidError(f"invalid parameter access: {error}") from error
    store = image_backend_of(request).cluster_images
    exported = await store.export(request.query.get("name", ""), access)
    return web.Response(body=msgspec.msgpack.encode(exported), content_type=_BINARY)


_IMAGE_QUERY = {"image": "The digest of the image that has the blob."}

ROUTES = (
    Route(
        "GET",
        f"{STORE_PATH}/images",
        list_all,
        "image.list",
        listed("image"),
        consistency=Consistency.FRESH,
        doc=Doc(
            "List the images in the cluster's store, with their copies and users.",
            response=list[WireStoredImage],
        ),
    ),
    Route(
        "POST",
        f"{STORE_PATH}/publish",
        publish,
        "image.publish",
        created("image", lambda request, _: store_name(request.query.get("name", ""))),
        audited_query=("node", "collection"),
        doc=Doc(
            "Put an image into the cluster's store; respond when a majority of managers has it.",
            query={
                "name": "The name of the image.",
                "node": "The node that has it; by default this one.",
                "collection": "The collection of the name; by default that of the image.",
            },
            response=Publication,
        ),
    ),
    Route(
        "POST",
        f"{STORE_PATH}/indexes",
        publish_index,
        "image.publish",
        created("image", lambda request, _: store_name(request.query.get("name", ""))),
        audited_query=("collection", "dry-run"),
        doc=Doc(
            "Combine images of the store for different platforms under one name.",
            query={
                "name": "The name of the index.",
                "collection": "The collection of the name.",
                "dry-run": "Only return the digest.",
            },
            request=IndexRequest,
            response=Publication,
        ),
    ),
    Route(
        "POST",
        f"{STORE_PATH}/move",
        move,
        "image.move",
        whole("image"),
        consistency=Consistency.STRICT,
        audited_query=("name", "collection"),
        doc=Doc(
            "Move an image of this node, and its name in the store, to another collection.",
            query={"name": "The name or ID of the image.", "collection": "Its new collection."},
            status=HTTPStatus.NO_CONTENT.value,
        ),
    ),
    Route(
        "DELETE",
        f"{STORE_PATH}/names/{{name:.+}}",
        remove_name,
        "image.unpublish",
        in_path("image", "name", _lookup, pins=False, is_exact=True),
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        doc=Doc(
            "Remove a name from the cluster's store; with NAME@DIGEST, forget a missing image.",
            status=HTTPStatus.NO_CONTENT.value,
        ),
    ),
    Route(
        "GET",
        f"{STORE_PATH}/blobs/{{digest}}",
        send_blob,
        "image.transfer",
        whole("image"),
        consistency=Consistency.LOCAL,
        audience=Audience.NODES,
        doc=Doc(
            "Send a blob to a manager, or to a node with a task that needs it.",
            query=_IMAGE_QUERY,
            response=_BINARY,
        ),
        is_stream=True,
    ),
    Route(
        "POST",
        f"{STORE_PATH}/blobs/{{digest}}/verify",
        verify_blob,
        "image.transfer",
        whole("image"),
        audience=Audience.NODES,
        is_audited=False,
        doc=Doc(
            "Have a blob that arrived damaged verified and replaced.",
            query=_IMAGE_QUERY,
            status=HTTPStatus.ACCEPTED.value,
        ),
    ),
    Route(
        "POST",
        f"{STORE_PATH}/changes",
        change,
        "image.transfer",
        whole("image"),
        audience=Audience.NODES,
        is_audited=False,
        doc=Doc(
            "Have the leader record a manager's upload, name or copies.",
            request=_BINARY,
            response=int,
        ),
    ),
    Route(
        "GET",
        f"{STORE_PATH}/export",
        export,
        "image.transfer",
        whole("image"),
        audience=Audience.NODES,
        doc=Doc(
            "Describe an image of this node for the manager that publishes it.",
            query={"name": "The name of the image.", "access": "The caller's rights, as JSON."},
            response=_BINARY,
        ),
        is_stream=True,
    ),
)
