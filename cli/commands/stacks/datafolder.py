"""Reads a project's data on this machine, with one open listing for each level of folders."""

from __future__ import annotations

import errno
import hashlib
import os
import stat
import struct
import sys
from collections.abc import Callable, Collection, Iterator
from pathlib import Path
from typing import NamedTuple

from cli.commands.stacks.folder import Person
from proto.volumes.uploads import DEPTH_MAX, Header
from stack.project.data import Survey, marks_running
from stack.project.guessing import is_database_file

_LEFT_OUT_MAX = 1000
# Databases hold a lock on these while they run.
_LOCKED_NAMES = frozenset({"ibdata1", "aria_log_control", "lock", "db"})
_LOCKED_ENDINGS = (".lock", "-shm", ".mdb", ".bolt")


class Item(NamedTuple):
    """A file, folder or link that travels."""

    path: str
    header: Header
    has_other_names: bool = False


def stamp_file(path: str, status: os.stat_result) -> str:
    """Return a text that changes with a file. Some file systems have no numbers for inodes."""
    place = status.st_dev if status.st_nlink > 1 and status.st_ino else path
    facts = place, status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns
    return hashlib.blake2b(ascii(facts).encode(), digest_size=16).hexdigest()


class DataWalk:
    """Lists a data folder, parents first; a single file is listed in a folder of its own."""

    def __init__(
        self,
        skipped: Collection[str],
        leave_out: Callable[[str], None] = lambda _path: None,
    ) -> None:
        """Take the arguments of `Surveyor.survey`; `leave_out` learns what does not travel."""
        self._skipped, self._leave_out = skipped, leave_out
        self._person = Person()

    def list_items(self, path: str) -> Iterator[Item]:
        """Yield what travels; raises `OSError`."""
        top = Path(path)
        if top.is_dir():
            yield from self._list_tree(path, "", top.stat(), 0)
        else:
            yield Item(path, Header(0, b"", stat.S_IFDIR | 0o755))
            yield from self._list_tree(path, top.name, top.stat(), 1)

    def _list_tree(
        self, path: str, name: str, status: os.stat_result, depth: int
    ) -> Iterator[Item]:
        mode, is_file = status.st_mode, stat.S_ISREG(status.st_mode)
        if not (is_file or stat.S_ISDIR(mode) or stat.S_ISLNK(mode)):
            self._leave_out(path)
            return
        if depth > DEPTH_MAX:
            raise OSError(errno.ELOOP, f"it is over {DEPTH_MAX} folders deep", path)
        header = Header(
            *(depth, os.fsencode(name), mode, *self._person.find_owner(status)),
            modified_ns=status.st_mtime_ns,
            link=os.readlink(os.fsencode(path)) if stat.S_ISLNK(mode) else b"",  # noqa: PTH115 -- as it is
            size=status.st_size if is_file else 0,
            stamp=stamp_file(path, status) if is_file else "",
        )
        yield Item(path, header, is_file and status.st_nlink > 1)
        if not stat.S_ISDIR(mode):
            return
        with os.scandir(path) as children:
            for child in (child for child in children if child.path not in self._skipped):
                yield from self._list_tree(child.path, child.name, os.lstat(child.path), depth + 1)


class LocalSurveyor:
    """A `stack.project.data.Surveyor` on the disk."""

    def survey(self, path: str, skipped: Collection[str]) -> Survey:
        """Look at all that travels of a path, and check that it can be read."""
        left_out: list[str] = []

        def leave_out(found: str) -> None:
            if len(left_out) < _LEFT_OUT_MAX:
                left_out.append(os.path.relpath(found, path))

        files = size = digest = 0
        in_use, is_empty = "", True
        for found, header, _ in DataWalk(skipped, leave_out).list_items(path):
            # A sum does not depend on the order of a folder's entries. Their times do not count.
            facts = found, header.mode, header.uid, header.gid, header.link, header.stamp
            digest += int.from_bytes(hashlib.blake2b(ascii(facts).encode()).digest()[:16])
            files, size = files + (not stat.S_ISDIR(header.mode)), size + header.size
            is_empty = not header.depth
            if not header.stamp:
                continue
            if not os.access(found, os.R_OK):
                raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), found)
            if not in_use and _is_in_use(found, header):
                in_use = found.removeprefix(f"{path}/") if found != path else Path(path).name
        return Survey(files, size, f"{digest:x}", tuple(sorted(left_out)), in_use, is_empty)

    def read_start(self, path: str, size: int) -> bytes:
        """Return the first bytes of a file."""
        with Path(path).open("rb") as file:
            return file.read(size)


def _is_in_use(path: str, header: Header) -> bool:
    name = os.fsdecode(header.name)
    if marks_running(name, header.size):
        return True
    is_lock = name.lower() in _LOCKED_NAMES or name.endswith(_LOCKED_ENDINGS)
    return (is_lock or is_database_file(name)) and _is_locked(path)


def _is_locked(path: str) -> bool:
    """Tell whether a process has a lock on a file, also one in a container. Source: fcntl(2)."""
    if sys.platform == "win32":
        return False  # There a locked file cannot be read.
    import fcntl  # noqa: PLC0415 -- not on Windows

    layout, field = ("qqihh", 3) if sys.platform == "darwin" else ("hhqqi4x", 0)
    question = [fcntl.F_WRLCK if i == field else 0 for i in range(5)]
    with Path(path).open("rb") as file:
        try:
            answer = fcntl.fcntl(file, fcntl.F_GETLK, struct.pack(layout, *question))
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
        except OSError as error:
            if error.errno not in {errno.ENOLCK, errno.ENOTSUP, errno.ENOSYS}:
                raise
            return False  # Nobody has a lock on this file system.
    return bool(struct.unpack(layout, answer)[field] != fcntl.F_UNLCK)
