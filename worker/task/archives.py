"""Reads the archives of a task, which any user who may deploy can have written. Pure.

Nothing is decompressed until the runtime asks for the entries, in its thread.
"""

from __future__ import annotations

import gzip
import io
import tarfile
import zlib
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial

from proto.containers.archives import (
    ENTRIES_MAX,
    KEPT_ID,
    ROLE_HEADER,
    ROOT_NAME,
    UNPACKED_BYTES_MAX,
    Archive,
)
from proto.errors import InvalidError
from proto.text import quoted
from worker.images.layers.tarstream import data_of, members_of
from worker.runtime.api import ArchiveEntry, ContainerArchive

# Bounds the work on headers and padding, before and after decompression.
_STREAM_BYTES_MAX = 2 * UNPACKED_BYTES_MAX
_DEPTH_MAX = 200
_IDS_MAX = 2**32 - 1
_PERMISSIONS = 0o1777


def open_archives(
    archives: Sequence[Archive], parts: Mapping[str, bytes], writable: Collection[str] = ()
) -> list[ContainerArchive]:
    """Return a task's archives for the runtime; they share the limits, and can be read once."""
    budget = _Budget()
    return [
        ContainerArchive(
            target=archive.target,
            data=b"",
            is_seed=archive.is_seed,
            is_copy=archive.is_copy,
            replaced=archive.replaced,
            is_writable=archive.target in writable,
            extract=partial(_extract, [parts[name] for name in archive.parts], budget)
            if archive.parts
            else None,
        )
        for archive in archives
    ]


class _Limit:
    def __init__(self, limit: int, unit: str) -> None:
        self._left = limit
        self._message = f"the task's archives have more than {limit} {unit}"

    def spend(self, amount: int) -> None:
        self._left -= amount
        if self._left < 0:
            raise InvalidError(f"{self._message}: put large folders into the image")


class _Budget:
    def __init__(self) -> None:
        self.entries = _Limit(ENTRIES_MAX, "entries")
        self.content = _Limit(UNPACKED_BYTES_MAX, "bytes")
        self.packed = _Limit(_STREAM_BYTES_MAX, "compressed bytes")
        self.stream = _Limit(_STREAM_BYTES_MAX, "bytes with their headers")


class _Decompressor:
    def __init__(self, parts: Sequence[bytes], budget: _Budget) -> None:
        budget.packed.spend(sum(map(len, parts)))
        self._file = gzip.GzipFile(fileobj=io.BytesIO(b"".join(parts)))
        self._limit = budget.stream

    def read(self, size: int, /) -> bytes:
        try:
            data = self._file.read(size)
        except gzip.BadGzipFile, EOFError, zlib.error:
            # The library's message quotes the data, which may be any secret.
            raise InvalidError("the archive is not a complete gzip file") from None
        self._limit.spend(len(data))
        return data


def _extract(
    parts: Sequence[bytes], budget: _Budget, write: Callable[[ArchiveEntry], None]
) -> None:
    source, has_root = _Decompressor(parts, budget), False
    with members_of(source, "the archive") as (archive, members):
        for member in members:
            path = _check_path(member)
            budget.entries.spend(1 if has_root else 0)
            has_root, mode = True, member.mode & _PERMISSIONS
            describe = partial(
                ArchiveEntry,
                uid=_read_id(member.uname, member.uid),
                gid=_read_id(member.gname, member.gid),
                role=member.pax_headers.get(ROLE_HEADER, ""),
            )
            if member.isdir():
                write(describe(path, "folder", mode))
            elif member.isreg() and member.sparse is None:
                budget.content.spend(member.size)
                chunks = (chunk for _, chunk in data_of(archive, member))
                write(describe(path, "file", mode, chunks=chunks))
            elif member.issym() and path and "\0" not in member.linkname:
                write(describe(path, "link", mode, link=member.linkname))
            else:
                raise InvalidError(f"the entry {quoted(member.name)} has an unsupported type")
    while source.read(io.DEFAULT_BUFFER_SIZE):
        pass  # The checksum is at the end.
    if not has_root:
        raise InvalidError(f"the archive has no entry {ROOT_NAME}")


def _read_id(name: str, number: int) -> int:
    return number if name == KEPT_ID and 0 <= number < _IDS_MAX else -1


def _check_path(member: tarfile.TarInfo) -> str:
    """Return a member's path below the top entry."""
    top, *names = member.name.split("/")
    if top != ROOT_NAME or "\0" in member.name or not {"", ".", ".."}.isdisjoint(names):
        raise InvalidError(f"the entry {quoted(member.name)} is not a plain path in {ROOT_NAME}")
    if len(names) > _DEPTH_MAX:
        raise InvalidError(f"the entry {quoted(member.name)} is over {_DEPTH_MAX} folders deep")
    return "/".join(names)
