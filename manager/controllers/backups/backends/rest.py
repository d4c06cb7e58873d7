"""Serves one repository to one run of restic.

Only a missing file gets 404. A failure of the target gets 500, which restic retries, and is
remembered until the same request succeeds.

Source: restic's manual, "REST Backend" (version 2) and "Repository Layout".
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import re
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from http import HTTPStatus
from typing import NamedTuple

import msgspec

from manager.backups.targets.requestfilter import Access
from manager.controllers.backups.backends.base import Backend, read_chunks
from manager.controllers.backups.backends.durability import DeletionDelay
from proto.errors import DeniedError, ProviderError
from worker.backups.activity import ignore_progress
from worker.backups.http2 import LISTING_TYPE, Exchange

ERRORS_MAX = 5
"""After so many errors for one request a run is given up; restic would retry for a long time."""
_FAILED_REQUESTS_MAX = 100
_FILE_BYTES_MAX = 1 << 30
_FOLDERS = ("data", "index", "keys", "locks", "snapshots")
_PATH = re.compile(rf"/config|/({'|'.join(_FOLDERS)})/([0-9a-f]{{64}})?")
_RANGE = re.compile(r"bytes=([0-9]{1,15})-([0-9]{1,15})?")


class _Request(NamedTuple):
    method: str
    path: str
    range: str


class RepositoryServer:
    """Answers the requests that `RequestFilter` has allowed."""

    def __init__(
        self,
        backend: Backend,
        root: str,
        access: Access,
        delay: DeletionDelay,
        confirm: Callable[[], Awaitable[object]],
        *,
        is_trusted: bool,
    ) -> None:
        """Serve the directory `root`; `confirm` is called before each deletion."""
        self._backend, self._root, self._access = backend, root, access
        self._delay, self._confirm, self._is_trusted = delay, confirm, is_trusted
        self._failures: dict[_Request, str] = {}
        self._attempts = Counter[_Request]()

    @property
    def failure(self) -> str:
        """The target's error for the first request that has not succeeded since; "" if none."""
        return next(iter(self._failures.values()), "")

    async def handle(self, exchange: Exchange) -> None:
        """Answer a request, or raise `SwarmError` to end the run."""
        request = _Request(*(exchange.headers.get(k, "") for k in (":method", ":path", "range")))
        is_lock = request.path.startswith("/locks/")
        try:
            with ignore_progress() if is_lock else contextlib.nullcontext():
                await self._route(exchange, request)
        except ProviderError as error:
            self._failures[request] = error.message
            self._attempts[request] += 1
            if self._attempts[request] >= ERRORS_MAX or len(self._failures) > _FAILED_REQUESTS_MAX:
                raise
            if exchange.has_responded:
                exchange.abort()
                return
            exchange.respond(HTTPStatus.INTERNAL_SERVER_ERROR)
        else:
            self._forget(request)
        exchange.finish()

    def _forget(self, request: _Request) -> None:
        self._failures.pop(request, None)
        self._attempts.pop(request, None)

    async def _route(self, exchange: Exchange, request: _Request) -> None:
        if (request.method, request.path) == ("POST", "/?create=true"):
            for folder in _FOLDERS:
                await self._backend.create_directory(f"{self._root}/{folder}")
            exchange.respond(HTTPStatus.OK)
            return
        found = _PATH.fullmatch(request.path)
        if found is None:
            exchange.respond(HTTPStatus.NOT_FOUND)
            return
        folder, name = found.groups("")
        is_pack = folder == "data" and name
        path = self._root + (f"/data/{name[:2]}/{name}" if is_pack else request.path)
        match request.method, path.endswith("/"):
            case "GET", True:
                await self._list(exchange, path)
            case "GET", False:
                await self._read(exchange, path, request)
            case "HEAD", False:
                chunk = await self._backend.read(path, 0, 1)
                status = HTTPStatus.OK if chunk else HTTPStatus.NOT_FOUND
                exchange.respond(status, chunk.file_bytes if chunk else 0)
            case "POST", False:
                await self._write(exchange, path, folder, name)
            case "DELETE", False if request._replace(method="POST") in self._failures:
                # restic cleans up after a failed upload, which has left no part of a file.
                exchange.respond(HTTPStatus.OK)
            case "DELETE", False if folder == "locks" or self._access is Access.FULL:
                await self._delete(path, folder)
                exchange.respond(HTTPStatus.OK)
            case _:
                exchange.respond(HTTPStatus.FORBIDDEN)

    async def _list(self, exchange: Exchange, path: str) -> None:
        sizes = await self._backend.list_sizes(path, is_recursive=True)
        rows = [{"name": n.rpartition("/")[2], "size": s} for n, s in sizes.items() if n.isascii()]
        body = msgspec.json.encode(rows)
        exchange.respond(HTTPStatus.OK, len(body), ("content-type", LISTING_TYPE))
        await exchange.send(body)

    async def _read(self, exchange: Exchange, path: str, request: _Request) -> None:
        found = _RANGE.fullmatch(request.range)
        start = int(found[1]) if found else 0
        end = int(found[2]) + 1 if found and found[2] else 1 << 62
        position = start
        async for data, size in read_chunks(self._backend, path, start, end):
            end, position = min(end, size), position + len(data)
            if not exchange.has_responded:
                _respond_with_range(exchange, start, end, size)
            if position >= end:  # restic may reset the stream as soon as it has the last byte.
                self._forget(request)
            await exchange.send(data)
        if not exchange.has_responded:
            exchange.respond(HTTPStatus.NOT_FOUND)

    async def _write(self, exchange: Exchange, path: str, folder: str, name: str) -> None:
        size = int(exchange.headers.get("content-length", -1))  # h2 holds the body to it.
        if not 0 <= size <= _FILE_BYTES_MAX:
            raise DeniedError("the node has sent a file of unknown size, or of more than 1 GiB")
        body = exchange.read_body()
        await self._backend.write(
            path, size, body if self._is_trusted else _verify_content(body, name)
        )
        if folder != "locks":
            await self._delay.note_write(path)
        exchange.respond(HTTPStatus.OK)

    async def _delete(self, path: str, folder: str) -> None:
        if folder != "locks":
            await self._delay.wait(path)
            # restic may have taken a file that it could not read for one that nothing needs.
            for request, message in self._failures.items():
                if request.method != "DELETE":
                    raise ProviderError(message)
        await self._confirm()
        # A pack that comes back is only unused. An index that does would name deleted packs.
        await self._backend.delete(path, is_synced=folder != "data")
        if self._access is Access.FULL:
            await self._backend.delete_leftovers()


def _respond_with_range(exchange: Exchange, start: int, end: int, size: int) -> None:
    if (start, end) == (0, size):
        exchange.respond(HTTPStatus.OK, size)
    elif start >= end:
        exchange.respond(HTTPStatus.REQUESTED_RANGE_NOT_SATISFIABLE)
    else:
        header = ("content-range", f"bytes {start}-{end - 1}/{size}")
        exchange.respond(HTTPStatus.PARTIAL_CONTENT, end - start, header)


async def _verify_content(pieces: AsyncIterator[bytes], name: str) -> AsyncIterator[bytes]:
    """Pass on a file whose name is its SHA-256. So a node can replace a file only by itself."""
    digest = hashlib.sha256()
    async for piece in pieces:
        await asyncio.to_thread(digest.update, piece)
        yield piece
    if name and digest.hexdigest() != name:
        raise DeniedError("the node has sent a file that does not match its checksum")
