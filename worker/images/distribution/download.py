"""Receives one blob into a file, across interruptions, and verifies its size and digest."""

from __future__ import annotations

import hashlib
from collections.abc import AsyncIterator, Callable
from http import HTTPStatus
from pathlib import Path

import aiohttp

from proto.errors import InvalidError, UnavailableError
from proto.images.oci import Descriptor
from proto.system.waiting import closing
from worker.images.distribution.failures import RequestError
from worker.images.work import in_thread

_WRITE_BYTES = 1024 * 1024


class Download:
    """The state of one blob's download.

    Attributes:
        furthest_bytes: the most bytes that the file has had so far.
    """

    def __init__(
        self, blob: Descriptor, target: Path, what: str, report: Callable[[int], None]
    ) -> None:
        """Begin with nothing; messages call the image `what`, and `report` gets the file's size."""
        self.furthest_bytes = 0
        self._blob = blob
        self._target = target
        self._what = what
        self._report = report
        self._count = 0
        self._hash = hashlib.sha256()

    def headers(self) -> dict[str, str]:
        """Return the headers of the next request, which asks only for the missing part."""
        if self._count >= self._blob.size:
            self.restart()
        return {"Range": f"bytes={self._count}-"} if self._count else {}

    def restart(self) -> None:
        """Forget what has been received."""
        self._count, self._hash = 0, hashlib.sha256()

    async def receive(
        self, response: aiohttp.ClientResponse, chunks: AsyncIterator[bytes], domain: str
    ) -> None:
        """Write the body of a response of the server `domain`; the blob is complete afterwards.

        Raises:
            RequestError: the transfer has failed, or the data is not the blob.
        """
        async with closing(chunks):
            if response.status != HTTPStatus.PARTIAL_CONTENT:
                self.restart()
            elif not response.headers.get("Content-Range", "").startswith(f"bytes {self._count}-"):
                self.restart()
                message = f"the registry {domain} sent another part of a layer than was requested"
                raise RequestError(UnavailableError(message), is_temporary=True)
            is_resumed = self._count > 0
            await self._copy(chunks, domain)
        digest = f"sha256:{self._hash.hexdigest()}"
        if digest == self._blob.digest:
            return
        if self._count < self._blob.size and response.content_length is None:
            message = f"the registry {domain} closed the connection in the middle of a layer"
            raise RequestError(UnavailableError(message), is_temporary=True)
        self.restart()
        error = InvalidError(
            f"the blob {self._blob.digest} from the registry {domain} is corrupt: its contents "
            f"have the digest {digest}"
        )
        raise RequestError(error, is_temporary=is_resumed)

    async def _copy(self, chunks: AsyncIterator[bytes], domain: str) -> None:
        pending, is_too_large = bytearray(), False
        try:
            async for chunk in chunks:
                pending += chunk
                # Docker accepts a manifest without sizes, so there the digest alone decides.
                if is_too_large := 0 < self._blob.size < self._count + len(pending):
                    break
                if len(pending) >= _WRITE_BYTES:
                    await self._write(pending)
        except RequestError:
            await self._write(pending)
            raise
        if is_too_large:
            self.restart()
            message = f"the registry {domain} sent a larger layer for {self._what}"
            raise RequestError(InvalidError(f"{message} than the manifest declares"))
        await self._write(pending)

    async def _write(self, pending: bytearray) -> None:
        def write(_: object) -> None:
            with self._target.open("ab" if self._count else "wb") as file:
                file.write(pending)
            self._hash.update(pending)

        await in_thread(write, self._target.parent)
        self._count += len(pending)
        pending.clear()
        self.furthest_bytes = max(self.furthest_bytes, self._count)
        self._report(self._count)
