"""Receives a project's data folder for a new volume of this node; see `worker/upload`."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Iterator
from functools import partial

from aiohttp import web

from engine.gate.local.lookup import new_collection
from engine.gate.rights import require_this_node, rights_of
from engine.gate.uploads import upload_of
from engine.http.requests import CLOCK, asked_of, json_response, volume_backend_of
from engine.listing.journal import JOURNAL
from manager.access.backupcommands import require_backup_commands
from proto.errors import ConflictError, ResourceExhaustedError, RuntimeFailedError
from proto.parsing.names import check_volume_name
from proto.system.waiting import closing
from proto.text import system_reason
from proto.validation.fields import Field, check_fields
from proto.validation.mounts import check_backup_labels
from proto.volumes.uploads import UploadFinish, UploadRequest, WireUpload
from worker.diskspace import FULL_ERRNOS, check_reserve, reserve_error, spare_bytes
from worker.images.work import to_the_end
from worker.upload.receiving import Receiver
from worker.upload.staging import Staging
from worker.volume.record import Volume

_BATCH_BYTES = 2 * 1024 * 1024
_FIELDS = (Field("Labels", "labels"),)


class _Upload:
    """The upload that a request names, if its caller may create and use that volume here."""

    def __init__(self, request: web.Request) -> None:
        self.name = request.match_info["name"]
        check_volume_name(self.name)
        self.collection = new_collection(request, "volume.create")
        rights_of(request).require("volume.use", self.collection)
        require_this_node(request)
        self.backend = volume_backend_of(request)
        self.disk = self.backend.volumes.root.parent
        self.staging = Staging(self.backend.volumes, self.name, self.collection)
        self.now = request.app[CLOCK].wall

    def check_unused(self) -> None:
        self.staging.check_name()
        if self.backend.volumes_in_use(self.name).get(self.name):
            raise ConflictError(f"a container uses volume {self.name}: stop it for the upload")

    @contextlib.contextmanager
    def explain_errors(self) -> Iterator[None]:
        try:
            yield
        except ConnectionError:
            raise
        except OSError as error:
            if error.errno in FULL_ERRNOS:
                raise reserve_error(self.disk) from error
            raise RuntimeFailedError(
                f"cannot store the upload of volume {self.name}: {system_reason(error)}"
            ) from error


async def _run[T](function: Callable[[], T]) -> T:
    """A thread has descriptors that its caller closes, so a cancellation waits for it."""
    return await to_the_end(asyncio.to_thread(function))


async def begin(request: web.Request) -> web.StreamResponse:
    """Begin an attempt, and say what earlier ones have left."""
    upload, asked = _Upload(request), await asked_of(request, UploadRequest)
    with upload.explain_errors():
        upload.check_unused()
        received = await _run(upload.staging.measure)
        needed = max(asked.size - received, 0)
        if asked.dry_run:
            return json_response(WireUpload(received, spare_bytes(upload.disk) >= needed))
        check_reserve(upload.disk, needed)
        attempt, files = await _run(partial(upload.staging.begin, upload.now()))
    return json_response(WireUpload(received, True, attempt, files))


async def receive(request: web.Request) -> web.StreamResponse:
    """Take the stream of an attempt."""
    upload, attempt = _Upload(request), request.query.get("attempt", "")
    try:
        with upload.explain_errors():
            with contextlib.closing(upload.staging.open_receiver(attempt, upload.now())) as tree:
                async with closing(upload_of(request)) as stream:
                    await _copy_stream(upload, attempt, stream, tree)
                await _run(tree.finish)
            await _run(partial(upload.staging.complete, attempt, upload.now()))
    except ResourceExhaustedError:
        await _run(upload.staging.discard)  # The node's tasks need the space.
        raise
    return web.Response(status=204)


async def _copy_stream(
    upload: _Upload, attempt: str, stream: AsyncIterator[bytes], tree: Receiver
) -> None:
    """Receive each batch while a thread writes the one before."""

    def write(pieces: list[bytes], now: float) -> None:
        upload.staging.renew(attempt, now)
        check_reserve(upload.disk, sum(map(len, pieces)))
        tree.write(pieces)

    async def settle(writing: asyncio.Future[None]) -> None:
        await writing

    batch = await _read_batch(stream)
    while batch:
        writing = asyncio.get_running_loop().run_in_executor(None, write, batch, upload.now())
        try:
            batch = await _read_batch(stream)
        finally:
            await to_the_end(settle(writing))


async def _read_batch(stream: AsyncIterator[bytes]) -> list[bytes]:
    pieces, size = list[bytes](), 0
    while size < _BATCH_BYTES and (piece := await anext(stream, b"")):
        pieces.append(piece)
        size += len(piece)
    return pieces


async def finish(request: web.Request) -> web.StreamResponse:
    """Make a complete attempt the volume."""
    upload, asked = _Upload(request), await asked_of(request, UploadFinish)
    check_fields(_FIELDS, asked)
    check_backup_labels(asked.labels)
    require_backup_commands(rights_of(request), upload.collection, asked.labels)
    with upload.explain_errors():
        upload.check_unused()
        await _run(partial(upload.staging.release_contents, asked.attempt, upload.now()))
        volume = Volume(
            name=upload.name,
            labels=asked.labels,
            created_at=upload.now(),
            collection=upload.collection,
        )
        upload.check_unused()  # No container can come between this and the next line.
        upload.staging.install(asked.attempt, volume)
        request.app[JOURNAL].volume_changed("create", volume.name, volume.driver, volume.collection)
        await _run(upload.staging.discard)
    return web.Response(status=204)
