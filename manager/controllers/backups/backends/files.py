"""A target with directories: one on the managers, or one on an SFTP server.

A file is written under a temporary name, synced and renamed, and then its directory is synced. So
a power cut leaves it whole or absent, and never takes a file whose write has returned.
"""

from __future__ import annotations

import contextlib
import errno
import posixpath
from collections.abc import AsyncIterator, Iterator
from typing import Protocol

from manager.controllers.backups.backends.base import Chunk, describe_failure
from manager.controllers.backups.layout import is_foreign
from proto.errors import reason_of
from proto.system.waiting import run_together
from proto.world import draw_name
from worker.backups.activity import note_progress

_TEMPORARY_PREFIX = ".partial-"
_LISTERS = 8
_AWAY_ERRNOS = frozenset(
    {errno.EIO, errno.ESTALE, errno.ETIMEDOUT, errno.EAGAIN, errno.ENOTCONN}
    | {errno.ECONNABORTED, errno.ECONNREFUSED, errno.ECONNRESET}
    | {errno.EHOSTDOWN, errno.EHOSTUNREACH, errno.ENETDOWN, errno.ENETUNREACH}
)
"""What mounts of NFS, SMB and FUSE report while their server is away."""
_uploading: set[str] = set()


class FileSystem(Protocol):
    """Operations that raise `OSError`, as those of the kernel do."""

    async def list_directory(self, path: str) -> dict[str, int]:
        """Return sizes by name; the names of directories end with a slash."""

    async def read(self, path: str, offset: int, length: int) -> Chunk:
        """Return a range of a file."""

    async def create(self, path: str, pieces: AsyncIterator[bytes]) -> None:
        """Write and sync a new file, or remove it again. It is opened before a piece is taken."""

    async def rename(self, path: str, new_path: str) -> None:
        """Rename a file, in place of any other with that name."""

    async def sync(self, path: str) -> bool:
        """Write a file or a directory to the disk; tell whether that is supported."""

    async def remove(self, path: str) -> None:
        """Remove a file."""

    async def make_directory(self, path: str) -> None:
        """Create a directory unless it exists."""

    async def remove_directory(self, path: str) -> None:
        """Remove an empty directory."""

    async def can_sync(self) -> bool:
        """Tell whether files can be synced."""


def _find_parent(path: str) -> str:
    return posixpath.dirname(path) or "."


class FileBackend:
    """The `Backend` for a directory of a file system."""

    chunk_bytes = 2 << 20

    def __init__(self, system: FileSystem, root: str) -> None:
        """Use the directory `root`, which the first write creates."""
        self._system = system
        self._root = root
        self._leftovers: set[str] = set()

    @contextlib.contextmanager
    def _access(self, verb: str, path: str) -> Iterator[str]:
        """Provide the full path, and turn errors into those of the target."""
        full = posixpath.normpath(posixpath.join(self._root, path))
        try:
            yield full
        except OSError as error:
            reason = error.strerror or reason_of(error)
            raise describe_failure(
                f"cannot {verb} {full}: {reason[0].lower()}{reason[1:]}",
                is_away=error.errno in _AWAY_ERRNOS,
            ) from error
        note_progress()

    async def list_sizes(self, path: str, *, is_recursive: bool = False) -> dict[str, int]:
        """Return the entries of a directory, without temporary files and those of others."""
        sizes: dict[str, int] = {}
        with self._access("list", path) as full, contextlib.suppress(FileNotFoundError):
            sizes = await self._system.list_directory(full)
        for name in [name for name in sizes if name.startswith(_TEMPORARY_PREFIX)]:
            del sizes[name]
            if name not in _uploading:
                self._leftovers.add(posixpath.join(path, name))
        sizes = {n: size for n, size in sizes.items() if not is_foreign(posixpath.join(path, n))}
        folders = [name for name in sizes if is_recursive and name.endswith("/")]

        async def descend() -> None:
            while folders:
                del sizes[folder := folders.pop()]
                below = await self.list_sizes(posixpath.join(path, folder), is_recursive=True)
                sizes.update((folder + name, size) for name, size in below.items())

        await run_together(*(descend() for _ in folders[:_LISTERS]))
        return sizes

    async def read(self, path: str, offset: int, length: int) -> Chunk | None:
        """Return a range of a file; None if the file is missing."""
        with self._access("read", path) as full:
            try:
                return await self._system.read(full, offset, length)
            except FileNotFoundError:
                return None

    async def write(self, path: str, size: int, pieces: AsyncIterator[bytes]) -> None:
        """Store a file atomically and durably."""
        name, left = _TEMPORARY_PREFIX + draw_name(8), size

        async def count() -> AsyncIterator[bytes]:
            nonlocal left
            async for piece in pieces:
                left -= len(piece)
                yield piece
                note_progress()

        with self._access("write", path) as full, contextlib.ExitStack() as stack:
            _uploading.add(name)
            stack.callback(_uploading.remove, name)
            temporary = posixpath.join(parent := _find_parent(full), name)
            try:
                await self._system.create(temporary, count())
            except FileNotFoundError:
                if left != size:
                    raise
                await self._make_directories(parent)
                await self._system.create(temporary, count())
            await self._system.rename(temporary, full)
            if not await self._system.sync(parent):
                await self._system.sync(full)  # A journal then commits the new name too.

    async def _make_directories(self, full: str) -> None:
        parent = _find_parent(full)
        try:
            await self._system.make_directory(full)
        except FileNotFoundError:
            if parent == full:
                raise
            await self._make_directories(parent)
            await self._system.make_directory(full)
        await self._system.sync(parent)

    async def create_directory(self, path: str) -> None:
        """Create a directory with its parents."""
        with self._access("create", path) as full:
            await self._make_directories(full)

    async def delete(self, path: str, *, is_synced: bool = True) -> None:
        """Delete a file if it exists."""
        with self._access("delete", path) as full, contextlib.suppress(FileNotFoundError):
            await self._system.remove(full)
            if is_synced:
                await self._system.sync(_find_parent(full))

    async def delete_directory(self, path: str) -> None:
        """Delete a directory with all that is in it."""
        with self._access("delete", path) as full, contextlib.suppress(FileNotFoundError):
            # In a repository, the snapshots and the index thus go before the data that they name.
            for name in sorted(await self._system.list_directory(full), reverse=True):
                if name.endswith("/"):
                    await self.delete_directory(posixpath.join(path, name))
                else:
                    await self.delete(posixpath.join(path, name), is_synced=False)
            await self._system.remove_directory(full)
            await self._system.sync(_find_parent(full))

    async def delete_leftovers(self) -> None:
        """Delete the interrupted uploads that listings have come across."""
        while self._leftovers:
            await self.delete(self._leftovers.pop(), is_synced=False)

    async def can_sync(self) -> bool:
        """Tell whether the target can confirm that a file is on its disk."""
        return await self._system.can_sync()
