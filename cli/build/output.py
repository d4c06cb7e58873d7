"""Stores the files of a build's result, which arrive as a tar archive."""

from __future__ import annotations

import io
import os
import shutil
import sys
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import override

from cli.build.options import STDIN, Output
from cli.errors import CommandError


def store_output(output: Output, pieces: Iterator[bytes]) -> None:
    """Write the archive to a file or to standard output, or unpack it into a directory."""
    destination = Path(output.destination)
    if output.type == "local":
        destination.mkdir(parents=True, exist_ok=True)
        _unpack(io.BufferedReader(_Stream(pieces)), destination)
    elif output.destination == STDIN:
        sys.stdout.buffer.writelines(pieces)
    else:
        with destination.open("wb") as file:
            file.writelines(pieces)


class _Stream(io.RawIOBase):
    def __init__(self, pieces: Iterator[bytes]) -> None:
        super().__init__()
        self._pieces = pieces
        self._rest = memoryview(b"")

    @override
    def readable(self) -> bool:
        return True

    @override
    def readinto(self, buffer: object) -> int:
        view = memoryview(buffer)  # type: ignore[arg-type]  # a writable buffer
        self._rest = self._rest or memoryview(next(self._pieces, b""))
        size = min(len(view), len(self._rest))
        view[:size], self._rest = self._rest[:size], self._rest[size:]
        return size


def _unpack(stream: io.BufferedReader, destination: Path) -> None:
    """Unpack as this user. Each entry must follow its directory, so none is written via a link."""
    directories: dict[str, tarfile.TarInfo | None] = {"": None}
    with tarfile.open(fileobj=stream, mode="r|") as archive:
        for member in archive:
            parent, _, name = member.name.rpartition("/")
            is_placed = parent in directories and member.name not in directories
            if not is_placed or name in {"", ".", ".."} or member.name.startswith("/"):
                raise CommandError(f"the builder has sent an invalid path: {member.name}")
            path = destination / member.name
            if path.is_symlink() or not path.is_dir():
                path.unlink(missing_ok=True)
            if member.isdir():
                path.mkdir(exist_ok=True)
                directories[member.name] = member
            elif member.issym():
                path.symlink_to(member.linkname)
            elif member.isreg() and (content := archive.extractfile(member)) is not None:
                with path.open("xb") as file:
                    shutil.copyfileobj(content, file)
                _set_attributes(path, member)
    for name, directory in reversed(directories.items()):
        if directory is not None:
            _set_attributes(destination / name, directory)


def _set_attributes(path: Path, member: tarfile.TarInfo) -> None:
    path.chmod(member.mode & 0o777)
    os.utime(path, (member.mtime, member.mtime))
