"""Replaces the database of advisories. The old one stays until a majority has the whole new one."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from pathlib import Path

import msgspec
import structlog

from manager.controllers.images.files import StoredFiles
from manager.controllers.scanning.child import run_job, scratch_in
from manager.controllers.scanning.jobs import ARCHIVE_BYTES_MAX, OUTPUT, ImportAdvisories
from manager.scanning.state import DEFAULT_URLS, check_urls, database_of
from proto.errors import InvalidError, SwarmError, with_message
from proto.images.scanchanges import RecordDatabase, RecordFailure, ScanChange
from proto.objects import VulnDatabase
from worker.diskspace import check_reserve
from worker.images.blobs.verify import in_blob_thread

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


class Updates:
    """Updates the database through this manager, one update at a time."""

    def __init__(self, files: StoredFiles, root: Path) -> None:
        """Use `root` for temporary files."""
        self._files = files
        self._root = root
        self._lock = asyncio.Lock()

    async def download(self, urls: Sequence[str] = ()) -> None:
        """Import archives from URLs; by default from the configured ones, and record a failure."""
        view = self._files.manager().store.view()
        check_urls(urls)
        job = ImportAdvisories(urls=tuple(urls) or database_of(view).urls or DEFAULT_URLS)
        try:
            async with self._lock, scratch_in(self._root) as scratch:
                await self._import(job, scratch)
        except SwarmError as error:
            log.warning("advisories_not_downloaded", error=error.message)
            if not urls:
                await self._files.tell_leader(ScanChange(RecordFailure(error.message)))
            raise _not_updated(error) from error

    async def upload(
        self, body: AsyncIterator[bytes], files: Sequence[tuple[str, int | None]]
    ) -> None:
        """Import archives that follow each other in a stream; see `_receive`."""
        try:
            async with scratch_in(self._root) as scratch:
                received = await _receive(body, files, scratch)
                async with self._lock:
                    await self._import(ImportAdvisories(files=received), scratch)
        except SwarmError as error:
            raise _not_updated(error) from error

    async def _import(self, job: ImportAdvisories, scratch: Path) -> None:
        result = await run_job(job, scratch)
        described = msgspec.json.decode(
            await asyncio.to_thread(result.read_bytes), type=VulnDatabase
        )
        data = await self._files.add_data(scratch / OUTPUT)
        database = msgspec.structs.replace(described, images=(data.id,))
        await self._files.tell_leader(ScanChange(RecordDatabase(database)))
        log.info("advisories_imported", advisories=database.advisories, digest=data.id)


def _not_updated(error: SwarmError) -> SwarmError:
    return with_message(error, f"the advisories were not updated: {error.message}")


def _append(path: Path, data: bytes) -> None:
    check_reserve(path.parents[1], len(data))
    with path.open("ab") as file:
        file.write(data)


async def _receive(
    body: AsyncIterator[bytes], files: Sequence[tuple[str, int | None]], scratch: Path
) -> tuple[tuple[str, str], ...]:
    """Split a stream into files with these names and sizes; one without a size takes the rest."""
    too_large = InvalidError(f"an archive may have at most {ARCHIVE_BYTES_MAX >> 30} GiB")
    if any((size or 0) > ARCHIVE_BYTES_MAX for _, size in files):
        raise too_large
    check_reserve(scratch.parent, sum(size or 0 for _, size in files))
    received, rest = [], b""

    async def write(path: Path, data: bytes) -> None:
        await in_blob_thread(lambda _: _append(path, data), scratch.parent)

    for number, (name, size) in enumerate(files):
        path, left = scratch / f"upload-{number}", ARCHIVE_BYTES_MAX if size is None else size
        await write(path, b"")
        while left and (rest := rest or await anext(body, b"")):
            piece, rest = rest[:left], rest[left:]
            await write(path, piece)
            left -= len(piece)
        if size is not None and left:
            raise InvalidError(f"the upload of {name} ended {left} bytes early")
        received.append((name, str(path)))
    if rest or await anext(body, b""):
        raise (
            too_large if files[-1][1] is None else InvalidError("the upload is longer than stated")
        )
    return tuple(received)
