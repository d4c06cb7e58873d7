"""Reads tar archives from a stream, safely and completely.

Python's `tarfile` has three problems here. It takes a damaged header in the middle of an archive
for its end. It trusts the length of a header (a name of two gigabytes takes as much memory). And
its regular expressions for extended headers take time that grows with the square of their length.
So members are created by `_Strict`, which recognises damaged headers and reads extended headers in
one pass. They are read from a `_Forward`, which limits the size of all headers of one member.

Source: POSIX pax, "pax Header Block"; the GNU tar manual, "Sparse Formats"; Go's archive/tar,
which Docker reads with (1 MiB for a header, global headers ignored, order in a sparse map).
"""

from __future__ import annotations

import tarfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from tarfile import (  # type: ignore[attr-defined]  # typeshed leaves these two out
    EmptyHeaderError,
    EOFHeaderError,
)
from typing import IO, cast, override

from proto.errors import InvalidError
from worker.images.work import CHUNK_BYTES, Reader

_LINE_FEED = 0x0A
# One digit more than a number of 64 bits can have.
_DIGITS_MAX = 20
# The largest size of a file in Linux, and the largest number in the API.
SIZE_BYTES_MAX = (1 << 63) - 1
# The limit of all headers of one member together. They contain extended attributes, a long name, a
# long target and the map of a sparse file.
HEADER_BYTES_MAX = 4 * 1024 * 1024
# The limit of headers before a member's own header. `tarfile` reads each of them by a recursive
# call.
HEADERS_MAX = 32


_SPECIAL_PARTS = frozenset({b"", b".", b".."})


class _DamagedError(Exception):
    """A header is missing or damaged. `tarfile` would ignore an error of its own class."""


class _Forward:
    """Makes a stream look like a file whose position only grows, for `tarfile`."""

    def __init__(self, source: Reader) -> None:
        self._source = source
        self._buffer = memoryview(b"")
        self._position = 0
        # How many bytes of a member's headers may still be read; None outside of headers.
        self.header_bytes_left: int | None = None
        self.headers = 0

    def tell(self) -> int:
        """Return the position: how many bytes were read."""
        return self._position

    def seek(self, position: int) -> int:
        """Skip the data up to a position.

        Raises:
            _DamagedError: the position was passed already, which happens only with a negative size.
        """
        if position < self._position:
            raise _DamagedError("a size in it is negative or too large")
        while self._position < position:
            if not self.take(position - self._position):
                break
        return self._position

    def read(self, size: int) -> bytes:
        """Return `size` bytes, or fewer at the end of the stream.

        Raises:
            _DamagedError: the headers of a member are too large.
        """
        if self.header_bytes_left is not None:
            self.header_bytes_left -= size
            if size < 0 or self.header_bytes_left < 0:
                raise _DamagedError(
                    f"the headers of one entry have more than {HEADER_BYTES_MAX} bytes"
                )
        chunks = []
        while size > 0 and (chunk := self.take(size)):
            chunks.append(chunk)
            size -= len(chunk)
        return b"".join(chunks)

    def take(self, size: int) -> memoryview:
        """Return 1 to `size` bytes, or none at the end of the stream."""
        if not self._buffer:
            self._buffer = memoryview(self._source.read(CHUNK_BYTES))
        taken, self._buffer = self._buffer[:size], self._buffer[size:]
        self._position += len(taken)
        return taken


