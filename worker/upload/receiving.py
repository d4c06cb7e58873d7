"""Writes the stream of an upload into a tree that no container can reach. All methods block.

Each entry is new, and is created by its plain name in a folder that this attempt has created.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterable
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

import msgspec

from proto.errors import InvalidError
from proto.text import quoted
from proto.volumes.uploads import CLIENT, LENGTH_BYTES, Header
from worker.files import kernel
from worker.runtime.project.claims import CLAIMS, encode_claim
from worker.volume.store import DATA

_FOLDER = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
_FLUSH_BYTES = 1024 * 1024
_DECODER = msgspec.msgpack.Decoder(Header)


class _Open(NamedTuple):
    descriptor: int
    header: Header


class Receiver:
    """Takes the stream in pieces of any size."""

    def __init__(self, directory: Path, contents: Path) -> None:
        """Build a volume in the empty `directory`, from the files in `contents` and the stream."""
        with ExitStack() as stack:
            self._claims = stack.enter_context((directory / CLAIMS).open("xb"))
            self._directory = os.open(directory, _FOLDER)
            stack.callback(os.close, self._directory)
            self._contents = os.open(contents, _FOLDER)
            stack.callback(os.close, self._contents)
            self._stack = stack.pop_all()
        self._folders: list[_Open] = []
        self._file: _Open | None = None
        self._position = self._flushed = 0
        self._rest = b""
        self._has_ended = False

    def close(self) -> None:
        """Close all files."""
        with self._stack:
            for entry in filter(None, (self._file, *self._folders)):
                os.close(entry.descriptor)

    def write(self, pieces: Iterable[bytes]) -> None:
        """Take the next bytes; raises `InvalidError` if they are malformed, or `OSError`."""
        for piece in pieces:
            data, self._rest = memoryview(self._rest + piece), b""
            while data:
                data = self._write_content(self._file, data) if self._file else self._parse(data)

    def finish(self) -> None:
        """Bring the complete tree onto the disk."""
        if not self._has_ended:
            raise InvalidError("the upload is incomplete")
        self._claims.flush()
        kernel.sync_filesystem(self._directory)

    def _parse(self, data: memoryview) -> memoryview:
        if self._has_ended:
            raise InvalidError("the upload has data after its end")
        end = LENGTH_BYTES + int.from_bytes(data[:LENGTH_BYTES])
        if len(data) < end:
            self._rest = bytes(data)
        elif end == LENGTH_BYTES and self._folders:
            self._leave_folders(0)
            self._has_ended = True
        else:
            try:
                self._create_entry(_DECODER.decode(data[LENGTH_BYTES:end]))
            except msgspec.MsgspecError as error:
                raise InvalidError(f"the upload has an invalid header: {error}") from error
        return data[end:]

    def _create_entry(self, header: Header) -> None:
        self._check_header(header)
        self._leave_folders(header.depth)
        parent = self._folders[-1].descriptor if self._folders else self._directory
        name = header.name if self._folders else os.fsencode(DATA)
        if stat.S_ISDIR(header.mode):
            os.mkdir(name, 0o700, dir_fd=parent)
            self._folders.append(_Open(os.open(name, _FOLDER, dir_fd=parent), header))
        elif stat.S_ISLNK(header.mode):
            os.symlink(header.link, name, dir_fd=parent)
            os.chown(name, *_find_owner(header), dir_fd=parent, follow_symlinks=False)
            os.utime(name, ns=(header.modified_ns,) * 2, dir_fd=parent, follow_symlinks=False)
        else:
            self._open_file(parent, header)
        if header.uid == CLIENT:
            names = [folder.header.name for folder in self._folders[1 : header.depth]]
            path = b"/".join([*names, header.name]) if header.depth else b"."
            self._claims.write(encode_claim(path, has_group=header.gid == CLIENT))

    def _check_header(self, header: Header) -> None:
        name, mode = header.name, header.mode
        if self._folders:
            is_plain = name not in {b"", b".", b".."} and b"/" not in name and b"\0" not in name
            is_placed = is_plain and 0 < header.depth <= len(self._folders)
        else:
            is_placed = header.depth == 0 and stat.S_ISDIR(mode)
        is_file = stat.S_ISREG(mode) and header.stamp and header.offset <= header.size
        is_link = stat.S_ISLNK(mode) and header.link and b"\0" not in header.link
        if not (is_placed and (is_file or is_link or stat.S_ISDIR(mode))):
            raise InvalidError(f"the upload has an invalid entry {quoted(os.fsdecode(name))}")

    def _leave_folders(self, depth: int) -> None:
        while len(self._folders) > depth:
            _complete_entry(self._folders.pop(), 0o3777)

    def _open_file(self, parent: int, header: Header) -> None:
        flags = os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC
        descriptor = os.open(header.stamp, flags, 0o600, dir_fd=self._contents)
        self._file = _Open(descriptor, header)
        self._position = self._flushed = header.offset
        if not header.offset <= os.fstat(descriptor).st_size <= header.size:
            raise InvalidError(f"the node lacks the start of {quoted(os.fsdecode(header.name))}")
        os.link(header.stamp, header.name, src_dir_fd=self._contents, dst_dir_fd=parent)
        self._write_content(self._file, memoryview(b""))

    def _write_content(self, file: _Open, data: memoryview) -> memoryview:
        wanted = data[: file.header.size - self._position]
        count = os.pwrite(file.descriptor, wanted, self._position) if wanted else 0
        self._position += count
        if self._position - self._flushed >= _FLUSH_BYTES:
            # This starts the writing, which then overlaps the transfer, and spares the cache.
            size = self._position - self._flushed
            os.posix_fadvise(file.descriptor, self._flushed, size, os.POSIX_FADV_DONTNEED)
            self._flushed = self._position
        if self._position == file.header.size:
            self._file = None
            _complete_entry(file, 0o1777)
        return data[count:]


def _find_owner(header: Header) -> tuple[int, int]:
    """Root keeps the client's own files until a task claims them."""
    return max(header.uid, 0), max(header.gid, 0)


def _complete_entry(entry: _Open, permissions: int) -> None:
    try:
        os.fchown(entry.descriptor, *_find_owner(entry.header))
        os.fchmod(entry.descriptor, entry.header.mode & permissions)
        os.utime(entry.descriptor, ns=(entry.header.modified_ns,) * 2)
    finally:
        os.close(entry.descriptor)
