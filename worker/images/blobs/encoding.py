"""Compresses blobs for the network and for a manager's disk.

This is only an encoding: a blob's digest and size remain those of its plain content. Each piece is
a gzip member of its own, so that data which does not shrink is passed on at almost no cost.

ISA-L compresses five times as fast as zlib, and decompresses twice as fast. It is not installed on
every kind of machine. Both read what the other has written.
"""

from __future__ import annotations

import contextlib
import os
import zlib
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import cast

from proto.errors import CorruptError, InvalidError
from worker.images.layers.compression import decompressed
from worker.images.work import Reader

_ISAL_ERRORS: tuple[type[Exception], ...] = ()
try:
    from isal import igzip_lib, isal_zlib

    HAS_ISAL = True
    _ISAL_ERRORS = (cast("type[Exception]", igzip_lib.IsalError),)  # Its stub has an instance.
except ModuleNotFoundError:
    HAS_ISAL = False

_GZIP_WBITS = 31
# Level 6 saves another tenth, in three times the time.
_LEVEL = 1
_SAMPLE_BYTES = 2048
_PIECE_SAMPLES, _FILE_SAMPLES = 4, 256
_RATIO_MAX = 0.9


def _compress(data: bytes) -> bytes:
    member: bytes = (isal_zlib.compress if HAS_ISAL else zlib.compress)(data, _LEVEL, _GZIP_WBITS)
    return member


def _shrinks(sample: bytes) -> bool:
    return len(_compress(sample)) < _RATIO_MAX * len(sample)


def _offsets(size: int, count: int) -> range:
    return range(0, size, max(size // count, _SAMPLE_BYTES))


def compress_piece(piece: bytes) -> bytes:
    """Return a gzip member with a piece of a blob."""
    offsets = _offsets(len(piece), _PIECE_SAMPLES)
    sample = b"".join(piece[offset : offset + _SAMPLE_BYTES] for offset in offsets)
    return _compress(piece) if _shrinks(sample) else zlib.compress(piece, 0, _GZIP_WBITS)


def is_compressible(path: Path) -> bool:
    """Tell from samples whether compressing a file is worth it. This blocks."""
    with path.open("rb", buffering=0) as file:
        offsets = _offsets(os.fstat(file.fileno()).st_size, _FILE_SAMPLES)
        return _shrinks(b"".join(os.pread(file.fileno(), _SAMPLE_BYTES, at) for at in offsets))


class _Decoded:
    """A reader for which invalid gzip data is a damaged copy, and not an invalid layer."""

    def __init__(self, source: Reader, what: str) -> None:
        self._source = source
        self._what = what

    def read(self, size: int, /) -> bytes:
        try:
            return self._source.read(size) if size else b""
        except InvalidError as error:
            raise CorruptError(self._what, 0, error.message) from error
        except _ISAL_ERRORS as error:
            raise CorruptError(self._what, 0, f"its compressed form is corrupt: {error}") from error


@contextlib.contextmanager
def decoding(source: Reader, what: str) -> Iterator[Reader]:
    """Provide a reader of the plain content of a compressed blob; it raises `CorruptError`."""
    gunzip = partial(igzip_lib.IgzipDecompressor, igzip_lib.DECOMP_GZIP) if HAS_ISAL else None
    with decompressed(source, "its compressed form", gunzip) as plain:
        yield _Decoded(plain, what)
