"""The blob uploads in progress on this manager: their temporary files and running digests."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import os
import uuid
from collections.abc import AsyncIterator, Callable, Sequence
from pathlib import Path

from proto.errors import TooManyRequestsError
from proto.objects import ImageBlob
from proto.world import draw_secret
from worker.diskspace import check_reserve
from worker.images.blobs.directory import BlobDirectory
from worker.images.blobs.verify import in_blob_thread
from worker.images.work import to_the_end

IDLE_SECONDS_MAX = 600.0
"""How long an upload may be without a request."""
CALLER_UPLOADS_MAX = 100
"""How many uploads one caller may have on a manager; the one that is idle longest makes room."""

_BATCH_BYTES = 2 << 20
_PIECES_MAX = 512


class Upload:
    """One upload.

    Attributes:
        lock: is held by the request that uses it.
        size: how many bytes its file has.
    """

    def __init__(self, upload_id: str, caller: str, repository: str, path: Path) -> None:
        """Begin empty; `path` does not exist yet."""
        self.id = upload_id
        self.caller = caller
        self.repository = repository
        self.path = path
        self.lock = asyncio.Lock()
        self.size = 0
        self.cleanup = contextlib.AsyncExitStack()
        self.expiry: asyncio.TimerHandle | None = None
        self._hash = hashlib.sha256()

    @property
    def blob(self) -> ImageBlob:
        """The digest and size of what it has received."""
        return ImageBlob(digest=f"sha256:{self._hash.hexdigest()}", size=self.size)

    async def append(self, pieces: AsyncIterator[bytes], check: Callable[[int], None]) -> None:
        """Add data. A thread hashes and writes each batch while the next one arrives.

        Args:
            pieces: the data. If it breaks off, the upload keeps a prefix of it.
            check: may reject the size that the upload is about to have.
        """
        writing: asyncio.Future[None] | None = None
        batch: list[bytes] = []
        batch_bytes, total = 0, self.size
        try:
            async for piece in pieces:
                batch.append(piece)
                batch_bytes += len(piece)
                total += len(piece)
                check(total)
                if batch_bytes >= _BATCH_BYTES or len(batch) >= _PIECES_MAX:
                    if writing is not None:
                        await asyncio.shield(writing)
                    writing = asyncio.ensure_future(self._write(batch))
                    batch, batch_bytes = [], 0
        finally:
            await to_the_end(self._finish(writing, batch))

    async def _finish(self, writing: asyncio.Future[None] | None, batch: Sequence[bytes]) -> None:
        if writing is not None:
            await writing
        await self._write(batch)

    async def _write(self, batch: Sequence[bytes]) -> None:
        def write(_: object) -> None:
            data = b"".join(batch)
            check_reserve(self.path.parent, len(data))
            with open(self.path, "ab", opener=_private) as file:
                file.write(data)
                file.flush()
                # This starts the writeback, so that the final sync has little left to do.
                os.posix_fadvise(file.fileno(), self.size, len(data), os.POSIX_FADV_DONTNEED)
            self._hash.update(data)
            self.size += len(data)

        await in_blob_thread(write, self.path.parent)


def _private(path: str, flags: int) -> int:
    return os.open(path, flags, 0o600)


class Uploads:
    """All uploads of this manager. A restart forgets them, and empties their directory."""

    def __init__(self) -> None:
        """Begin without any."""
        self._by_caller: dict[str, dict[str, Upload]] = {}
        self._ending: set[asyncio.Task[None]] = set()

    async def begin(
        self, directory: BlobDirectory, node_id: str, caller: str, repository: str
    ) -> Upload:
        """Begin an upload, whose ID ends with this manager's.

        Raises:
            TooManyRequestsError: all uploads that the caller may have are receiving data.
        """
        async with contextlib.AsyncExitStack() as stack:
            path = await stack.enter_async_context(directory.temporary())
            own = self._by_caller.get(caller, {})
            if len(own) >= CALLER_UPLOADS_MAX:
                idle = next((upload for upload in own.values() if not upload.lock.locked()), None)
                if idle is None:
                    raise TooManyRequestsError(
                        f"you have {CALLER_UPLOADS_MAX} uploads in progress: try again later"
                    )
                self.end(idle)
            token = uuid.UUID(bytes=draw_secret(16), version=4)
            upload = Upload(f"{token}.{node_id}", caller, repository, path)
            upload.cleanup = stack.pop_all()
        self._by_caller.setdefault(caller, {})[upload.id] = upload
        self._rest(upload)
        return upload

    def find(self, caller: str, upload_id: str) -> Upload | None:
        """Return an upload of a caller."""
        return self._by_caller.get(caller, {}).get(upload_id)

    @contextlib.asynccontextmanager
    async def using(self, upload: Upload) -> AsyncIterator[bool]:
        """Hold an upload during a request; provide whether it still exists."""
        async with upload.lock:
            if upload.expiry is not None:
                upload.expiry.cancel()
            try:
                yield self.find(upload.caller, upload.id) is upload
            finally:
                self._rest(upload)

    def _rest(self, upload: Upload) -> None:
        own = self._by_caller.get(upload.caller, {})
        if upload.id in own:
            own[upload.id] = own.pop(upload.id)
            upload.expiry = asyncio.get_running_loop().call_later(
                IDLE_SECONDS_MAX, self.end, upload
            )

    def end(self, upload: Upload) -> None:
        """Forget an upload, and delete its file unless that has become a blob."""
        own = self._by_caller.get(upload.caller, {})
        if own.pop(upload.id, None) is None:
            return
        if not own:
            del self._by_caller[upload.caller]
        if upload.expiry is not None:
            upload.expiry.cancel()
        task = asyncio.create_task(upload.cleanup.aclose())
        self._ending.add(task)
        task.add_done_callback(self._ending.discard)
