"""A mounted image's reservation on the node's disk, and its chunks. All functions block."""

from __future__ import annotations

import errno
import os
import threading
from pathlib import Path
from typing import assert_never

from proto.errors import ResourceExhaustedError
from worker.diskspace import spare_bytes
from worker.replication.btrfs import chunks, syscalls
from worker.replication.btrfs.chunks import Step

_BLOCK_BYTES = 512
_FILL_BYTES = 256 << 20
"""How much is reserved at a time; the image cannot be written meanwhile."""


def extend_file(file: Path, size_bytes: int) -> None:
    """Give a file at least a size, and reserve what is added."""
    descriptor = os.open(file, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        if (former := os.fstat(descriptor).st_size) < size_bytes:
            if spare_bytes(file.parent) < size_bytes - former:
                raise ResourceExhaustedError("its disk has too little free space for the volume")
            os.posix_fallocate(descriptor, former, size_bytes - former)
            os.fsync(descriptor)
    finally:
        os.close(descriptor)


class Space:
    """The space of one image. Its methods may be called from several threads."""

    def __init__(self, file: Path, root: Path) -> None:
        """Use an image that is mounted at `root`."""
        self._file = file
        self._root = root
        self._resizing = threading.Lock()
        self._can_reserve = True

    def measure_size(self) -> int:
        """Return the size of the image, without what it has borrowed."""
        size_bytes = self._file.stat().st_size
        return size_bytes - chunks.find_loan(size_bytes)

    def grow(self, size_bytes: int) -> None:
        """Give the file system at least a size."""
        with self._resizing:
            self._extend(size_bytes + chunks.find_loan(self._file.stat().st_size))

    def _extend(self, size_bytes: int) -> None:
        extend_file(self._file, size_bytes)
        syscalls.grow_to_image(self._root, size_bytes)

    def reserve(self) -> int:
        """Take back the space that `fstrim` has given to the node's disk; return how much.

        Discards could be turned off for the loop device, but newer kernels keep that setting for
        the device's next user.
        """
        with self._resizing:
            if not self._can_reserve or not (missing := self._measure_holes()):
                return 0
            if spare_bytes(self._file.parent) < missing:
                raise ResourceExhaustedError(
                    "the volume's space is not reserved, as after fstrim, and the disk has too "
                    "little to reserve it again: free some, or writes to the volume may fail"
                )
            size_bytes = self._file.stat().st_size
            try:
                for offset in range(0, size_bytes, _FILL_BYTES):
                    syscalls.fill_holes(self._file, offset, min(_FILL_BYTES, size_bytes - offset))
            except OSError as error:
                if error.errno != errno.EOPNOTSUPP:
                    raise
                self._can_reserve = False
            return max(missing - self._measure_holes(), 0)

    def _measure_holes(self) -> int:
        found = self._file.stat()
        return max(found.st_size - found.st_blocks * _BLOCK_BYTES, 0)

    def balance(self) -> Step | None:
        """Take one step that makes room for metadata, and return it; None if none is due."""
        with self._resizing:
            found = syscalls.measure_allocation(self._root)
            step = chunks.choose_step(found, self._file.stat().st_size)
            match step:
                case Step.ENLARGE_METADATA:
                    syscalls.relocate_metadata(self._root)
                case Step.COMPACT_DATA:
                    syscalls.relocate_data(self._root, found.usage_percent)
                case Step.BORROW:
                    self._extend(found.size_bytes + chunks.LOAN_BYTES)
                case Step.REPAY:
                    syscalls.shrink_image(self._file, self._root, self.measure_size())
                case None:
                    pass
                case _:
                    assert_never(step)
            return step