class _Strict(tarfile.TarInfo):
    """A member of an archive that must end with an end marker."""

    is_end_optional = False

    @override
    @classmethod
    def fromtarfile(cls, tarfile: tarfile.TarFile) -> _Strict:
        """Read a member's header. A pax header before it leads to another call of this."""
        forward = cast("_Forward", tarfile.fileobj)
        is_first = forward.header_bytes_left is None
        if is_first:
            forward.header_bytes_left, forward.headers = HEADER_BYTES_MAX, 0
        try:
            member = cls._checked(tarfile)
        finally:
            if is_first:
                forward.header_bytes_left = None
        _check_sizes(member)
        return member

    @classmethod
    def _checked(cls, archive: tarfile.TarFile) -> _Strict:
        try:
            return super().fromtarfile(archive)
        except EOFHeaderError:
            raise
        except EmptyHeaderError as error:
            if cls.is_end_optional:
                # `tarfile` would refuse an empty archive.
                raise EOFHeaderError("the end") from error
            raise _DamagedError("it ends without the end marker") from error
        except tarfile.HeaderError as error:
            raise _DamagedError(str(error)) from error
        except (ValueError, IndexError, OverflowError) as error:
            raise _DamagedError(f"a header cannot be read ({error})") from error

    def _proc_member(self, archive: tarfile.TarFile) -> tarfile.TarInfo:
        """Read the data of a header; `tarfile` documents this method for subclasses."""
        # Counted here, since newer versions of `tarfile` bypass `fromtarfile` after a long name.
        forward = cast("_Forward", archive.fileobj)
        forward.headers += 1
        if forward.headers > HEADERS_MAX:
            raise _DamagedError(f"one entry has more than {HEADERS_MAX} headers")
        if self.size < 0:
            raise _DamagedError("a size in it is negative")
        if self.type == tarfile.XGLTYPE:
            _read_block(archive, self.size)
            return self.fromtarfile(archive)
        if self.type in {tarfile.XHDTYPE, tarfile.SOLARIS_XHDTYPE}:
            return self._extended(archive)
        member: tarfile.TarInfo = super()._proc_member(archive)  # type: ignore[misc]  # not in typeshed
        return member

    def _extended(self, archive: tarfile.TarFile) -> tarfile.TarInfo:
        """Read an extended header, and apply it to the member that follows."""
        records = _records(_read_block(archive, self.size))
        try:
            member = self.fromtarfile(archive)
        except tarfile.HeaderError as error:
            raise _DamagedError("it ends after an extended header") from error
        values = {key: value for key, value in records if value}
        member.pax_headers = values
        member.offset = self.offset
        _apply(member, values)
        if "size" in values and (member.isreg() or member.type not in tarfile.SUPPORTED_TYPES):
            member.size = _number(values["size"])
            # The position of the next header follows from the size in the extended header.
            blocks = -(-member.size // tarfile.BLOCKSIZE)
            archive.offset = member.offset_data + blocks * tarfile.BLOCKSIZE
        if member.isreg():
            _apply_sparse(archive, member, records, values)
        return member


class _Lenient(_Strict):
    """A member of an archive that may lack its end marker, as a digest proves its completeness."""

    is_end_optional = True


@contextmanager
def members_of(
    source: Reader, what: str, *, is_end_optional: bool = False
) -> Iterator[tuple[tarfile.TarFile, Iterator[tarfile.TarInfo]]]:
    """Open an uncompressed tar stream; provide the archive, for `extractfile`, and its members.

    Raises:
        InvalidError: the archive is damaged; the message names `what`. This is also raised for
            errors in the block of the `with` statement.
    """
    kind = _Lenient if is_end_optional else _Strict
    try:
        with tarfile.TarFile(
            fileobj=cast("IO[bytes]", _Forward(source)),
            tarinfo=kind,
            encoding="utf-8",
            errors="surrogateescape",
        ) as archive:
            yield archive, _iterate(archive)
    except (tarfile.TarError, _DamagedError, EOFError) as error:
        raise InvalidError(f"{what} is not a complete tar archive: {error}") from error


def _read_block(archive: tarfile.TarFile, size: int) -> bytes:
    """Read the data of a header, within the limit of all headers."""
    padded = -(-size // tarfile.BLOCKSIZE) * tarfile.BLOCKSIZE
    data = cast("_Forward", archive.fileobj).read(padded)
    if len(data) < size:
        raise _DamagedError("it ends in the middle of a header")
    return data[:size]


def _records(data: bytes) -> list[tuple[str, str]]:
    """Split an extended header: each record is `<its length> <key>=<value>` and a line feed."""
    records, start = [], 0
    while start < len(data):
        space = data.find(b" ", start, start + _DIGITS_MAX)
        digits = data[start:space] if space > 0 else b""
        end = start + int(digits) if digits.isdigit() else 0
        key, equals, value = data[space + 1 : end - 1].partition(b"=")
        if not space < end <= len(data) or not key or not equals or data[end - 1] != _LINE_FEED:
            raise _DamagedError("an extended header has a record that cannot be read")
        records.append((_text(key), _text(value)))
        start = end
    return records


def _text(data: bytes) -> str:
    return data.decode("utf-8", "surrogateescape")


def _number(text: str) -> int:
    if not text.isascii() or not text.isdigit() or len(text) > _DIGITS_MAX:
        raise _DamagedError("an extended header has a malformed number")
    return int(text)


def _apply(member: tarfile.TarInfo, values: Mapping[str, str]) -> None:
    member.name = values.get("GNU.sparse.name", values.get("path", member.name))
    if member.isdir():
        member.name = member.name.rstrip("/")
    member.linkname = values.get("linkpath", member.linkname)
    member.uname = values.get("uname", member.uname)
    member.gname = values.get("gname", member.gname)
    if "uid" in values:
        member.uid = _number(values["uid"])
    if "gid" in values:
        member.gid = _number(values["gid"])
    if "mtime" in values:
        member.mtime = float(values["mtime"])


def _apply_sparse(
    archive: tarfile.TarFile,
    member: tarfile.TarInfo,
    records: Sequence[tuple[str, str]],
    values: Mapping[str, str],
) -> None:
    """Read the map of a sparse file, in any of GNU's three formats."""
    if "GNU.sparse.map" in values:
        numbers = [_number(part) for part in values["GNU.sparse.map"].split(",")]
    elif "GNU.sparse.size" in values:
        wanted = {"GNU.sparse.offset", "GNU.sparse.numbytes"}
        numbers = [_number(value) for key, value in records if key in wanted]
    elif (values.get("GNU.sparse.major"), values.get("GNU.sparse.minor")) == ("1", "0"):
        forward = cast("_Forward", archive.fileobj)
        numbers = _numbers_before_data(forward)
        member.offset_data = forward.tell()
    else:
        return
    runs = list(zip(numbers[::2], numbers[1::2], strict=True))
    member.sparse = runs  # type: ignore[assignment]  # typeshed has no type for it
    for key in ("GNU.sparse.size", "GNU.sparse.realsize"):
        if key in values:
            member.size = _number(values[key])


def _numbers_before_data(forward: _Forward) -> list[int]:
    """Read a map at the beginning of the data: one number in each line, the first is the count."""
    numbers: list[int] = []
    rest = b""
    while not numbers or len(numbers) < 1 + 2 * numbers[0]:
        block = forward.read(tarfile.BLOCKSIZE)
        *lines, rest = (rest + block).split(b"\n")
        if not block or len(rest) > max(_DIGITS_MAX, tarfile.BLOCKSIZE):
            raise _DamagedError("the map of a sparse file cannot be read")
        wanted = None if not numbers else 1 + 2 * numbers[0] - len(numbers)
        numbers += [_number(_text(line)) for line in lines[:wanted]]
        # The rest of the last block is padding.
        if len(numbers) >= 1 + 2 * numbers[0]:
            break
    return numbers[1 : 1 + 2 * numbers[0]]


def runs_of(member: tarfile.TarInfo) -> list[tuple[int, int]]:
    """Return the parts of a sparse file that have data: the offset and the length of each."""
    if member.sparse is None:
        return [(0, member.size)]
    # typeshed has no type for it.
    return cast("list[tuple[int, int]]", member.sparse)


def data_of(archive: tarfile.TarFile, member: tarfile.TarInfo) -> Iterator[tuple[int, memoryview]]:
    """Yield the data of a regular file in pieces, each after its offset in the file.

    This has to come before the next member is asked for. Holes of sparse files are left out.
    """
    forward = cast("_Forward", archive.fileobj)
    forward.seek(member.offset_data)
    for offset, length in runs_of(member):
        place, end = offset, offset + length
        while place < end:
            piece = forward.take(end - place)
            if not piece:
                raise tarfile.ReadError("unexpected end of data")
            yield place, piece
            place += len(piece)


def _check_sizes(member: tarfile.TarInfo) -> None:
    """Check that a member's size is possible, and that the map of a sparse file is in order."""
    end = 0
    for offset, length in runs_of(member):
        if not length:
            # The oldest format fills the rest of its header with empty parts.
            continue
        if offset < end or length < 0:
            raise _DamagedError("the map of a sparse file is not in order")
        end = offset + length
    if not end <= member.size <= SIZE_BYTES_MAX:
        raise _DamagedError("a size in it is negative or too large")


def _iterate(archive: tarfile.TarFile) -> Iterator[tarfile.TarInfo]:
    # `tarfile` has read the first member when it was opened.
    member = archive.next()
    while member is not None:
        yield member
        member = archive.next()
        # `tarfile` keeps all members in memory, which is too much for a layer of 100,000 files.
        archive.members.clear()  # type: ignore[attr-defined]  # public, but not in typeshed


def lexical_parts(name: str) -> tuple[bytes, ...] | None:
    """Split a member's name into its parts, with `.` and `..` resolved.

    A leading slash means the archive's root. The empty tuple is the root itself, and None means
    that the name leads out of the archive.
    """
    parts: list[bytes] = []
    given = name.encode("utf-8", "surrogateescape").split(b"/")
    if _SPECIAL_PARTS.isdisjoint(given):
        return tuple(given)
    for part in given:
        if part in {b"", b"."}:
            continue
        if part == b"..":
            if not parts:
                return None
            parts.pop()
        else:
            parts.append(part)
    return tuple(parts)
