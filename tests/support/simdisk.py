"""A simulated disk in memory that can lose power, fill up or fail; for tests and the simulator.

It promises as little as the replicated log assumes of a real disk. A file's content is durable
after `sync`, its name after `sync_directory`. When power is lost (`lose_power`):

* each sector that was not synced is kept or lost at random;
* a file that has grown gets any size between the synced and the written one;
* a sector that was lost reads as zeros if the file never had older content there;
* of the changes to each directory the first few survive, independently of other directories.

A single sector is never torn: it has all of its old or all of its new content.
"""

from __future__ import annotations

import contextlib
import errno
import io
import os
import random
from collections.abc import Iterator
from contextlib import AbstractContextManager
from pathlib import Path
from typing import BinaryIO, override

import structlog.testing

from disk.files import Files, Lock, in_use
from proto.errors import SwarmError

SECTOR_BYTES = 512
# The directory in which a simulated member of the replicated log has its files.
HOME = Path("/member")


class SimulatedCrashError(OSError):
    """The simulated machine stopped at the chosen operation; every later operation fails too."""


def expected_trouble() -> AbstractContextManager[object]:
    """Open a block whose log lines are not printed: its faults are simulated on purpose."""
    return structlog.testing.capture_logs()


class _Inode:
    """A file's content: as programs see it, and as it would survive a power failure."""

    def __init__(self) -> None:
        self.seen = bytearray()
        self.synced = b""
        # After a failed sync the kernel takes the pages from this offset on for clean, although
        # they were not written: a later sync does not write them either.
        self.lost_from: int | None = None


