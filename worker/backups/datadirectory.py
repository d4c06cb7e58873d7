"""The files of PostgreSQL in a volume. A container can write there, so no link leads out of it.

All methods block.
"""

from __future__ import annotations

import contextlib
import os
import posixpath
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from proto.databases import wal
from proto.databases.walcommands import REPLAY_FOLDER, SIGNAL_FILE, SLOT, SLOTS_FOLDER
from proto.errors import RuntimeFailedError
from proto.objects import LogChain
from worker.files import tree
from worker.files.beneath import open_beneath, open_regular

_COMPARED_BYTES = 1 << 20
"""No segment is smaller."""
_FOLDER = os.O_RDONLY | os.O_DIRECTORY


def has_slot(volume: Path) -> bool:
    """Tell whether a database in a volume has our slot, as the copies of a shipped one do."""
    patterns = (f"{'*/' * depth}{SLOTS_FOLDER}/{SLOT}" for depth in range(3))
    return any(any(volume.glob(pattern)) for pattern in patterns)


@contextlib.contextmanager
def _closing(descriptor: int) -> Iterator[int]:
    try:
        yield descriptor
    finally:
        os.close(descriptor)


class DataDirectory(NamedTuple):
    """The directory of a chain's database in a volume."""

    volume: Path
    chain: LogChain

    @contextlib.contextmanager
    def _open(self, folder: str = "") -> Iterator[int]:
        path = posixpath.join(self.chain.directory, folder)
        with (
            _closing(os.open(self.volume, _FOLDER | os.O_CLOEXEC)) as root,
            _closing(open_beneath(root, path, _FOLDER)) as directory,
        ):
            yield directory

    def _read(self, path: str, offset: int, size: int) -> bytes:
        """Return nothing for a missing file, also if it was recycled while it was read."""
        folder, name = posixpath.split(path)
        with self._open(folder) as directory, contextlib.suppress(FileNotFoundError):
            if (descriptor := open_regular(directory, name)) is not None:
                with _closing(descriptor):
                    data = os.pread(descriptor, size, offset)
                    os.stat(name, dir_fd=directory, follow_symlinks=False)
                    return data
        return b""

    def _name_segment(self, position: int) -> str:
        return wal.name_segment(self.chain.timeline, position, self.chain.segment_bytes)

    def read_shutdown(self) -> wal.Shutdown | None:
        """Return where the log ends, if the server was stopped in an orderly way."""
        return wal.parse_shutdown(self._read(wal.CONTROL_FILE, 0, wal.CONTROL_BYTES))

    def read_log(self, start: int, end: int, folder: str = wal.WAL_FOLDER) -> bytes:
        """Return a range of the log; it is shorter if a segment is missing."""
        size = self.chain.segment_bytes
        return b"".join(
            self._read(f"{folder}/{self._name_segment(first)}", first % size, last - first)
            for first, last in wal.split_range(start, end, size)
        )

    def create_replay_folder(self) -> None:
        """Add an empty folder for the segments. No container may have the volume."""
        with self._open() as directory:
            tree.remove(REPLAY_FOLDER, dir_fd=directory)
            os.mkdir(REPLAY_FOLDER, 0o700, dir_fd=directory)
            owner = os.fstat(directory)
            os.chown(REPLAY_FOLDER, owner.st_uid, owner.st_gid, dir_fd=directory)

    def write_log(self, start: int, log: bytes) -> None:
        """Add a range to the segments in that folder, whose rest has zeros."""
        size = self.chain.segment_bytes
        with self._open(REPLAY_FOLDER) as folder:
            for first, last in wal.split_range(start, start + len(log), size):
                with open(_create_file(folder, self._name_segment(first)), "wb") as file:
                    file.truncate(size)
                    file.seek(first % size)
                    file.write(memoryview(log)[first - start : last - start])

    def lacks_log(self, start: int, end: int) -> bool:
        """Tell whether that folder has log beyond the directory's own; `start` is a segment's.

        Raises:
            RuntimeFailedError: they are of different histories, or have nothing in common.
        """
        common = 0
        for first, last in wal.split_range(start, end, _COMPARED_BYTES):
            own = self.read_log(first, first + _COMPARED_BYTES)
            if not own and not common:
                continue  # The server had dropped this segment before the backup.
            offset = wal.find_difference(own, self.read_log(first, last, REPLAY_FOLDER))
            common += last - first if offset is None else offset
            if offset is not None:
                if common >= wal.SEGMENT_HEADER_BYTES and wal.is_end_of_log(own, offset):
                    return True
                break
        else:
            if common:
                return False
        raise RuntimeFailedError("the log does not continue this backup")

    def begin_replay(self) -> None:
        """Have the next server replay that folder. The copy of our slot goes."""
        with self._open(SLOTS_FOLDER) as slots:
            tree.remove(SLOT, dir_fd=slots)
        with self._open() as directory:
            for name in ("postmaster.pid", SIGNAL_FILE):
                tree.remove(name, dir_fd=directory)
            os.close(_create_file(directory, SIGNAL_FILE))

    def remove_replay_folder(self) -> None:
        """Remove the segments."""
        with self._open() as directory:
            tree.remove(REPLAY_FOLDER, dir_fd=directory)


def _create_file(directory: int, name: str) -> int:
    """Open a file for writing, which gets the owner of its directory."""
    flags, owner = os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC, os.fstat(directory)
    descriptor = os.open(name, flags, 0o600, dir_fd=directory)
    os.fchown(descriptor, owner.st_uid, owner.st_gid)
    return descriptor
