"""The files of the audit log. All methods block, and only one thread at a time may call them."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path
from typing import BinaryIO

import msgspec

from engine.audit.record import LONG_SECONDS, AuditRecord, Selection, record_in

FILE_COUNT = 8
"""The size limit is divided among this many files, so a rotation deletes an eighth of the log."""
_NAME = "audit.log"
_LINE_BYTES_MAX = 1 << 16


class AuditFiles:
    """`audit.log`, and the older `audit.log.1` to `audit.log.7`."""

    def __init__(self, directory: Path, size_bytes_max: int) -> None:
        """Use a directory, which is created with the first record."""
        self._directory = directory
        self._file_bytes_max = size_bytes_max // FILE_COUNT
        self._descriptor: int | None = None
        self._size = 0

    def _path(self, age: int) -> Path:
        return self._directory / (f"{_NAME}.{age}" if age else _NAME)

    def append(self, lines: bytes) -> None:
        """Write complete lines, and rotate the files where one would exceed its size.

        Raises:
            OSError: the disk is full or has failed.
        """
        try:
            while lines:
                descriptor = self._opened()
                end = lines.rfind(b"\n", 0, max(0, self._file_bytes_max - self._size)) + 1
                if not end and self._size:
                    self._rotate()
                    continue
                written = os.write(descriptor, lines[: end or lines.index(b"\n") + 1])
                self._size += written
                lines = lines[written:]
        except OSError:
            self.close()
            raise

    def _opened(self) -> int:
        if self._descriptor is None:
            self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            flags = os.O_RDWR | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC
            self._descriptor = descriptor = os.open(self._path(0), flags, 0o600)
            self._size = os.fstat(descriptor).st_size
            if self._size and os.pread(descriptor, 1, self._size - 1) != b"\n":
                self._size += os.write(descriptor, b"\n")  # An earlier write was cut off.
        return self._descriptor

    def _rotate(self) -> None:
        self.close()
        for age in range(FILE_COUNT - 1, 0, -1):
            with contextlib.suppress(FileNotFoundError):  # The log is not that old yet.
                self._path(age - 1).replace(self._path(age))

    def reopen_if_moved(self) -> None:
        """Let go of a file that somebody has deleted, so that later records are not lost in it."""
        if self._descriptor is not None and not os.fstat(self._descriptor).st_nlink:
            self.close()

    def close(self) -> None:
        """Close the current file; the next record opens it again."""
        descriptor, self._descriptor = self._descriptor, None
        if descriptor is not None:
            os.close(descriptor)

    def snapshot(self) -> Snapshot:
        """Open the files as they are now. Later records and rotations do not change the result."""
        with contextlib.ExitStack() as stack:
            files = []
            for age in reversed(range(FILE_COUNT)):
                with contextlib.suppress(FileNotFoundError):
                    files.append(stack.enter_context(self._path(age).open("rb")))
            snapshot = Snapshot(files)
            stack.pop_all()
        return snapshot


class Snapshot:
    """The records that were written up to some moment, the oldest first."""

    def __init__(self, files: Sequence[BinaryIO]) -> None:
        """Take over open files."""
        self._files = [(file, os.fstat(file.fileno())) for file in files]

    def close(self) -> None:
        """Close the files."""
        for file, _ in self._files:
            file.close()

    def _all(self, selection: Selection) -> Iterator[AuditRecord]:
        # The kernel's timestamps of files are coarser than the clock.
        oldest = 0.0 if selection.since is None else selection.since.timestamp() - LONG_SECONDS
        for file, status in self._files:
            file.seek(0)
            remaining = status.st_size if status.st_mtime >= oldest else 0
            while line := file.readline(min(remaining, _LINE_BYTES_MAX)):
                remaining -= len(line)
                record = record_in(line)
                if record is not None:
                    yield record

    def records(self, selection: Selection, running: Collection[str]) -> Iterator[AuditRecord]:
        """Yield the wanted records, without the start of a request that has ended quickly.

        Args:
            selection: which records are wanted.
            running: the IDs of the requests that had not ended at the time of the snapshot.
        """
        unfinished: set[str] = set()
        lengthy: set[str] = set()
        for record in self._all(selection):
            if record.result == "running":
                unfinished.add(record.i_d)
            else:
                unfinished.discard(record.i_d)
                if record.seconds >= LONG_SECONDS:
                    lengthy.add(record.i_d)
        for record in filter(selection.has, self._all(selection)):
            if record.result != "running" or record.i_d in lengthy or record.i_d in running:
                yield record
            elif record.i_d in unfinished:
                yield msgspec.structs.replace(record, result="unknown")
