"""Packs a file or folder of a project. Equal files give equal bytes, so no task restarts. Pure."""

from __future__ import annotations

import gzip
import io
import posixpath
import stat
import tarfile
from collections.abc import Callable, Collection, Iterable, Iterator
from typing import NamedTuple, Protocol

from gotext.units import human_size
from proto.containers.archives import (
    ENTRIES_MAX,
    KEPT_ID,
    ROLE_HEADER,
    ROOT_NAME,
    UNPACKED_BYTES_MAX,
)
from proto.deployments.projects import PACKED_BYTES_MAX
from proto.errors import InvalidError

PRIVATE_NAMES = frozenset({".git", ".env"})
_TYPES = {
    stat.S_IFREG: tarfile.REGTYPE,
    stat.S_IFDIR: tarfile.DIRTYPE,
    stat.S_IFLNK: tarfile.SYMTYPE,
}


class Entry(NamedTuple):
    """A file, folder or link. `mode` has its type too; an ID of -1 is that of who deploys."""

    name: str
    mode: int
    size: int = 0
    link: str = ""
    uid: int = -1
    gid: int = -1
    role: str = ""

    @property
    def is_folder(self) -> bool:
        """Whether it is a folder, and no link to one."""
        return stat.S_ISDIR(self.mode)


class Folder(Protocol):
    """The files of a project, by absolute paths. Each method raises `OSError`."""

    def find(self, path: str) -> Entry | None:
        """Describe what a path leads to, under the name ""; None if it does not exist."""

    def list_children(self, path: str) -> list[Entry]:
        """Describe what is in a folder, without following links."""

    def read(self, path: str, size: int) -> bytes:
        """Return the content of a file that had a size when it was listed."""


def walk(
    folder: Folder,
    path: str,
    top: Entry,
    skipped: Collection[str],
    note_left_out: Callable[[str], None] = lambda _name: None,
    *,
    private: Collection[str] = PRIVATE_NAMES,
) -> Iterator[Entry]:
    """Yield what travels of a path, parents first: all but `skipped` paths and `private` names."""
    waiting = [top]
    while waiting:
        entry = waiting.pop()
        here = join_path(path, entry.name)
        if here in skipped:
            continue
        yield entry
        for child in sorted(folder.list_children(here), reverse=True) if entry.is_folder else ():
            name = posixpath.join(entry.name, child.name)
            if child.name not in private and stat.S_IFMT(child.mode) in _TYPES:
                waiting.append(child._replace(name=name))
            else:
                note_left_out(name)


def join_path(path: str, name: str) -> str:
    """Return the path of an entry; the name "" is the path itself."""
    return posixpath.join(path, name) if name else path


def measure_entries(entries: list[Entry]) -> str:
    """Return the number and size of some files, in words."""
    sizes = [entry.size for entry in entries if not entry.is_folder]
    return describe_files(len(sizes), sum(sizes))


def describe_files(count: int, size: int) -> str:
    """Return a number of files and their size, in words."""
    return f"{count} file{'s' * (count != 1)}, {human_size(size)}"


class Packer:
    """Packs the archives of one deployment, within limits that they share."""

    def __init__(self) -> None:
        """Begin with nothing packed."""
        self._entries = self._unpacked = self._packed = 0

    def admit(self, entries: Iterable[Entry]) -> list[Entry]:
        """List entries before anything is read; raises `InvalidError` at the first one too many."""
        found, size = [], self._unpacked
        for entry in entries:
            found.append(entry)
            size += entry.size
            if self._entries + len(found) > ENTRIES_MAX:
                raise InvalidError(f"the mounted files would be more than {ENTRIES_MAX}")
            if size > UNPACKED_BYTES_MAX:
                raise InvalidError(f"the mounted files would exceed {UNPACKED_BYTES_MAX >> 20} MiB")
        return found

    def pack(self, entries: list[Entry], read: Callable[[Entry], bytes]) -> bytes:
        """Return the archive of admitted entries; raises `InvalidError` if it is too large."""
        output = io.BytesIO()
        with (
            gzip.GzipFile(fileobj=output, mode="wb", compresslevel=6, mtime=0) as compressed,
            tarfile.open(fileobj=compressed, mode="w", encoding="utf-8") as archive,
        ):
            for entry in entries:
                info = tarfile.TarInfo(join_path(ROOT_NAME, entry.name))
                info.type, info.mode = _TYPES[stat.S_IFMT(entry.mode)], entry.mode & 0o1777
                data = read(entry) if entry.size else b""
                info.size, info.linkname = len(data), entry.link
                _add_attributes(info, entry)
                archive.addfile(info, io.BytesIO(data))
                self._check_packed(output.tell())
        self._check_packed(output.tell())
        self._entries += len(entries)
        self._unpacked += sum(entry.size for entry in entries)
        self._packed += output.tell()
        return output.getvalue()

    def _check_packed(self, size: int) -> None:
        if self._packed + size > PACKED_BYTES_MAX:
            raise InvalidError(
                f"the mounted files would exceed {PACKED_BYTES_MAX >> 20} MiB when compressed"
            )


def _add_attributes(info: tarfile.TarInfo, entry: Entry) -> None:
    if entry.uid >= 0:
        info.uid, info.uname = entry.uid, KEPT_ID
    if entry.gid >= 0:
        info.gid, info.gname = entry.gid, KEPT_ID
    if entry.role:
        info.pax_headers = {ROLE_HEADER: entry.role}
