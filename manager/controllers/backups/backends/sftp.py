"""The file system of an SFTP server. Reads and writes are pipelined, to hide its latency."""

from __future__ import annotations

import asyncio
import contextlib
import errno
from collections import deque
from collections.abc import AsyncIterator

from manager.backups.targets.sshlogin import Login
from manager.controllers.backups.backends import sftpwire as wire
from manager.controllers.backups.backends.base import Chunk
from manager.controllers.backups.backends.sftpwire import DATA_BYTES, Kind, Offset
from manager.controllers.backups.backends.ssh import Connection, connect
from worker.backups.activity import note_progress

_PENDING_WRITES_MAX = 32


class SFTPFileSystem:
    """The `FileSystem` of a server. A failure of the connection raises `ProviderError`."""

    def __init__(self, login: Login) -> None:
        """Connect only when needed."""
        self._login = login

    async def _call(self, kind: Kind, *fields: wire.Field) -> wire.Reply:
        async with connect(self._login) as server:
            return await server.call(kind, *fields)

    async def list_directory(self, path: str) -> dict[str, int]:
        """Return sizes by name; the names of directories end with a slash."""
        sizes: dict[str, int] = {}
        async with connect(self._login) as server, _open(server, Kind.OPENDIR, path) as handle:
            while not (reply := await server.call(Kind.READDIR, handle)).is_end:
                sizes |= reply.expect(Kind.NAME).read_names()
        return sizes

    async def read(self, path: str, offset: int, length: int) -> Chunk:
        """Return a range of a file."""
        async with connect(self._login) as server:
            status = server.send(Kind.STAT, path)
            async with _open_file(server, path, wire.FOR_READING) as handle:
                size = (await server.receive(status)).expect(Kind.ATTRS).read_attributes().size
                end = min(offset + length, size)
                return Chunk(await _read_range(server, handle, offset, end), size)

    async def create(self, path: str, pieces: AsyncIterator[bytes]) -> None:
        """Write and sync a new file, or remove it again."""
        async with connect(self._login) as server:
            handle = None
            try:
                async with _open_file(server, path, wire.FOR_CREATING) as handle:
                    await _write_pieces(server, handle, pieces)
                    if not await _sync_handle(server, handle):
                        server.extensions.discard(wire.FSYNC)
            except BaseException:
                if handle is not None:
                    _ = server.send(Kind.REMOVE, path)  # A later prune removes it otherwise.
                raise

    async def rename(self, path: str, new_path: str) -> None:
        """Rename a file, in place of any other with that name."""
        async with connect(self._login) as server:
            if wire.POSIX_RENAME in server.extensions:
                (await server.call(Kind.EXTENDED, wire.POSIX_RENAME, path, new_path)).expect()
                return
            # The standard's own rename replaces nothing.
            with contextlib.suppress(FileNotFoundError):
                await self.remove(new_path)
            (await server.call(Kind.RENAME, path, new_path)).expect()

    async def sync(self, path: str) -> bool:
        """Write a file or a directory to the disk; tell whether that is supported."""
        async with connect(self._login) as server:
            if wire.FSYNC not in server.extensions:
                return False
            try:
                async with _open_file(server, path, wire.FOR_READING) as handle:
                    return await _sync_handle(server, handle)
            except OSError:
                # OpenSSH on Unix syncs a directory like a file. Others refuse, with any status.
                return False

    async def remove(self, path: str) -> None:
        """Remove a file."""
        (await self._call(Kind.REMOVE, path)).expect()

    async def make_directory(self, path: str) -> None:
        """Create a directory unless it exists."""
        reply = await self._call(Kind.MKDIR, path, wire.NO_ATTRIBUTES)
        with contextlib.suppress(FileNotFoundError):  # No status says "it exists".
            found = await self._call(Kind.STAT, path)
            if found.expect(Kind.ATTRS).read_attributes().is_directory:
                return
        reply.expect()

    async def remove_directory(self, path: str) -> None:
        """Remove an empty directory."""
        (await self._call(Kind.RMDIR, path)).expect()

    async def can_sync(self) -> bool:
        """Tell whether files can be synced."""
        async with connect(self._login) as server:
            return wire.FSYNC in server.extensions


@contextlib.asynccontextmanager
async def _open(server: Connection, kind: Kind, *fields: wire.Field) -> AsyncIterator[bytes]:
    handle = (await server.call(kind, *fields)).expect(Kind.HANDLE).read_bytes()
    try:
        yield handle
    finally:
        closing = server.send(Kind.CLOSE, handle)
    (await server.receive(closing)).expect()


def _open_file(
    server: Connection, path: str, flags: int
) -> contextlib.AbstractAsyncContextManager[bytes]:
    return _open(server, Kind.OPEN, path, flags, wire.NO_ATTRIBUTES)


async def _sync_handle(server: Connection, handle: bytes) -> bool:
    if wire.FSYNC not in server.extensions:
        return False
    try:
        (await server.call(Kind.EXTENDED, wire.FSYNC, handle)).expect()
    except OSError as error:
        # OpenSSH denies the requests that its configuration forbids.
        if error.errno not in {errno.ENOTSUP, errno.EACCES}:
            raise
        return False
    return True


async def _read_range(server: Connection, handle: bytes, offset: int, end: int) -> bytes:
    ranges = [(at, min(at + DATA_BYTES, end)) for at in range(offset, end, DATA_BYTES)]
    waiting = deque(
        (at, stop, server.send(Kind.READ, handle, Offset(at), stop - at)) for at, stop in ranges
    )
    pieces = []
    while waiting:
        at, stop, pending = waiting.popleft()
        piece = (await server.receive(pending)).expect(Kind.DATA).read_bytes()
        if not 0 < len(piece) <= stop - at:
            raise OSError(errno.EPROTO, "the SFTP server has sent data of the wrong size")
        pieces.append(piece)
        note_progress()
        if (at := at + len(piece)) < stop:  # A server may send less.
            waiting.appendleft((at, stop, server.send(Kind.READ, handle, Offset(at), stop - at)))
    return b"".join(pieces)


async def _write_pieces(server: Connection, handle: bytes, pieces: AsyncIterator[bytes]) -> None:
    waiting: deque[asyncio.Future[wire.Reply | None]] = deque()
    offset = 0
    async for piece in pieces:
        for start in range(0, len(piece), DATA_BYTES):
            if len(waiting) >= _PENDING_WRITES_MAX:
                (await server.receive(waiting.popleft())).expect()
                note_progress()
            data = piece[start : start + DATA_BYTES]
            waiting.append(server.send(Kind.WRITE, handle, Offset(offset + start), data))
        offset += len(piece)
    for pending in waiting:
        (await server.receive(pending)).expect()
