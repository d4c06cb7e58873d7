"""A manager's copies of the cluster's blobs.

    sha256/…    complete blobs, named by their digests
    tmp/…       work in progress; emptied when the directory is opened

A file gets its name only after it was verified and synced, so the directory needs no metadata. A
blob that this node's image store has too is a hard link, and takes no second space.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import secrets
import shutil
from collections import Counter
from collections.abc import AsyncIterator, Collection, Iterable, Iterator
from pathlib import Path
from weakref import WeakValueDictionary

from proto.objects import ImageBlob
from proto.references import hex_of, is_hex_id
from worker.files import tree
from worker.images.blobs.verify import in_blob_thread
from worker.images.work import to_the_end

_PRIVATE = 0o700


def link_or_copy(source: Path, target: Path) -> None:
    """Give a file a second name, or copy it to another file system. This blocks."""
    try:
        os.link(source, target)
    except OSError as error:
        if error.errno != errno.EXDEV:
            raise
        shutil.copyfile(source, target)


def _sync(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


class BlobDirectory:
    """The blobs on a manager's disk. Its attributes belong to the event loop.

    Attributes:
        sizes: the size of each blob, by digest.
        modified: when each blob's file was last written, in nanoseconds.
        touched: the blobs that were used since somebody has last emptied this set.
    """

    def __init__(self, root: Path) -> None:
        """Use a directory, which `open` creates."""
        self.root = root
        self.sizes: dict[str, int] = {}
        self.modified: dict[str, int] = {}
        self.touched: set[str] = set()
        self._blobs = root / "sha256"
        self._scratch = root / "tmp"
        self._leases: Counter[str] = Counter()
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._scanning = asyncio.Lock()
        self._is_open = False
        # The blobs that were added or removed since the last scan began.
        self._changed: set[str] = set()

    async def open(self) -> None:
        """Read the directory, unless that was done."""
        if not self._is_open:
            await self.scan()

    async def scan(self) -> None:
        """Read the directory again: files may have been lost or changed."""
        async with self._scanning:
            self._changed.clear()
            found = await in_blob_thread(lambda _: self._listed(), self.root)
            for digest in self._changed:
                found.pop(digest, None)
                if digest in self.sizes:
                    found[digest] = (self.sizes[digest], self.modified[digest])
            self.sizes = {digest: size for digest, (size, _) in found.items()}
            self.modified = {digest: time for digest, (_, time) in found.items()}
            self._is_open = True

    def _listed(self) -> dict[str, tuple[int, int]]:
        if not self._is_open and self._scratch.exists():
            tree.remove(self._scratch)
        self._create()
        found = {}
        with os.scandir(self._blobs) as entries:
            for entry in entries:
                with contextlib.suppress(FileNotFoundError):  # It is being removed.
                    if is_hex_id(entry.name):
                        status = entry.stat()
                        found[f"sha256:{entry.name}"] = (status.st_size, status.st_mtime_ns)
        return found

    def _create(self) -> None:
        for directory in (self.root, self._blobs, self._scratch):
            if not directory.is_dir():
                directory.mkdir(mode=_PRIVATE, exist_ok=True)
                _sync(directory.parent)

    def path(self, digest: str) -> Path:
        """Return the path of a blob, whether it exists or not."""
        return self._blobs / hex_of(digest)

    def has(self, blob: ImageBlob) -> bool:
        """Tell whether the directory had a blob at the last look."""
        return self.sizes.get(blob.digest) == blob.size

    @property
    def leased(self) -> Collection[str]:
        """The digests that operations are using."""
        return self._leases.keys()

    @contextlib.contextmanager
    def lease(self, digests: Iterable[str]) -> Iterator[None]:
        """Keep blobs, existing or future ones, from being deleted as unused."""
        counts = Counter(digests)
        self._leases.update(counts)
        try:
            yield
        finally:
            self._leases -= counts
            self.touched.update(counts.keys() & self.sizes.keys())

    def touch(self, digest: str) -> None:
        """Note a use of a blob."""
        if digest in self.sizes:
            self.touched.add(digest)

    def lock(self, digest: str) -> asyncio.Lock:
        """Return the lock of whoever creates or verifies a blob."""
        return self._locks.setdefault(digest, asyncio.Lock())

    @contextlib.asynccontextmanager
    async def temporary(self) -> AsyncIterator[Path]:
        """Provide the path for a new file, which is deleted at the end unless `add` took it."""
        await self.open()
        await in_blob_thread(lambda _: self._create(), self.root)
        path = self._scratch / secrets.token_hex(8)
        try:
            yield path
        finally:
            await to_the_end(in_blob_thread(lambda _: path.unlink(missing_ok=True), self.root))

    async def add(self, digest: str, file: Path) -> None:
        """Move a verified temporary file to its place, and wait until it is on the disk."""

        def move(_: object) -> os.stat_result:
            file.chmod(0o600)
            _sync(file)
            status = file.stat()
            file.replace(self.path(digest))
            _sync(self._blobs)
            return status

        status = await in_blob_thread(move, self.root)
        self.sizes[digest], self.modified[digest] = status.st_size, status.st_mtime_ns
        self._changed.add(digest)

    async def remove(self, digest: str) -> None:
        """Delete a blob; the caller holds its lock."""
        self.sizes.pop(digest, None)
        self.modified.pop(digest, None)
        self._changed.add(digest)
        await in_blob_thread(lambda _: self.path(digest).unlink(missing_ok=True), self.root)
        self._changed.add(digest)

    async def destroy(self) -> None:
        """Delete the whole directory, unless an operation is using it."""
        async with self._scanning:
            if not self._leases:
                self._is_open, self.sizes, self.modified = False, {}, {}
                await in_blob_thread(lambda _: tree.remove(self.root), self.root)
