"""A manager's copies of the cluster's blobs.

    sha256/HEX            complete blobs, named by their digests
    sha256/HEX.SIZE.gz    compressed blobs, named by the digest and size of their plain content
    tmp/…                 work in progress; emptied when the directory is opened

A file gets its name only after it was verified and synced, so the directory needs no metadata. A
blob that this node's image store has too is a hard link, and takes no second space.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import re
import secrets
import shutil
import threading
from collections import Counter
from collections.abc import AsyncIterator, Collection, Iterable, Iterator
from pathlib import Path
from weakref import WeakValueDictionary

from proto.images.references import hex_of
from proto.objects import ImageBlob
from worker.diskspace import check_reserve
from worker.files import tree
from worker.images.blobs.encoding import compress_piece, decoding
from worker.images.blobs.verify import Consume, ignore, in_blob_thread, read_verified
from worker.images.work import Reader, Watched, to_the_end

_PRIVATE = 0o700
_PIECE_BYTES = 512 * 1024
_NAME = re.compile(r"([0-9a-f]{64})(?:\.([0-9]+)\.gz)?")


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
        compressed: the blobs whose files are compressed.
        touched: the blobs that were used since somebody has last emptied this set.
    """

    def __init__(self, root: Path) -> None:
        """Use a directory, which `open` creates."""
        self.root = root
        self.sizes: dict[str, int] = {}
        self.modified: dict[str, int] = {}
        self.compressed: set[str] = set()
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
                    is_compressed = digest in self.compressed
                    found[digest] = (self.sizes[digest], self.modified[digest], is_compressed)
            self.sizes = {digest: size for digest, (size, _, _) in found.items()}
            self.modified = {digest: time for digest, (_, time, _) in found.items()}
            self.compressed = {digest for digest, (_, _, is_gzip) in found.items() if is_gzip}
            self._is_open = True

    def _listed(self) -> dict[str, tuple[int, int, bool]]:
        if not self._is_open and self._scratch.exists():
            tree.remove(self._scratch)
        self._create()
        found: dict[str, tuple[int, int, bool]] = {}
        with os.scandir(self._blobs) as entries:
            for entry in entries:
                with contextlib.suppress(FileNotFoundError):  # It is being removed.
                    if name := _NAME.fullmatch(entry.name):
                        digest, status = f"sha256:{name[1]}", entry.stat()
                        if name[2]:
                            found[digest] = (int(name[2]), status.st_mtime_ns, True)
                        else:
                            found.setdefault(digest, (status.st_size, status.st_mtime_ns, False))
        if not self._is_open:
            # A crash may have left both forms. The plain one is compressed again.
            for digest, (size, _, is_compressed) in list(found.items()):
                if is_compressed and self.path(digest).exists():
                    self.compressed_path(ImageBlob(digest=digest, size=size)).unlink()
                    status = self.path(digest).stat()
                    found[digest] = (status.st_size, status.st_mtime_ns, False)
        return found

    def _create(self) -> None:
        for directory in (self.root, self._blobs, self._scratch):
            if not directory.is_dir():
                directory.mkdir(mode=_PRIVATE, exist_ok=True)
                _sync(directory.parent)

    def path(self, digest: str) -> Path:
        """Return the path of a plain blob, whether it exists or not; see `reading`."""
        return self._blobs / hex_of(digest)

    def compressed_path(self, blob: ImageBlob) -> Path:
        """Return the path of a compressed blob, whether it exists or not."""
        return self._blobs / f"{hex_of(blob.digest)}.{blob.size}.gz"

    @contextlib.contextmanager
    def reading(self, blob: ImageBlob, offset: int = 0) -> Iterator[Reader]:
        """Provide a reader of a blob's plain content, from `offset` on. This blocks."""
        compressed = self.compressed_path(blob)
        with contextlib.ExitStack() as stack:
            try:
                file = stack.enter_context(self.path(blob.digest).open("rb"))
            except FileNotFoundError:
                file = stack.enter_context(compressed.open("rb"))
                source = stack.enter_context(decoding(file, str(compressed)))
                while offset and (skipped := source.read(min(offset, _PIECE_BYTES))):
                    offset -= len(skipped)
            else:
                file.seek(offset)
                source = file
            yield source

    async def read(
        self, blob: ImageBlob, consume: Consume = ignore, target: Path | None = None
    ) -> None:
        """Verify a blob while `consume` reads it, and copy its plain content to `target`."""

        def read(stop: threading.Event) -> None:
            with contextlib.ExitStack() as stack:
                source = Watched(stack.enter_context(self.reading(blob)), stop)
                write = ignore if target is None else stack.enter_context(target.open("wb")).write
                read_verified(source, blob, write, consume)

        await in_blob_thread(read, self.root)

    @contextlib.asynccontextmanager
    async def plain_file(self, blob: ImageBlob) -> AsyncIterator[Path]:
        """Provide a file with a blob's plain content; a temporary one if the blob is compressed."""
        with self.lease([blob.digest]):
            if blob.digest not in self.compressed:
                yield self.path(blob.digest)
                return
            check_reserve(self.root, blob.size)
            async with self.temporary() as file:
                await self.read(blob, target=file)
                yield file

    async def compress(self, blob: ImageBlob) -> bool:
        """Replace a blob's file by a compressed one; return False if it is in use or gone."""
        plain = self.path(blob.digest)

        def write(stop: threading.Event) -> int:
            with plain.open("rb") as source, file.open("wb") as target:
                read_verified(
                    Watched(source, stop),
                    blob,
                    lambda piece: piece and target.write(compress_piece(piece)),
                )
            file.chmod(0o600)
            _sync(file)
            return file.stat().st_mtime_ns

        def move(_: object) -> None:
            file.replace(self.compressed_path(blob))
            _sync(self._blobs)

        async def replace() -> bool:
            await in_blob_thread(move, self.root)
            # A lease's holder may know the path of the plain file.
            is_free = blob.digest not in self._leases
            if is_free:
                self.compressed.add(blob.digest)
                self.modified[blob.digest] = modified
            unused = plain if is_free else self.compressed_path(blob)
            await in_blob_thread(lambda _: unused.unlink(missing_ok=True), self.root)
            return is_free

        async with self.temporary() as file:
            modified = await in_blob_thread(write, self.root)
            async with self.lock(blob.digest), self._scanning:
                return self.has(blob) and await to_the_end(replace())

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

        former = self._compressed_file(digest)
        status = await in_blob_thread(move, self.root)
        self.sizes[digest], self.modified[digest] = status.st_size, status.st_mtime_ns
        self._changed.add(digest)
        if former is not None:
            self.compressed.discard(digest)
            await in_blob_thread(lambda _: former.unlink(missing_ok=True), self.root)
            self._changed.add(digest)

    def _compressed_file(self, digest: str) -> Path | None:
        if digest not in self.compressed:
            return None
        return self.compressed_path(ImageBlob(digest=digest, size=self.sizes[digest]))

    async def remove(self, digest: str) -> None:
        """Delete a blob; the caller holds its lock."""
        path = self._compressed_file(digest) or self.path(digest)
        self.compressed.discard(digest)
        self.sizes.pop(digest, None)
        self.modified.pop(digest, None)
        self._changed.add(digest)
        await in_blob_thread(lambda _: path.unlink(missing_ok=True), self.root)
        self._changed.add(digest)

    async def destroy(self) -> None:
        """Delete the whole directory, unless an operation is using it."""
        async with self._scanning:
            if not self._leases:
                self._is_open, self.sizes, self.modified = False, {}, {}
                self.compressed = set()
                await in_blob_thread(lambda _: tree.remove(self.root), self.root)
