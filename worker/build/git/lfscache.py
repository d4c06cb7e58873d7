"""Keeps the Git LFS files of a source's last checkout, since servers charge for each download."""

from __future__ import annotations

import hashlib
import shutil
from collections.abc import Sequence
from pathlib import Path

import structlog

from proto.errors import ResourceExhaustedError, reason_of
from worker.build.git.lfsformat import Pointer
from worker.diskspace import check_reserve

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


class LfsCache:
    """A directory of files by their digests, for one checkout at a time. All methods block."""

    def __init__(self, directory: Path, shared: Path | None = None) -> None:
        """Write to `directory`; `shared` is another source's, which is only read."""
        self._directory = directory
        self._shared = shared
        self._used: set[str] = set()

    def fill(self, pointer: Pointer, paths: Sequence[Path], *, is_main: bool) -> bool:
        """Overwrite files, which keep their modes, if the cache has their content undamaged."""
        name = _name_file(pointer, is_main=is_main)
        self._used.add(name)
        for directory in filter(None, (self._directory, self._shared if is_main else None)):
            try:
                for path in paths:
                    shutil.copyfile(directory / name, path)
            except FileNotFoundError:
                continue
            with paths[0].open("rb") as file:
                if hashlib.file_digest(file, "sha256").hexdigest() == pointer.oid:
                    return True
        return False

    def keep(self, pointer: Pointer, path: Path, *, is_main: bool) -> None:
        """Add a file that was downloaded, if the disk has room."""
        try:
            self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            check_reserve(self._directory, pointer.size)
            shutil.copyfile(path, self._directory / _name_file(pointer, is_main=is_main))
        except (OSError, ResourceExhaustedError) as error:
            log.info("lfs_file_not_cached", error=reason_of(error))

    def drop_unused(self) -> None:
        """Remove what this checkout has not asked for."""
        for path in self._directory.glob("*"):
            if path.name not in self._used:
                path.unlink()


def _name_file(pointer: Pointer, *, is_main: bool) -> str:
    """Keep the files of submodules apart, since a preview has no credentials for those."""
    return pointer.oid if is_main else f"submodule-{pointer.oid}"
