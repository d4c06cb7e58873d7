"""The handlers of the routes for the image store's bucket."""

from __future__ import annotations

import ssl
from functools import partial
from http import HTTPStatus

import msgspec
from aiohttp import web

from engine.convert.storage import WireBucket, WireStorage
from engine.fairness.admission import run_in_thread
from engine.http.requests import (
    RNG,
    backend_of,
    body_bytes,
    body_decoder,
    flag,
    image_backend_of,
    json_response,
)
from engine.routes.images.imagestore import calling_manager
from manager.control.storage import bucket as changes
from manager.store import View
from manager.store.images.bucket import pending_images, progress_of, storage_of
from manager.store.images.copies import is_available, managers_of
from manager.store.levels import check_storable
from proto.errors import InvalidError
from proto.images.bucket import BucketChange, BucketReport
from proto.monitoring.checks import some_of
from proto.objects import StorageSettings


async def inspect(request: web.Request) -> web.StreamResponse:
    """Describe the storage, and the progress of a move."""
    view = backend_of(request).control().view()
    return json_response(await run_in_thread(request, partial(_described, view)))


def _described(view: View) -> WireStorage:
    settings = storage_of(view)
    progress = progress_of(view, settings or StorageSettings(id="", is_leaving=True))
    is_local = settings is None or settings.is_leaving
    state = "ready"
    if progress.images_done < progress.images:
        state = "moving"
    elif settings is not None and settings.is_leaving:
        state = "cleaning"
    return WireStorage(
        type="local" if is_local else "s3",
        state=state,
        images=progress.images,
        images_done=progress.images_done,
        size=progress.size_bytes,
        size_done=progress.bytes_done,
        problems=[] if settings is None else _problems(view, settings),
        s3=None if settings is None else _bucket(settings),
    )


def _bucket(settings: StorageSettings) -> WireBucket:
    bucket = settings.bucket
    return WireBucket(
        endpoint=bucket.endpoint,
        bucket=bucket.name,
        region=bucket.region,
        prefix=settings.prefix,
        folder=settings.folder,
        access_key=bucket.access_key,
        virtual_hosted=bucket.is_virtual_hosted,
        has_certificate_authority=bool(bucket.ca_pem),
        cache_size=settings.cache_bytes,
        is_restored=settings.is_restored,
    )


def _problems(view: View, settings: StorageSettings) -> list[str]:
    pending, managers = pending_images(view, settings), managers_of(view)
    found = [settings.problem] if settings.problem else []
    lost = [f"{row.name}@{row.id[:19]}" for row in pending if not is_available(row, managers)]
    if lost:
        found.append(f"neither the bucket nor a manager has all of {some_of(sorted(lost))}")
    problems = {node_id: text for image in pending for node_id, text in image.problems.items()}
    return found + sorted(
        f"manager {node.name} cannot store images: {text}"
        for node_id, text in problems.items()
        if (node := view.nodes.get(node_id)) is not None
    )


async def use_bucket(request: web.Request) -> web.StreamResponse:
    """Check a bucket, and store its settings; the leader then moves the images there."""
    backend, change = image_backend_of(request), await body_decoder(BucketChange)(request)
    wanted = await _claim_bucket(request, change)
    if wanted.is_leaving and storage_of(backend.control().view()) is None:
        wanted = await _claim_bucket(request, change)  # The move to the disks has just ended.
    await backend.control().transact(lambda tx: changes.use_bucket(tx, wanted))
    return web.Response(status=HTTPStatus.NO_CONTENT)


async def _claim_bucket(request: web.Request, change: BucketChange) -> StorageSettings:
    backend = image_backend_of(request)
    view = backend.control().view()
    wanted = changes.wanted_settings(storage_of(view), change, request.app[RNG])
    check_storable(wanted, view.feature_level)
    if wanted.bucket.ca_pem:
        try:
            ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(
                cadata=wanted.bucket.ca_pem
            )
        except ssl.SSLError, TypeError, ValueError:
            raise InvalidError("the CA file has no valid PEM certificate") from None
    await backend.cluster_images.claim_bucket(view, wanted)
    return wanted


async def use_disks(request: web.Request) -> web.StreamResponse:
    """Begin to move the images back to the managers' disks."""
    is_forced = flag(request, "force")
    await (
        backend_of(request)
        .control()
        .transact(lambda tx: changes.leave_bucket(tx, is_forced=is_forced))
    )
    return web.Response(status=HTTPStatus.NO_CONTENT)


async def report(request: web.Request) -> web.StreamResponse:
    """Store what a manager has uploaded, or has found to be lost."""
    calling_manager(request)
    try:
        found = msgspec.msgpack.decode(await body_bytes(request), type=BucketReport)
    except msgspec.MsgspecError as error:
        raise InvalidError(f"invalid report about the bucket: {error}") from error
    await image_backend_of(request).cluster_images.note_bucket(found)
    return json_response(0)
