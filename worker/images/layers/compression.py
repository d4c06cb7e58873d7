"""Decompresses streams and computes their digests, in constant memory.

`decompressed` recognises gzip, bzip2, xz and zstd by their first bytes, and passes other data
through. Damaged data raises `InvalidError`.
"""

from __future__ import annotations

import bz2
import hashlib
import lzma
import zlib
from collections.abc import Callable, Iterator
from compression import zstd
from contextlib import contextmanager
from pathlib import Path
from typing import Protocol

from proto.errors import InvalidError
from worker.images.work import CHUNK_BYTES, Reader

_MAGIC_BYTES = 6
_GZIP = b"\x1f\x8b"
_ZSTD = b"\x28\xb5\x2f\xfd"
# A zstd stream may begin with a skippable frame, whose magic number has 16 values.
_ZSTD_SKIPPABLE = tuple(bytes([first]) + b"\x2a\x4d\x18" for first in range(0x50, 0x60))
_XZ = b"\xfd7zXZ\x00"
_BZIP2 = b"BZh"
# This value tells zlib to expect a gzip header and trailer.
_GZIP_WBITS = 31


class Hashing:
    """A reader that computes the SHA-256 digest and the length of the data that it returns."""

    def __init__(self, source: Reader) -> None:
        """Create a reader of `source`."""
        self._source = source
        self._hash = hashlib.sha256()
        self.count = 0

    def read(self, size: int, /) -> bytes:
        """Return 1 to `size` bytes, or b"" at the end."""
        data = self._source.read(size)
        self._hash.update(data)
        self.count += len(data)
        return data

    @property
    def digest(self) -> str:
        """The digest `sha256:…` of everything that was read so far."""
        return "sha256:" + self._hash.hexdigest()

    def drain(self) -> None:
        """Read to the end."""
        while self.read(CHUNK_BYTES):
            pass


class _Decompressor(Protocol):
    """The interface of decompressors in bz2, lzma and zstd, to which zlib is adapted."""

    @property
    def eof(self) -> bool: ...
    @property
    def needs_input(self) -> bool: ...
    @property
    def unused_data(self) -> bytes: ...
    def decompress(self, data: bytes, max_length: int) -> bytes: ...


class _Gzip:
    def __init__(self) -> None:
        self._inner = zlib.decompressobj(_GZIP_WBITS)

    @property
    def eof(self) -> bool:
        return self._inner.eof

    @property
    def needs_input(self) -> bool:
        return not self._inner.unconsumed_tail

    @property
    def unused_data(self) -> bytes:
        return self._inner.unused_data

    def decompress(self, data: bytes, max_length: int) -> bytes:
        return self._inner.decompress(self._inner.unconsumed_tail + data, max_length)


class _Inflating:
    """A reader of a compressed stream, which may consist of several members."""

    def __init__(self, source: Reader, make: Callable[[], _Decompressor], what: str) -> None:
        self._source = source
        self._make = make
        self._inner = make()
        self._what = what

    def read(self, size: int, /) -> bytes:
        while True:
            data = b""
            is_last = False
            if self._inner.eof:
                data = self._next_member()
                if not data:
                    return b""
                self._inner = self._make()
            elif self._inner.needs_input:
                data = self._source.read(CHUNK_BYTES)
                is_last = not data
            out = self._decompress(data, size)
            if out:
                return out
            if is_last and not self._inner.eof:
                raise InvalidError(f"{self._what} is truncated: unexpected end of compressed data")

    def _decompress(self, data: bytes, size: int) -> bytes:
        try:
            return self._inner.decompress(data, size)
        except (zlib.error, lzma.LZMAError, zstd.ZstdError, ValueError, OSError) as error:
            # bz2 reports damaged data as an OSError.
            raise InvalidError(f"{self._what} is corrupt: {error}") from error

    def _next_member(self) -> bytes:
        """Return the beginning of the next member; zeros between members are padding."""
        rest = self._inner.unused_data.lstrip(b"\0")
        while not rest:
            data = self._source.read(CHUNK_BYTES)
            if not data:
                break
            rest = data.lstrip(b"\0")
        return rest


class _Peeked:
    """A reader that can look at the first bytes without consuming them."""

    def __init__(self, source: Reader) -> None:
        self._source = source
        self.head = b""
        while len(self.head) < _MAGIC_BYTES and (data := source.read(CHUNK_BYTES)):
            self.head += data

    def read(self, size: int, /) -> bytes:
        if self.head:
            data, self.head = self.head[:size], self.head[size:]
            return data
        return self._source.read(size)


@contextmanager
def decompressed(
    source: Reader, what: str, gunzip: Callable[[], _Decompressor] | None = None
) -> Iterator[Reader]:
    """Provide a reader of the decompressed data of `source`; the format is recognised.

    Args:
        source: the stream. It is read to its end only if the caller does so.
        what: the name of the stream for messages ("layer sha256:…").
        gunzip: returns a decompressor for a gzip member, in place of zlib's.
    """
    peeked = _Peeked(source)
    if peeked.head.startswith(_GZIP):
        yield _Inflating(peeked, gunzip or _Gzip, what)
    elif peeked.head.startswith(_BZIP2):
        yield _Inflating(peeked, bz2.BZ2Decompressor, what)
    elif peeked.head.startswith(_XZ):
        yield _Inflating(peeked, lzma.LZMADecompressor, what)
    elif peeked.head.startswith((_ZSTD, *_ZSTD_SKIPPABLE)):
        yield _Inflating(peeked, zstd.ZstdDecompressor, what)
    else:
        yield peeked


def is_gzip(path: Path) -> bool:
    """Tell whether a file is compressed with gzip."""
    with path.open("rb") as file:
        return file.read(len(_GZIP)) == _GZIP


def gzip_to(source: Reader, write: Callable[[bytes], object]) -> None:
    """Compress `source` with gzip, without name and time, so that equal data gives equal files."""
    packer = zlib.compressobj(6, zlib.DEFLATED, _GZIP_WBITS)
    while data := source.read(CHUNK_BYTES):
        write(packer.compress(data))
    write(packer.flush())
