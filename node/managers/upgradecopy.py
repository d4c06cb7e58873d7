"""The copy of a manager's Raft directory from which the former release can start.

It is taken before the state is converted, as the archive `level-N.tar` inside that directory, so
that it is removed with it. Its files are as encrypted as the originals, and a change of the keys
deletes it. `level-N.expires` is written once the cluster has left that level.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterator
from pathlib import Path

import structlog

from disk.files import Files, disk_error
from disk.replace import replace_file
from manager.store import Store
from proto.clock import Clock
from raft.storage import SNAPSHOTS_NAME, WAL_NAME

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

KEPT_SECONDS = 7 * 24 * 3600.0
CHECK_SECONDS = 600.0
_PREFIX = "level-"
_CHUNK_BYTES = 1024 * 1024


class UpgradeCopies:
    """The copies in one directory. The methods block, and raise `SwarmError` if the disk fails."""

    def __init__(self, directory: Path, files: Files) -> None:
        """Read nothing yet."""
        self._directory, self._files = directory, files

    def save(self, level: int, *, may_replace: bool) -> None:
        """Copy a log that nobody is writing. A former copy will do if the disk has no room."""
        path = self._directory / f"{_PREFIX}{level}.tar"
        has_former = self._files.exists(path)
        if has_former and not may_replace:
            return
        try:
            replace_file(path, self._archive(), files=self._files)
        except OSError as error:
            if not has_former:
                raise disk_error(self._directory, error) from error
            log.warning("state_copy_not_renewed", path=str(path), error=error.strerror)
        else:
            log.info("state_copied", path=str(path))

    def _archive(self) -> Iterator[bytes]:
        import tarfile  # noqa: PLC0415 -- only in an upgrade

        for name in self._list_files():
            with self._files.read(self._directory / name) as file:
                member = tarfile.TarInfo(name)
                member.size, member.mode = file.seek(0, os.SEEK_END), 0o600
                file.seek(0)
                yield member.tobuf()
                while chunk := file.read(_CHUNK_BYTES):
                    yield chunk
                yield bytes(-member.size % tarfile.BLOCKSIZE)
        yield bytes(2 * tarfile.BLOCKSIZE)

    def _list_files(self) -> Iterator[str]:
        for name in self._files.names(self._directory):
            if name in {WAL_NAME, SNAPSHOTS_NAME}:
                yield from (f"{name}/{file}" for file in self._files.names(self._directory / name))
            elif not name.startswith(_PREFIX) and not name.endswith(".lock"):
                yield name

    def remove(self, prefix: str = _PREFIX) -> None:
        """Delete all copies, or those whose names begin with a prefix."""
        try:
            # In this order, a crash leaves no archive without its time.
            for name in sorted(self._files.names(self._directory), reverse=True):
                if name.startswith(prefix):
                    self._files.remove(self._directory / name)
                    self._files.sync_directory(self._directory)
        except OSError as error:
            raise disk_error(self._directory, error) from error

    def expire(self, level: int, now: float) -> bool:
        """Delete the copies that are due in a cluster of some level; tell whether any is left."""
        is_left = False
        try:
            for path in map(self._directory.joinpath, self._files.names(self._directory)):
                if not path.match(f"{_PREFIX}*.tar"):
                    continue
                if path.stem != f"{_PREFIX}{level}" and self._read_expiry(path, now) <= now:
                    self.remove(f"{path.stem}.")
                    log.info("state_copy_removed", path=str(path))
                else:
                    is_left = True
        except OSError as error:
            raise disk_error(self._directory, error) from error
        return is_left

    def _read_expiry(self, copy: Path, now: float) -> float:
        path = copy.with_suffix(".expires")
        if not self._files.exists(path):
            replace_file(path, f"{now + KEPT_SECONDS:.0f}\n".encode(), files=self._files)
        with self._files.read(path) as file:
            return float(file.read())


async def expire_copies(copies: UpgradeCopies, store: Store, clock: Clock) -> None:
    """Delete each copy a week after the cluster has left its level; return when none is left."""
    while await asyncio.to_thread(copies.expire, store.view().feature_level, clock.wall()):  # noqa: ASYNC110 -- waits for a time
        await asyncio.sleep(CHECK_SECONDS)
