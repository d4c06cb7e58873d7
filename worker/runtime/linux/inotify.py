"""Notifies readers of logs about changes in containers' directories, by one inotify descriptor.

By default a user may have 128 inotify descriptors on the whole machine, and a client that follows a
service reads as many logs as the service has tasks. So all readers share one descriptor, with one
watch for each directory. It is only open while there are readers. If the kernel has no instance or
watch left, a reader is woken by a timer instead.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import struct
from collections.abc import Iterator
from pathlib import Path

from worker.runtime.linux import syscalls

_EVENTS = syscalls.IN_MODIFY | syscalls.IN_CREATE | syscalls.IN_MOVED_TO
_HEADER = struct.Struct("iIII")  # wd, mask, cookie, length of the name that follows
_OVERFLOW_WATCH = -1
_READ_BYTES = 1 << 16
_EXHAUSTED = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOSPC, errno.ENOMEM})
POLL_SECONDS = 0.25


class Watches:
    """The watched directories of one event loop."""

    def __init__(self) -> None:
        """Begin without watched directories."""
        self._descriptor = -1
        self._readers: dict[int, list[asyncio.Event]] = {}

    @property
    def is_open(self) -> bool:
        """Whether a directory is being watched."""
        return self._descriptor >= 0

    @contextlib.contextmanager
    def watching(self, directory: Path, changed: asyncio.Event) -> Iterator[None]:
        """Set `changed` whenever a file in the directory is written, created or renamed.

        Raises:
            OSError: the directory does not exist.
        """
        try:
            watch = self._add(directory)
        except OSError as error:
            if error.errno not in _EXHAUSTED:
                raise
            watch = None
        if watch is None:
            with _polling(changed):
                yield
            return
        self._readers.setdefault(watch, []).append(changed)
        try:
            yield
        finally:
            self._remove(watch, changed)

    def _add(self, directory: Path) -> int:
        if not self.is_open:
            self._descriptor = syscalls.inotify_open()
            asyncio.get_running_loop().add_reader(self._descriptor, self._wake)
        try:
            # The kernel returns the same number for the same directory.
            return syscalls.inotify_add(self._descriptor, str(directory), _EVENTS)
        except OSError:
            self._close_if_unused()
            raise

    def _remove(self, watch: int, changed: asyncio.Event) -> None:
        readers = self._readers[watch]
        readers.remove(changed)
        if not readers:
            del self._readers[watch]
            # The watch of a deleted directory is already gone.
            with contextlib.suppress(OSError):
                syscalls.inotify_remove(self._descriptor, watch)
        self._close_if_unused()

    def _close_if_unused(self) -> None:
        if not self._readers:
            asyncio.get_running_loop().remove_reader(self._descriptor)
            os.close(self._descriptor)
            self._descriptor = -1

    def _wake(self) -> None:
        try:
            data = os.read(self._descriptor, _READ_BYTES)
        except BlockingIOError:
            return
        position = 0
        while position < len(data):
            watch, _, _, name_bytes = _HEADER.unpack_from(data, position)
            position += _HEADER.size + name_bytes
            if watch == _OVERFLOW_WATCH:
                # The kernel has dropped events, so every directory may have changed.
                for readers in self._readers.values():
                    _set(readers)
            else:
                # The kind of the event does not matter.
                _set(self._readers.get(watch, ()))


@contextlib.contextmanager
def _polling(changed: asyncio.Event) -> Iterator[None]:
    loop = asyncio.get_running_loop()
    timer: asyncio.TimerHandle

    def wake() -> None:
        nonlocal timer
        changed.set()
        timer = loop.call_later(POLL_SECONDS, wake)

    timer = loop.call_later(POLL_SECONDS, wake)
    try:
        yield
    finally:
        timer.cancel()


def _set(events: list[asyncio.Event] | tuple[()]) -> None:
    for event in events:
        event.set()
