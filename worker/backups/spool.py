"""Keeps what restic writes on the node's disk while tasks are interrupted, and uploads it later.

The spool stands between restic and the leader. It answers from what it has fetched before, and
restic has the rest in its cache, so nothing needs the network. Packs are uploaded before an index,
and that before a snapshot, as restic would: no file in the target names one that is missing.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import tempfile
import threading
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from functools import partial
from http import HTTPStatus
from pathlib import Path
from typing import NamedTuple

import msgspec

from disk import jobthread
from proto.errors import RuntimeFailedError
from proto.system.backoff import compute_pause
from proto.system.waiting import run_together
from worker.backups.activity import run_on_disk
from worker.backups.http2 import LISTING_TYPE, WINDOW_BYTES, Exchange, serve_locally, serve_requests
from worker.backups.http2client import Client, Response, open_client
from worker.backups.restic import Connect, Report
from worker.diskspace import spare_bytes

_FOLDERS = ("/data/", "/index/", "/snapshots/")
"""In the order of their upload."""
_UPLOADS_MAX = 4
_ATTEMPTS_MAX = 10
"""The leader gives a request up before that, with the target's own error."""
_KEYS_MAX = 20
"""restic tries no more."""
_WHOLE_RANGES = ("", "bytes=0-")
_PASSED_HEADERS = ("content-type", "content-range")


class _Listed(msgspec.Struct):
    name: str


class _Held(NamedTuple):
    """A file of the repository, and its place in the spool's."""

    path: str
    offset: int
    size: int


class _File:
    """A file without a name, so that a crash leaves nothing. Its methods block, and may race."""

    def __init__(self, directory: Path) -> None:
        self._file = tempfile.TemporaryFile(dir=directory)  # noqa: SIM115 -- `close` does that
        self._lock = threading.Lock()

    def write(self, offset: int, data: bytes) -> None:
        with self._lock:
            self._file.seek(offset)
            self._file.write(data)
            self._file.flush()

    def read(self, offset: int, size: int) -> bytes:
        with self._lock:
            self._file.seek(offset)
            return self._file.read(size)

    def clear(self) -> None:
        with self._lock:
            self._file.truncate(0)

    def close(self) -> None:
        with self._lock:
            self._file.close()


def _parse_listing(data: bytes) -> list[str]:
    try:
        return [row.name for row in msgspec.json.decode(data, type=list[_Listed])]
    except msgspec.DecodeError as error:
        raise RuntimeFailedError(f"the leader has sent an invalid listing: {error}") from error


async def _request(
    client: Client,
    method: str,
    path: str,
    headers: Mapping[str, str],
    read_body: Callable[[], AsyncIterator[bytes]] | None = None,
) -> Response:
    """Repeat a request that the target has failed, as restic does; raise unless it succeeds."""
    status = 0
    for attempt in range(_ATTEMPTS_MAX):
        response = await client.request(method, path, headers, read_body() if read_body else None)
        if (status := response.status) == HTTPStatus.OK:
            return response
        if status < HTTPStatus.INTERNAL_SERVER_ERROR:
            break
        await asyncio.sleep(compute_pause(attempt, 0.5, 5.0))
    raise RuntimeFailedError(f"the backup target has answered {method} {path} with {status:d}")


