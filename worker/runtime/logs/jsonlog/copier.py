"""Copies one container's log from conmon's files to its JSON files, a batch at a time. This blocks.

Each line is written exactly once, wherever the daemon is killed:

- A batch is appended first, and the position is stored afterwards. The next daemon converts the
  same input to the same bytes, and appends only those that the file does not have yet. So nothing
  that a shipper may have read is taken back.
- A JSON file is rotated only between batches, and the new file's length is stored before it is
  written.
- conmon's files are not rotated while an older one is still needed (`is_in_newest`).
"""

from __future__ import annotations

import contextlib
import os

import msgspec

from worker.runtime.api import JsonLogLimits
from worker.runtime.directory import ContainerDirectory
from worker.runtime.logs import reader
from worker.runtime.logs.jsonlog import position
from worker.runtime.logs.jsonlog.lines import JsonLines
from worker.runtime.logs.logpaths import begin_of_data, open_all
from worker.runtime.logs.rotation import shift_files

# Far more than one of conmon's lines, which have 8 KiB of output at most.
_BATCH_BYTES = 1 << 17
# Bounds the memory for a batch of short lines with many attributes.
_OUTPUT_BYTES_MAX = 1 << 20
_FILE_MODE = 0o640
# Its name begins as those of the log's files, which stay when a container is started again.
_POSITION_FILE = "log.position"


class Copier:
    """Copies the log of one container; one thread at a time may call `step`.

    Attributes:
        is_behind: whether the last step has left input that was there already.
    """

    def __init__(
        self, directory: ContainerDirectory, limits: JsonLogLimits, attrs: dict[str, str]
    ) -> None:
        """Continue at the stored position."""
        self._source = directory.log
        self._target = directory.json_log
        self._limits = limits
        self._attrs = attrs
        self.is_behind = False
        self._position_file = directory.path / _POSITION_FILE
        self._position = position.load(self._position_file)

    def is_in_newest(self) -> bool:
        """Tell whether all of conmon's files but the newest have been copied."""
        try:
            return self._source.stat().st_ino == self._position.inode
        except FileNotFoundError:
            return True  # A rotation was interrupted; completing it deletes nothing.

    def step(self, *, has_ended: bool) -> bool:
        """Copy one batch; return False if nothing was left.

        With `has_ended`, no more output will come, so lines without a line break are written too.

        Raises:
            OSError: the disk has failed or is full; this may be called again.
        """
        self._prepare_target()
        block, is_moved = self._read()
        lines = JsonLines(self._attrs, self._position.unfinished)
        room = _OUTPUT_BYTES_MAX
        if self._limits.max_bytes:
            room = min(room, self._limits.max_bytes - self._position.json_bytes)
        output, used = bytearray(), 0
        for line in block.split(b"\n")[:-1]:
            output += lines.feed(line)
            used += len(line) + 1
            if len(output) >= room:
                break
        if not used and len(block) == _BATCH_BYTES:
            used = len(block)  # A crash of the machine has left something that is not a line.
        self.is_behind = not self.is_in_newest() or is_moved or len(block) == _BATCH_BYTES
        self.is_behind |= len(output) >= room
        if not used and not is_moved and has_ended:
            output += lines.flush()
        if not used and not output:
            return is_moved
        self._save(
            offset=self._position.offset + used,
            json_bytes=self._append(bytes(output)),
            unfinished=lines.unfinished,
        )
        return True

    def _save(self, **changes: object) -> None:
        changed = msgspec.structs.replace(self._position, **changes)
        self._position = position.save(self._position_file, changed)

    def _open_target(self) -> int:
        flags = os.O_RDWR | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC
        return os.open(self._target, flags, _FILE_MODE)

    def _prepare_target(self) -> None:
        """Create the JSON file, and note if it is shorter than it was left."""
        try:
            size = self._target.stat().st_size
        except FileNotFoundError:
            size = 0
            os.close(self._open_target())
        if size < self._position.json_bytes:
            self._save(json_bytes=size)
        elif 0 < self._limits.max_bytes <= size == self._position.json_bytes and self._has_more():
            shift_files(self._target, self._limits.files_max)
            os.close(self._open_target())
            self._save(json_bytes=0)

    def _has_more(self) -> bool:
        """Tell whether anything is left to copy; a full file stays the newest until then."""
        return bool(self._position.unfinished) or b"\n" in self._read()[0]

    def _append(self, data: bytes) -> int:
        """Append what an interrupted attempt has not written already; return the file's length."""
        with os.fdopen(self._open_target(), "ab") as file:
            written = os.pread(file.fileno(), len(data), self._position.json_bytes)
            file.write(data.removeprefix(written))
            file.flush()
            return os.fstat(file.fileno()).st_size

    def _read(self) -> tuple[bytes, bool]:
        """Return the input at the position, and whether the position has moved to another file."""
        with contextlib.ExitStack() as stack:
            files = open_all(self._source.parent)
            for descriptor in files:
                stack.callback(os.close, descriptor)
            index = next((i for i, file in enumerate(files) if self._is_current(file)), None)
            if index is None:
                # Nothing was copied yet, or somebody has truncated the file.
                inodes = [os.fstat(file).st_ino for file in files]
                index = inodes.index(self._position.inode) if self._position.inode in inodes else 0
                if not files:
                    return b"", False
                self._enter(files[index], 0)
            block = self._block_of(files[index])
            if b"\n" in block or len(block) == _BATCH_BYTES or index == len(files) - 1:
                return block, False
            # A newer file existed before this one was read, so this one is complete.
            self._enter(files[index + 1], 0)
            return self._block_of(files[index + 1]), True

    def _is_current(self, descriptor: int) -> bool:
        known, status = self._position, os.fstat(descriptor)
        head = os.pread(descriptor, reader.HEAD_BYTES, 0)
        if status.st_size < known.offset:
            return False
        if known.head.strip(b"\0") and head.strip(b"\0"):
            # Inodes change if the node's state is moved to another disk.
            return head == known.head
        return status.st_ino == known.inode

    def _enter(self, descriptor: int, offset: int) -> None:
        head = os.pread(descriptor, reader.HEAD_BYTES, 0)
        head = head if len(head) == reader.HEAD_BYTES else b""
        place, known = (head, os.fstat(descriptor).st_ino, offset), self._position
        if place != (known.head, known.inode, known.offset):
            self._save(head=head, inode=place[1], offset=offset)

    def _block_of(self, descriptor: int) -> bytes:
        """Read at the position, or after the hole that `disk_guard` has made there."""
        offset, size = self._position.offset, os.fstat(descriptor).st_size
        if offset < size:
            offset = begin_of_data(descriptor, offset, size)
        self._enter(descriptor, offset)
        return os.pread(descriptor, _BATCH_BYTES, offset)
