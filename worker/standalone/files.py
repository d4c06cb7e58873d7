"""Copies files between clients and containers, for `docker cp` and `docker export`.

Paths are resolved as in the container, whose processes may change everything meanwhile: no link
leads out of it. A running container shows its volumes and mounts, too.
"""

from __future__ import annotations

import asyncio
import errno
import os
import threading
from collections.abc import AsyncGenerator, Callable
from pathlib import Path

from disk import jobthread
from overlay.kernel.netns import uncancelled
from proto.errors import DeniedError, InvalidError, NotFoundError, RuntimeFailedError, reason_of
from proto.ids import ContainerID
from proto.text import quoted
from worker.files import beneath, packing
from worker.files.packing import PathStatus
from worker.images.layers.compression import decompressed
from worker.images.layers.unpack import FileUnpacker
from worker.images.work import Reader, StoppedError, await_shielded
from worker.runtime.api import ConsoleRuntime, OpenedRoot

_MISSING = frozenset({errno.ENOENT, errno.ENOTDIR})
_AHEAD_MAX = 2
_POLL_SECONDS = 0.5
READING_PAUSE_SECONDS_MAX = 120.0
"""How long a client may read nothing. The container may be waiting for the end of this."""


class _QueueSink:
    """Hands an archive to the event loop; b"" is its end."""

    def __init__(self) -> None:
        self.chunks: asyncio.Queue[bytes] = asyncio.Queue(_AHEAD_MAX)
        self._loop = asyncio.get_running_loop()
        self._stop = threading.Event()

    def write(self, data: bytes) -> None:
        sending = asyncio.run_coroutine_threadsafe(self.chunks.put(data), self._loop)
        for _ in range(int(READING_PAUSE_SECONDS_MAX / _POLL_SECONDS)):
            try:
                sending.result(_POLL_SECONDS)
            except TimeoutError:
                if self._stop.is_set():
                    break
            else:
                return
        # Nobody reads any more.
        sending.cancel()
        raise StoppedError

    def stop(self) -> None:
        self._stop.set()

    def end(self) -> None:
        self._ending = self._loop.create_task(self.chunks.put(b""))


class ContainerFiles:
    """The files of one container.

    Whoever uses this for a container without a process keeps it from starting meanwhile.
    """

    def __init__(
        self,
        runtime: ConsoleRuntime,
        container_id: ContainerID,
        scratch: Path,
        *,
        is_mounted: bool = False,
    ) -> None:
        """Refer to a container; temporary files go to the directory `scratch`.

        With `is_mounted` it has no process, and its files are mounted for each call.
        """
        self._runtime = runtime
        self._id = container_id
        self._scratch = scratch
        self._is_mounted = is_mounted

    async def status(self, path: str) -> PathStatus:
        """Describe a path.

        Raises:
            NotFoundError: it does not exist.
        """
        return await self._run(path, lambda root: packing.status_of(root.descriptor, path))

    async def read(self, path: str, *, crosses_mounts: bool = True) -> AsyncGenerator[bytes]:
        """Yield a tar archive of a file or directory, if wanted without what is mounted in it.

        Raises:
            NotFoundError: the path does not exist.
            RuntimeFailedError: something cannot be read.
        """
        sink = _QueueSink()
        sending = asyncio.create_task(self._send(path, sink, crosses_mounts=crosses_mounts))
        sending.add_done_callback(lambda _: sink.end())
        try:
            while data := await sink.chunks.get():
                yield data
            await sending
        finally:
            sending.cancel()
            await asyncio.gather(sending, return_exceptions=True)

    async def _send(self, path: str, sink: _QueueSink, *, crosses_mounts: bool) -> None:
        def work(root: OpenedRoot) -> None:
            pieces = packing.pack(
                root.descriptor, path, crosses_mounts=crosses_mounts, first_id=root.first_id
            )
            for piece in pieces:
                sink.write(piece)

        await self._whole(path, work, sink.stop)

    async def write(
        self, path: str, source: Callable[[threading.Event], Reader], *, keeps_kinds: bool
    ) -> None:
        """Unpack a tar archive into a directory.

        Args:
            path: the directory.
            source: makes the reader of the archive, which may be compressed, for a thread; the
                event ends it.
            keeps_kinds: whether to refuse to replace a directory by a file, or the reverse.

        Raises:
            NotFoundError: the directory does not exist.
            InvalidError: the path is no directory, or the archive is damaged or refused.
            DeniedError: the container cannot write there either.
        """
        stop = threading.Event()

        def work(root: OpenedRoot) -> None:
            place = _directory_in(root.descriptor, path)
            with (
                decompressed(source(stop), "the archive") as plain,
                FileUnpacker(
                    *(root.descriptor, place, self._scratch, "the archive"),
                    keeps_kinds=keeps_kinds,
                    first_id=root.first_id,
                    mount_names=root.mount_names,
                ) as unpacker,
            ):
                unpacker.unpack(plain)

        await self._whole(path, work, stop.set)

    async def _whole(
        self, path: str, function: Callable[[OpenedRoot], None], stop: Callable[[], None]
    ) -> None:
        """Run a function as `_run`; if this is cancelled, stop it, and wait until it has ended."""
        working = asyncio.create_task(self._run(path, function))
        try:
            await await_shielded(working)
        finally:
            stop()
            # If the client has left, nobody is to be told of a failure.
            await asyncio.gather(await_shielded(working), return_exceptions=True)

    async def _run[T](self, path: str, function: Callable[[OpenedRoot], T]) -> T:
        def work() -> T:
            with self._runtime.root_of(self._id, is_mounted=self._is_mounted) as root:
                return function(root)

        try:
            # A thread of its own, since a client may read slowly, and to its end, since the
            # container's files stay mounted until then.
            return await uncancelled(jobthread.begin(work))
        except OSError as error:
            if error.errno in _MISSING:
                what = f"Could not find the file {path} in container {self._id}"
                raise NotFoundError("file", path, what) from error
            if error.errno == errno.EROFS:
                raise DeniedError(f"{quoted(path)} is read-only in the container") from error
            reason = error.strerror or reason_of(error)
            raise RuntimeFailedError(
                f"cannot copy {quoted(path)} of container {self._id[:12]}: {reason}"
                + (f": {error.filename}" if error.filename else "")
            ) from error


def _directory_in(root: int, path: str) -> bytes:
    """Return the real path of a directory of the container.

    Raises:
        InvalidError: it is no directory.
    """
    try:
        found = beneath.open_in_root(root, path, os.O_PATH | os.O_DIRECTORY)
    except NotADirectoryError as error:
        raise InvalidError("extraction point is not a directory") from error
    os.close(found)
    return os.fsencode(path)
