"""Keeps a layer's archive without the contents of its files, which the unpacked layer has.

Such a *split* and the layer's directory give the archive again, byte for byte, so a node need not
store a layer twice. A split is a gzip stream of records. Each has a part of the archive as it is,
and may name a file whose content follows that part. All functions block.
"""

from __future__ import annotations

import contextlib
import gzip
import hashlib
import os
import struct
import zlib
from collections.abc import Generator, Iterator
from pathlib import Path
from typing import BinaryIO

from proto.errors import CorruptError
from worker.files import beneath
from worker.images.layers.tarstream import lexical_parts, members_of
from worker.images.work import CHUNK_BYTES, Reader

LARGE_LAYER_BYTES_MIN = 4 << 20
"""Smaller layers are stored as they are: splitting or compressing them would gain little."""

# The lengths of the archive's part, of the file's path and of the file's content.
_RECORD = struct.Struct(">IIQ")


class Splitter:
    """A reader that writes the split of the archive which is read through it."""

    def __init__(self, source: Reader, split: gzip.GzipFile) -> None:
        """Read the archive from `source`."""
        self._source = source
        self._split = split
        self._chunk = b""
        self._chunk_offset = 0
        # The position in the archive up to which the split describes it.
        self._recorded = 0

    def read(self, size: int, /) -> bytes:
        """Return 1 to `size` bytes, or b"" at the end."""
        end = self._chunk_offset + len(self._chunk)
        if self._recorded < end:
            self.omit_file(b"", end, 0)
        self._chunk, self._chunk_offset = self._source.read(min(size, CHUNK_BYTES)), end
        return self._chunk

    def omit_file(self, path: bytes, offset: int, size: int) -> None:
        """Leave out a file's content, which begins at `offset` and has not been consumed yet."""
        assert self._chunk_offset <= self._recorded <= offset
        part = self._chunk[self._recorded - self._chunk_offset : offset - self._chunk_offset]
        assert len(part) == offset - self._recorded
        self._split.write(_RECORD.pack(len(part), len(path), size) + part + path)
        self._recorded = offset + size


@contextlib.contextmanager
def splitting(source: Reader, target: Path) -> Iterator[Splitter]:
    """Provide a reader of an archive; the split is complete at the end of the block."""
    with gzip.GzipFile(target, "wb", compresslevel=1, mtime=0) as split:
        splitter = Splitter(source, split)
        yield splitter
        while splitter.read(CHUNK_BYTES):
            pass


def write_split(source: Reader, target: Path, what: str) -> None:
    """Write the split of an archive that was unpacked earlier.

    If an entry has replaced another, the result is wrong, so check it with `join_split`.
    """
    with (
        splitting(source, target) as splitter,
        members_of(splitter, what, is_end_optional=True) as (_, members),
    ):
        for member in members:
            parts = lexical_parts(member.name)
            if parts and member.isreg() and member.size and member.sparse is None:
                splitter.omit_file(b"/".join(parts), member.offset_data, member.size)


def join_split(split: Path, directory: Path, diff_id: str) -> Generator[bytes]:
    """Yield a layer's archive in chunks that are not empty.

    Raises:
        CorruptError: the split or a file of the layer is damaged. This precedes the last chunk.
    """
    digest, buffer = hashlib.sha256(), bytearray()
    try:
        with contextlib.closing(_pieces(split, directory)) as pieces:
            for piece in pieces:
                if piece and len(buffer) >= CHUNK_BYTES:
                    yield bytes(buffer)
                    buffer.clear()
                digest.update(piece)
                buffer += piece
    except (gzip.BadGzipFile, zlib.error, EOFError, struct.error) as error:
        raise CorruptError(str(split), 0, str(error)) from error
    if (found := f"sha256:{digest.hexdigest()}") != diff_id:
        raise CorruptError(str(directory), 0, f"the layer has the digest {found}, not {diff_id}")
    yield bytes(buffer)


def _pieces(split: Path, directory: Path) -> Generator[bytes]:
    with contextlib.ExitStack() as stack:
        records = stack.enter_context(gzip.open(split))
        root = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        stack.callback(os.close, root)
        while header := records.read(_RECORD.size):
            part_bytes, path_bytes, left = _RECORD.unpack(header)
            yield records.read(min(part_bytes, CHUNK_BYTES))
            if left:
                with _open_file(
                    root, records.read(min(path_bytes, CHUNK_BYTES)), directory
                ) as file:
                    while left and (data := file.read(min(left, CHUNK_BYTES))):
                        left -= len(data)
                        yield data


def _open_file(root: int, path: bytes, directory: Path) -> BinaryIO:
    descriptor = None if b"\0" in path else beneath.open_regular(root, path)
    if descriptor is None:
        raise CorruptError(str(directory), 0, "a file of the layer is missing")
    return os.fdopen(descriptor, "rb", buffering=0)


class ChunkReader:
    """A reader of chunks that are not empty."""

    def __init__(self, chunks: Iterator[bytes]) -> None:
        """Create a reader of `chunks`."""
        self._chunks = chunks
        self._rest = b""

    def read(self, size: int, /) -> bytes:
        """Return 1 to `size` bytes, or b"" at the end."""
        chunk = self._rest or next(self._chunks, b"")
        self._rest = chunk[size:]
        return chunk[:size]