class SimFiles(Files):
    """A file system in memory.

    Attributes:
        operations: the number of operations so far that changed something.
        crash_at: the operation (counted from 0) at which the machine stops; -1 for never.
        room_bytes: how many bytes can still be written; None for no limit. Truncating a file frees
            nothing.
        fail_sync: while this is set, syncs of files fail with EIO.
        fail_directory_sync: while this is set, syncs of directories fail with EIO.
        fail_read: while this is set, reading files and directories fails with EIO.
    """

    def __init__(self, rng: random.Random) -> None:
        """Create an empty file system; `rng` decides what a power failure destroys."""
        self._rng = rng
        self._names: dict[Path, _Inode] = {}
        # By directory: the durable listing, and the listings after each change since then.
        self._durable: dict[Path, dict[Path, _Inode]] = {}
        self._changes: dict[Path, list[dict[Path, _Inode]]] = {}
        # A dictionary keeps its order, unlike a set: the same seed must lose the same files.
        self._directories: dict[Path, None] = {}
        self._locks: set[Path] = set()
        self._generation = 0
        self.operations = 0
        self.crash_at = -1
        self.room_bytes: int | None = None
        self.fail_sync = False
        self.fail_directory_sync = False
        self.fail_read = False

    def step(self, generation: int | None = None) -> None:
        """Count an operation; raise `SimulatedCrashError` if the machine is to stop at it.

        Args:
            generation: the disk's `generation` when the file in use was opened; None without one.
        """
        if generation is not None and generation != self._generation:
            raise SimulatedCrashError(errno.EIO, "the file was opened before the power loss")
        if 0 <= self.crash_at <= self.operations:
            raise SimulatedCrashError(errno.EIO, "simulated crash")
        self.operations += 1

    @contextlib.contextmanager
    def stopping_at(self, operation: int) -> Iterator[None]:
        """Open a block in which the machine stops at an operation, counted from the block's start.

        Errors that the stop causes end the block and are not raised. Afterwards `is_stopped` tells
        whether the operation was reached.
        """
        self.operations, self.crash_at = 0, operation
        try:
            yield
        except OSError, SwarmError:
            if not self.is_stopped:
                raise

    @property
    def is_stopped(self) -> bool:
        """Whether the chosen operation was reached."""
        return 0 <= self.crash_at <= self.operations

    def is_locked(self, path: Path) -> bool:
        """Whether the lock on this file is held."""
        return path in self._locks

    def kill_process(self) -> None:
        """End the process: its locks and open files are gone, but all that it wrote remains.

        The kernel keeps written data, whether it was synced or not.
        """
        self._locks.clear()
        self._generation += 1
        self._reset()

    def lose_power(self) -> None:
        """Let the power fail: what was not synced is kept or lost at random."""
        survivors: dict[Path, _Inode] = {}
        for directory in self._directories:
            changes = self._changes.get(directory, [])
            kept = self._rng.randint(0, len(changes))
            survivors |= changes[kept - 1] if kept else self._durable.get(directory, {})
        self._names = survivors
        for node in {id(node): node for node in survivors.values()}.values():
            node.seen = bytearray(self._surviving_content(node))
            node.synced = bytes(node.seen)
            node.lost_from = None
        self._changes.clear()
        self._durable = {place: self._listing(place) for place in self._directories}
        self.kill_process()

    def _reset(self) -> None:
        self.crash_at = -1
        self.operations = 0
        self.room_bytes = None
        self.fail_sync = False
        self.fail_directory_sync = False
        self.fail_read = False

    def _listing(self, directory: Path) -> dict[Path, _Inode]:
        return {path: node for path, node in self._names.items() if path.parent == directory}

    def _surviving_content(self, node: _Inode) -> bytes:
        low, high = sorted((len(node.synced), len(node.seen)))
        size = self._rng.choice((low, high, self._rng.randint(low, high)))
        content = bytearray(size)
        for start in range(0, size, SECTOR_BYTES):
            source = node.seen if self._rng.random() < 0.5 else node.synced
            piece = bytes(source[start : min(start + SECTOR_BYTES, size)])
            content[start : start + len(piece)] = piece
        return bytes(content)

    def content(self, path: Path) -> bytes:
        """Return a file's content as programs see it, synced or not."""
        return bytes(self._names[path].seen)

    def put(self, path: Path, content: bytes) -> None:
        """Replace a file's content durably, without an operation of the program under test.

        Tests use this for a damaged disk, or for an operator who changed the file.
        """
        node = self._names.setdefault(path, _Inode())
        node.seen = bytearray(content)
        node.synced = content
        self._durable.setdefault(path.parent, {})[path] = node

    def paths(self) -> list[Path]:
        """Return all files, sorted."""
        return sorted(self._names)

    def take_room(self, wanted: int) -> int:
        """Return how many of the wanted bytes can be written; raise ENOSPC if none can."""
        if self.room_bytes is None:
            return wanted
        taken = min(wanted, self.room_bytes)
        self.room_bytes -= taken
        if taken == 0 and wanted:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return taken

    @property
    def generation(self) -> int:
        """How often the process or the machine has stopped; files opened before are unusable."""
        return self._generation

    def _note_change(self, directory: Path) -> None:
        self._changes.setdefault(directory, []).append(self._listing(directory))

    @override
    def make_directory(self, path: Path) -> None:
        self.step()
        self._directories[path] = None

    @override
    def names(self, directory: Path) -> list[str]:
        self._check_readable()
        return sorted(path.name for path in self._names if path.parent == directory)

    @override
    def exists(self, path: Path) -> bool:
        return path in self._names

    @override
    def create(self, path: Path, mode: int = 0o600) -> _SimFile:
        self.step()
        if path in self._names:
            raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), str(path))
        if path.parent not in self._directories:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), str(path))
        self._names[path] = _Inode()
        self._note_change(path.parent)
        return _SimFile(self, self._names[path])

    @override
    def open(self, path: Path) -> _SimFile:
        return _SimFile(self, self._node(path))

    @override
    def read(self, path: Path) -> BinaryIO:
        self._check_readable()
        return io.BytesIO(self._node(path).seen)

    def _check_readable(self) -> None:
        if self.fail_read:
            raise OSError(errno.EIO, os.strerror(errno.EIO))

    def _node(self, path: Path) -> _Inode:
        if path not in self._names:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), str(path))
        return self._names[path]

    @override
    def rename(self, source: Path, target: Path) -> None:
        self.step()
        self._names[target] = self._node(source)
        del self._names[source]
        self._note_change(target.parent)

    @override
    def remove(self, path: Path) -> None:
        self.step()
        if self._names.pop(path, None) is None:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), str(path))
        self._note_change(path.parent)

    @override
    def sync_directory(self, path: Path) -> None:
        self.step()
        if self.fail_directory_sync:
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        self._durable[path] = self._listing(path)
        self._changes.pop(path, None)

    @override
    def lock(self, path: Path) -> Lock:
        if path in self._locks:
            raise in_use(path.parent, "")
        self._locks.add(path)
        return _SimLock(self._locks, path)


class _SimLock:
    """A lock that is held until it is released or the simulated process ends."""

    def __init__(self, locks: set[Path], path: Path) -> None:
        self._locks = locks
        self._path = path

    def close(self) -> None:
        """Release the lock."""
        self._locks.discard(self._path)


class _SimFile:
    """An open file."""

    def __init__(self, disk: SimFiles, node: _Inode) -> None:
        self._disk = disk
        self._node = node
        self._generation = disk.generation

    def write(self, data: bytes) -> int:
        """Append data; a nearly full disk takes only a part of it."""
        self._disk.step(self._generation)
        taken = self._disk.take_room(len(data))
        self._node.seen += data[:taken]
        return taken

    def write_at(self, offset: int, data: bytes) -> None:
        """Overwrite data at an offset."""
        self._disk.step(self._generation)
        self._node.seen[offset : offset + len(data)] = data

    def truncate(self, size: int) -> None:
        """Cut the file to a size."""
        self._disk.step(self._generation)
        del self._node.seen[size:]
        if self._node.lost_from is not None and size <= self._node.lost_from:
            self._node.lost_from = None

    def sync(self) -> None:
        """Make the file's content durable."""
        self._disk.step(self._generation)
        node = self._node
        if self._disk.fail_sync:
            node.lost_from = len(node.synced)
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        good = len(node.seen) if node.lost_from is None else node.lost_from
        node.synced = bytes(node.seen[:good]).ljust(len(node.seen), b"\0")

    def close(self) -> None:
        """Close the file; nothing is kept for an open file that would have to be released."""