class Spool:
    """The repository for one run of `restic backup`."""

    def __init__(self, directory: Path, connect: Connect, stack: contextlib.AsyncExitStack) -> None:
        """Keep the files in a directory, until `stack` is closed."""
        self._directory, self._connect, self._stack = directory, connect, stack
        self._file = _File(directory)
        stack.push_async_callback(jobthread.begin, self._file.close)
        self._fetched: dict[str, bytes] = {"/locks/": b"[]"}
        self._held: list[_Held] = []
        self._end = 0  # It never goes back, so a cancelled write cannot hit a later one.
        self._client: Client | None = None
        self._writing, self._connecting = asyncio.Lock(), asyncio.Lock()

    async def prepare(self) -> None:
        """Fetch what restic reads at each start. No other job changes the repository meanwhile."""
        async with self._connect() as repository, open_client(repository) as client:

            async def fetch(path: str) -> None:
                self._fetched[path] = bytes((await _request(client, "GET", path, {})).body)

            await run_together(*map(fetch, ("/config", "/keys/", "/index/", "/snapshots/")))
            for name in _parse_listing(self._fetched["/keys/"])[:_KEYS_MAX]:
                await fetch(f"/keys/{name}")

    def connect(self) -> contextlib.AbstractAsyncContextManager[socket.socket]:
        """Provide the socket for restic; afterwards raise the spool's own error."""
        return serve_locally(partial(serve_requests, handle=self._handle))

    async def upload(self, report: Report = lambda _done, _total: None) -> None:
        """Send all that is held to the target."""
        done, total = 0, sum(held.size for held in self._held)

        async def send_next(client: Client, waiting: Iterator[_Held]) -> None:
            nonlocal done
            for held in waiting:
                headers = {"content-length": str(held.size)}
                await _request(client, "POST", held.path, headers, partial(self._read, held))
                report(done := done + held.size, total)

        for folder in _FOLDERS:
            if files := [held for held in self._held if held.path.startswith(folder)]:
                client, waiting = await self._get_client(), iter(files)
                await run_together(*(send_next(client, waiting) for _ in range(_UPLOADS_MAX)))
        self._held.clear()
        await run_on_disk(self._file.clear)

    async def _get_client(self) -> Client:
        async with self._connecting:
            if self._client is None:
                repository = await self._stack.enter_async_context(self._connect())
                self._client = await self._stack.enter_async_context(open_client(repository))
            return self._client

    async def _read(self, held: _Held) -> AsyncIterator[bytes]:
        end = held.offset + held.size
        for at in range(held.offset, end, WINDOW_BYTES):
            yield await run_on_disk(partial(self._file.read, at, min(WINDOW_BYTES, end - at)))

    async def _handle(self, exchange: Exchange) -> None:
        method, path, span = (exchange.headers.get(k, "") for k in (":method", ":path", "range"))
        if method in {"POST", "DELETE"} and path.startswith("/locks/"):
            async for _ in exchange.read_body():  # The leader runs one job for each repository.
                pass
            exchange.respond(HTTPStatus.OK)
        elif method == "POST" and path.startswith(_FOLDERS):
            await self._hold(path, exchange.read_body())
            exchange.respond(HTTPStatus.OK)
        elif method not in {"GET", "HEAD"}:
            exchange.respond(HTTPStatus.FORBIDDEN)
        elif path in self._fetched and span in _WHOLE_RANGES:
            data = self._fetched[path]
            kind = LISTING_TYPE if path.endswith("/") else "application/octet-stream"
            exchange.respond(HTTPStatus.OK, len(data), ("content-type", kind))
            await exchange.send(data if method == "GET" else b"")
        elif path.startswith("/file-"):  # restic asks for that to see whether the server is up.
            exchange.respond(HTTPStatus.NOT_FOUND)
        else:
            await self._forward(exchange, method, path, span)
        exchange.finish()

    async def _forward(self, exchange: Exchange, method: str, path: str, span: str) -> None:
        client = await self._get_client()
        response = await client.request(method, path, {"range": span} if span else {})
        headers = [(key, text) for key, text in response.headers.items() if key in _PASSED_HEADERS]
        size = response.headers.get("content-length", 0) if method == "HEAD" else len(response.body)
        exchange.respond(response.status, int(size), *headers)
        await exchange.send(bytes(response.body))

    async def _hold(self, path: str, body: AsyncIterator[bytes]) -> None:
        async with self._writing:
            start = self._end
            async for piece in body:
                offset, self._end = self._end, self._end + len(piece)
                await run_on_disk(partial(self._file.write, offset, piece))
            self._held.append(_Held(path, start, self._end - start))
            if spare_bytes(self._directory) < 0:  # restic has to wait for the network after all.
                await self.upload()
