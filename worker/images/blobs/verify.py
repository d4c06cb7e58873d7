"""Reads a blob once, to store, unpack and verify it.

Transfers have threads of their own. They may wait for another node, which needs its event loop's
default threads to read the blob.
"""

from __future__ import annotations

import errno
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from proto.errors import CorruptError, InvalidError, SwarmError
from proto.objects import ImageBlob
from worker.images.layers.compression import Hashing
from worker.images.work import Reader, Watched, in_thread

THREADS_MAX = 16

UNKNOWN_SIZE = -1
"""The size of a manifest of which only the digest is known; it may have `MANIFEST_BYTES_MAX`."""

MANIFEST_BYTES_MAX = 4 << 20

Consume = Callable[[Reader], object]
"""Reads as much of a blob as it needs, in a thread. It may be called again after a failure."""

_LOST = frozenset({errno.EIO, errno.ENOENT, errno.EBADMSG, errno.EUCLEAN})
_THREADS = ThreadPoolExecutor(THREADS_MAX, thread_name_prefix="blobs")


def ignore(_: object) -> None:
    """Do nothing with a blob."""


async def in_blob_thread[T](function: Callable[[threading.Event], T], where: Path) -> T:
    """Run a function as `in_thread` does, in one of the threads for blobs."""
    return await in_thread(function, where, _THREADS)


class _Copying:
    """A reader that passes its data on, and ends one byte after the expected size."""

    def __init__(self, source: Reader, size: int, write: Callable[[bytes], object]) -> None:
        self._source = source
        self._left = size + 1
        self._write = write

    def read(self, size: int, /) -> bytes:
        data = self._source.read(min(size, self._left)) if self._left else b""
        self._left -= len(data)
        self._write(data)
        return data


def read_verified(
    source: Reader,
    blob: ImageBlob,
    write: Callable[[bytes], object] = ignore,
    consume: Consume = ignore,
) -> None:
    """Pass a whole blob to `write` while `consume` reads it.

    Raises:
        CorruptError: the data has another digest. This takes precedence over errors of `consume`.
    """
    is_sized = blob.size != UNKNOWN_SIZE
    reader = Hashing(_Copying(source, blob.size if is_sized else MANIFEST_BYTES_MAX, write))

    def check() -> None:
        reader.drain()
        if reader.digest != blob.digest or (is_sized and reader.count != blob.size):
            raise CorruptError(f"the blob {blob.digest}", 0, "its content has another digest")

    try:
        consume(reader)
    except InvalidError:
        check()
        raise
    check()


async def read_file(path: Path, blob: ImageBlob, consume: Consume = ignore) -> None:
    """Verify the file of a blob while `consume` reads it; errors are those of `read_verified`."""

    def read(stop: threading.Event) -> None:
        with path.open("rb") as file:
            read_verified(Watched(file, stop), blob, consume=consume)

    await in_blob_thread(read, path.parent)


def is_damage(error: SwarmError) -> bool:
    """Tell whether an error of `read_file` is the file's fault, and not, say, a lack of memory."""
    cause = error.__cause__
    return isinstance(error, CorruptError) or (isinstance(cause, OSError) and cause.errno in _LOST)
