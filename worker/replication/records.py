"""Replaces the JSON files of copies even on a full disk, which a volume has to be able to leave.

Each file has a spare whose blocks are allocated. On a full disk the spare is overwritten and the
two are exchanged, so no block is freed that another writer could take. All functions block.
"""

from __future__ import annotations

import os
from pathlib import Path

from disk.files import sync_directory
from disk.replace import replace_file
from proto.system.paths import path_exists
from worker.diskspace import FULL_ERRNOS
from worker.files.kernel import exchange_paths

_BLOCK_BYTES = 4096


def _find_spare(path: Path) -> Path:
    return path.with_name(f"{path.name}.spare")


def replace_record(path: Path, data: bytes) -> None:
    """Replace a JSON file so that a crash leaves either the old or the new content."""
    spare = _find_spare(path)
    # Trailing spaces leave at least half a block for the content to grow on a full disk.
    size = (round(len(data) / _BLOCK_BYTES) + 1) * _BLOCK_BYTES
    try:
        if not path_exists(spare) or spare.stat().st_size < size:
            replace_file(spare, b" " * size)
        replace_file(path, data.ljust(size))
    except OSError as error:
        if error.errno not in FULL_ERRNOS or not (path_exists(spare) and path_exists(path)):
            raise
        with spare.open("r+b") as file:
            file.write(data.ljust(spare.stat().st_size))
            file.flush()
            os.fsync(file.fileno())
        exchange_paths(str(spare), str(path))
        sync_directory(path.parent)
