"""Reads and writes the files of a target, and serves its repositories to restic's rclone backend.

    swarm-backups.json          the marker
    records/DIRECTORY.NUMBER    a set's password and backups; the highest number counts
    repositories/DIRECTORY/     its restic repository

A missing file is a result, and any failure of the target raises `ProviderError`. What was written
is durable before anything is deleted; see backends/README.md.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import posixpath
import shutil
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable
from pathlib import Path

from manager.backups.targets.requestfilter import Access, RequestFilter
from manager.backups.targets.sshlogin import build_login
from manager.backups.targets.validation import DIRECTORY, S3, parse_location
from manager.controllers.backups.backends import rest
from manager.controllers.backups.backends.base import Backend, describe_failure, read_chunks
from manager.controllers.backups.backends.durability import DeletionDelay
from manager.controllers.backups.backends.files import FileBackend
from manager.controllers.backups.backends.http2 import serve_http2
from manager.controllers.backups.backends.local import LocalFileSystem
from manager.controllers.backups.backends.outages import Retrier, RetryingBackend
from manager.controllers.backups.backends.s3 import S3Backend
from manager.controllers.backups.backends.sftp import SFTPFileSystem
from proto.errors import PreconditionError, ProviderError
from proto.objects import BackupTarget
from proto.system.waiting import run_together
from worker.backups.activity import limit_stall
from worker.backups.http2 import serve_locally
from worker.backups.restic import find_missing_program

RECORDS, REPOSITORIES = "records", "repositories"
COMMAND_SECONDS_MAX = 1800.0
"""How long an operation outside of a job may make no progress."""
ERRORS_MAX = rest.ERRORS_MAX
_FILES_AT_ONCE = 4


def _open_backend(target: BackupTarget, retrier: Retrier) -> Backend:
    location = parse_location(target.url)
    if location.kind == S3:
        return S3Backend(target.bucket, location.path, retrier)
    if location.kind == DIRECTORY:
        return FileBackend(LocalFileSystem(), location.path)
    if shutil.which("ssh") is None:
        raise PreconditionError(
            "this manager cannot reach the backup target: run apt install openssh-client there"
        )
    return FileBackend(SFTPFileSystem(build_login(target)), location.path)


@contextlib.asynccontextmanager
async def _limit_operation() -> AsyncIterator[None]:
    try:
        async with limit_stall(COMMAND_SECONDS_MAX):
            yield
    except TimeoutError:
        raise describe_failure(f"it has not responded for {COMMAND_SECONDS_MAX:g} s") from None


async def _run_for_each(names: Iterable[str], work: Callable[[str], Awaitable[None]]) -> None:
    remaining = iter(names)

    async def take_next() -> None:
        for name in remaining:
            await work(name)

    async with _limit_operation():
        await run_together(*(take_next() for _ in range(_FILES_AT_ONCE)))


class Storage:
    """The files of one target; paths are relative to it."""

    def __init__(
        self,
        target: BackupTarget,
        *,
        awaits_target: bool = False,
        confirm: Callable[[], Awaitable[object]] | None = None,
    ) -> None:
        """With `awaits_target`, requests are repeated while it is away, each time after `confirm`.

        Raises:
            PreconditionError: a program is not installed.
        """
        if missing := find_missing_program("restic"):
            raise PreconditionError(f"this manager cannot reach the backup target: {missing}")
        self.location = parse_location(target.url)
        self._retrier = Retrier(is_enabled=awaits_target, confirm=confirm)
        self.backend = RetryingBackend(_open_backend(target, self._retrier), self._retrier)
        self._delay = DeletionDelay(self.backend, target.url)
        self._last_runs: dict[str, rest.RepositoryServer] = {}

    @property
    def last_error(self) -> str:
        """An error of the target from which restic's last run has not recovered; "" if none."""
        return next((run.failure for run in self._last_runs.values() if run.failure), "")

    async def list_files(self, path: str) -> list[str]:
        """Return the names in a directory; those of directories end with a slash."""
        async with _limit_operation():
            return sorted(await self.backend.list_sizes(path))

    async def list_sizes(self, path: str) -> dict[str, int]:
        """Return the sizes of all files below a directory, by their paths in it."""
        async with _limit_operation():
            return await self.backend.list_sizes(path, is_recursive=True)

    async def check_bucket(self) -> None:
        """Raise `ProviderError` if the bucket is missing; some servers would create it unasked."""
        await self.list_files("")

    async def check_present(self) -> None:
        """Raise `ProviderError` if the target has no files at all, as a disk that is away."""
        if not await self.list_files(""):
            raise ProviderError("the backup target is empty or missing: is it mounted?")

    async def read_file(self, path: str) -> bytes:
        """Return the content of a file; nothing if it is missing."""
        async with _limit_operation():
            return b"".join([chunk.data async for chunk in read_chunks(self.backend, path)])

    async def check_readable(self, directory: str) -> None:
        """Raise `ProviderError` if the target, and not damage, explains a failure in a repository.

        That is so if it has failed a request of restic's last run there, or is unusable now.
        """
        self._check_last_run(directory)
        await self.check_present()
        await self.read_file(f"{REPOSITORIES}/{directory}/config")

    def _check_last_run(self, directory: str) -> None:
        if (run := self._last_runs.get(directory)) and run.failure:
            raise ProviderError(run.failure)

    async def fetch_directory(self, path: str, into: Path) -> None:
        """Copy the files of a directory to this node."""

        async def fetch(name: str) -> None:
            chunks = read_chunks(self.backend, posixpath.join(path, name))
            if pieces := [chunk.data async for chunk in chunks]:
                await asyncio.to_thread(into.mkdir, parents=True, exist_ok=True)
                await asyncio.to_thread((into / name).write_bytes, b"".join(pieces))

        await _run_for_each([n for n in await self.list_files(path) if "/" not in n], fetch)

    async def write_file(self, path: str, data: bytes) -> None:
        """Store a file atomically and durably."""

        async def split() -> AsyncIterator[bytes]:
            for start in range(0, len(data), step := self.backend.chunk_bytes):
                yield data[start : start + step]

        async with _limit_operation():
            await self._retrier.run(lambda: self.backend.write(path, len(data), split()))
            await self._delay.note_write(path)

    async def delete_files(self, path: str, names: Collection[str]) -> None:
        """Delete some files of a directory."""

        async def delete(file: str) -> None:
            if not path.endswith("/locks"):
                await self._delay.wait(file)
            await self.backend.delete(file)
            await self.backend.delete_leftovers()

        await _run_for_each((posixpath.join(path, name) for name in names), delete)

    async def delete_directory(self, path: str) -> None:
        """Delete a directory with all that is in it."""
        assert path.count("/") >= 1
        async with _limit_operation():
            await self.backend.delete_directory(path)

    async def find_truncated(self, path: str, names: Collection[str] | None = None) -> list[str]:
        """Return the files below a directory whose name is not the SHA-256 of their content.

        With `names`, which are paths in the directory, only those of them that exist are read.
        """
        wrong = []

        async def check(name: str) -> None:
            digest, exists = hashlib.sha256(), False
            async for chunk in read_chunks(self.backend, posixpath.join(path, name)):
                await asyncio.to_thread(digest.update, chunk.data)
                exists = True
            if exists and digest.hexdigest() != posixpath.basename(name):
                wrong.append(name)

        await _run_for_each(await self.list_sizes(path) if names is None else names, check)
        return sorted(wrong)

    async def serve(
        self,
        client: socket.socket,
        directory: str,
        access: Access,
        *,
        is_trusted: bool,
        confirm: Callable[[], Awaitable[object]],
    ) -> None:
        """Serve a repository until the client has gone.

        Args:
            client: the socket of restic.
            directory: the name of the repository, or its path if it is no set's.
            access: what the client may do.
            is_trusted: whether it runs on this manager, so that its files need no check.
            confirm: raises unless this manager still leads; it is called before each deletion.

        Raises:
            ProviderError: the target keeps failing.
            DeniedError: the client has asked for more than it may.
        """
        root = directory if "/" in directory else f"{REPOSITORIES}/{directory}"
        server = rest.RepositoryServer(
            self.backend, root, access, self._delay, confirm, is_trusted=is_trusted
        )
        self._last_runs[directory] = server
        await serve_http2(client, RequestFilter(access), server.handle)

    @contextlib.asynccontextmanager
    async def connect(
        self, directory: str, access: Access, confirm: Callable[[], Awaitable[object]]
    ) -> AsyncIterator[socket.socket]:
        """Provide a repository to a restic of this manager; afterwards raise the target's error."""

        async def serve(server: socket.socket) -> None:
            await self.serve(server, directory, access, is_trusted=True, confirm=confirm)

        async with serve_locally(serve) as client:
            yield client
        self._check_last_run(directory)
