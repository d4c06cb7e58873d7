"""A target in a bucket, through the S3 client that the image store uses too.

It needs four operations: ListObjectsV2, GetObject, PutObject and DeleteObject. It names no version
and no ACL, ignores ETags, and sends Content-MD5, so it needs no setting for any provider.
"""

from __future__ import annotations

import asyncio
import os
import posixpath
import tempfile
from collections.abc import AsyncIterator
from functools import lru_cache, partial
from http import HTTPStatus
from typing import BinaryIO

from msgspec.structs import replace

from manager.backups.targets.s3errors import explain_s3_error, is_s3_outage
from manager.controllers.backups.backends.base import Chunk, describe_failure
from manager.controllers.backups.backends.outages import Retrier
from manager.controllers.backups.layout import is_foreign
from manager.controllers.s3 import calls
from manager.controllers.s3.client import S3Client
from proto.errors import ProviderError, reason_of
from proto.images.bucket import REGION_DEFAULT
from proto.objects.storage import Bucket
from proto.system.linux import memfd_create
from proto.system.waiting import run_together
from worker.backups.activity import note_progress

_UPLOADS_MAX = 3
"""A file is buffered whole, since its checksums precede it. restic's have about 16 MiB."""
_IN_MEMORY_BYTES_MAX = 32 << 20
_SPOOL_DIRECTORY = "/var/tmp"  # noqa: S108 -- for a file without a name; /tmp may be in memory
_DELETERS = 4


@lru_cache(1)
def _get_client(_loop: asyncio.AbstractEventLoop) -> S3Client:
    return S3Client()


def _open_buffer(size: int) -> BinaryIO:
    if size <= _IN_MEMORY_BYTES_MAX:
        return os.fdopen(memfd_create("upload"), "wb")
    return tempfile.TemporaryFile(dir=_SPOOL_DIRECTORY)


class S3Backend:
    """The `Backend` for a prefix in a bucket."""

    chunk_bytes = 6 << 20

    def __init__(self, bucket: Bucket, root: str, retrier: Retrier | None = None) -> None:
        """Use `root`, which is the bucket's name and the prefix; `retrier` repeats uploads."""
        self._retrier = retrier or Retrier(is_enabled=False)
        name, _, self._prefix = root.partition("/")
        self._bucket = replace(bucket, name=name, region=bucket.region or REGION_DEFAULT)
        self._uploads = asyncio.Semaphore(_UPLOADS_MAX)

    def _build_key(self, *parts: str) -> str:
        return posixpath.join(self._prefix, *parts)

    async def _call(self, operation: calls.Operation) -> calls.Result:
        client = _get_client(asyncio.get_running_loop())
        result = await client.run_patiently(self._bucket, operation, note_progress)
        if result.failure in {"", "missing"}:
            note_progress()
        return result

    def _describe(self, verb: str, key: str, result: calls.Result) -> ProviderError:
        reason = explain_s3_error(self._bucket.name, verb, result.status, result.code, result.text)
        is_away = is_s3_outage(result.status, result.code)
        return describe_failure(
            f"cannot {verb} {self._bucket.name}/{key}: {reason}", is_away=is_away
        )

    async def _list_keys(self, prefix: str, delimiter: str) -> dict[str, int]:
        sizes, token = dict[str, int](), ""
        while True:
            page = await self._call(calls.ListObjects(prefix, token, delimiter))
            if page.failure:
                raise self._describe("list", prefix, page)
            sizes |= page.sizes
            if not (token := page.text):
                return sizes

    async def list_sizes(self, path: str, *, is_recursive: bool = False) -> dict[str, int]:
        """Return the entries of a directory, without those of other programs."""
        sizes = await self._list_all(path, is_recursive=is_recursive)
        return {n: size for n, size in sizes.items() if not is_foreign(posixpath.join(path, n))}

    async def _list_all(self, path: str, *, is_recursive: bool) -> dict[str, int]:
        """Consoles create empty objects for folders."""
        prefix = self._build_key(path, "")
        sizes = await self._list_keys(prefix, "" if is_recursive else "/")
        return {
            key.removeprefix(prefix): size
            for key, size in sizes.items()
            if key != prefix and not (is_recursive and key.endswith("/"))
        }

    async def read(self, path: str, offset: int, length: int) -> Chunk | None:
        """Return a range of a file; None if the file is missing."""
        result = await self._call(calls.ReadRange(key := self._build_key(path), offset, length))
        if not result.failure:
            return Chunk(result.data, result.sizes[key])
        if result.code == "NoSuchKey":
            return None
        # Amazon denies a missing key to those who may list only a prefix, a proxy may send 404 for
        # one that exists, and an empty file has no range. The listing decides.
        beyond = HTTPStatus.REQUESTED_RANGE_NOT_SATISFIABLE
        if result.code == "AccessDenied" or result.status in {HTTPStatus.NOT_FOUND, beyond}:
            size = (await self._list_keys(key, "/")).get(key)
            if size is None:
                return None
            if size <= offset:
                return Chunk(b"", size)
        raise self._describe("read", key, result)

    async def write(self, path: str, size: int, pieces: AsyncIterator[bytes]) -> None:
        """Store a file; S3 does that atomically and durably."""
        key = self._build_key(path)
        async with self._uploads:
            try:
                with _open_buffer(size) as buffer:
                    async for piece in pieces:
                        await asyncio.to_thread(buffer.write, piece)
                    buffer.flush()
                    source = f"/proc/{os.getpid()}/fd/{buffer.fileno()}"
                    file = os.fstat(buffer.fileno())
                    put = calls.Put(key, source, (file.st_dev, file.st_ino))
                    await self._retrier.run(partial(self._put, put))
            except OSError as error:
                reason = f"the leader cannot buffer {size} bytes for it: {reason_of(error)}"
                raise describe_failure(reason) from error

    async def _put(self, put: calls.Put) -> None:
        if (result := await self._call(put)).failure:
            raise self._describe("write", put.key, result)

    async def delete(self, path: str, *, is_synced: bool = True) -> None:
        """Delete a file if it exists. In a versioned bucket, this adds a delete marker."""
        del is_synced
        result = await self._call(calls.Delete(key := self._build_key(path)))
        if result.failure and result.code != "NoSuchKey":
            raise self._describe("delete", key, result)

    async def delete_directory(self, path: str) -> None:
        """Delete all files below a path; a repository's snapshots and index go before its data."""
        names = sorted(await self._list_all(path, is_recursive=True))

        async def delete_next() -> None:
            while names:
                await self.delete(f"{path}/{names.pop()}")

        await run_together(*(delete_next() for _ in range(_DELETERS)))

    async def create_directory(self, path: str) -> None:
        """A bucket needs no directories."""

    async def delete_leftovers(self) -> None:
        """An interrupted PutObject leaves nothing."""

    async def can_sync(self) -> bool:
        """An object is durable when its upload has been confirmed."""
        return True
