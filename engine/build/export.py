"""Reads the files of a build's result, for `--output type=local` and `type=tar`."""

from __future__ import annotations

import os
import stat
import tarfile
from collections.abc import Iterator
from pathlib import Path

from engine.build.listing import check_count
from proto.deployments.buildwire import PIECE_BYTES
from worker.files import packing

_TAR_TYPES = {
    stat.S_IFREG: tarfile.REGTYPE,
    stat.S_IFDIR: tarfile.DIRTYPE,
    stat.S_IFLNK: tarfile.SYMTYPE,
    stat.S_IFIFO: tarfile.FIFOTYPE,
}


def walk(root: Path) -> Iterator[tuple[str, os.stat_result, str]]:
    """Yield each path with its status and link target, sorted, without devices and sockets."""
    waiting, count = [""], 0
    while waiting:
        path = waiting.pop()
        place = root / path
        status = place.lstat() if path else place.stat()
        if path and stat.S_IFMT(status.st_mode) in _TAR_TYPES:
            check_count(count := count + 1)
            link = os.readlink(place) if stat.S_ISLNK(status.st_mode) else ""  # noqa: PTH115 -- as is
            yield path, status, link
        if stat.S_ISDIR(status.st_mode):
            names = sorted((child.name for child in place.iterdir()), key=os.fsencode, reverse=True)
            waiting += [f"{path}/{name}" if path else name for name in names]


def content_of(root: Path, path: str) -> Iterator[bytes]:
    """Yield the content of a regular file that `walk` has found."""
    with (root / path).open("rb") as file:
        while data := file.read(PIECE_BYTES):
            yield data


def tar_of(root: Path) -> Iterator[bytes]:
    """Yield a tar archive of all files, in pieces of about `PIECE_BYTES`."""
    pending = bytearray()
    for path, status, link in walk(root):
        member = tarfile.TarInfo(path)
        member.type, member.linkname = _TAR_TYPES[stat.S_IFMT(status.st_mode)], link
        member.mode, member.mtime = stat.S_IMODE(status.st_mode), int(status.st_mtime)
        member.uid, member.gid = status.st_uid, status.st_gid
        member.size = status.st_size if member.isreg() else 0
        pending += packing.encode_header(member)
        for data in content_of(root, path) if member.size else (b"",):
            pending += data
            if len(pending) >= PIECE_BYTES:
                yield bytes(pending)
                pending.clear()
        pending += bytes(-member.size % tarfile.BLOCKSIZE)
    yield bytes(pending) + bytes(2 * tarfile.BLOCKSIZE)
