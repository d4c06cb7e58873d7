"""Tests for paths that raise an error where the answer is unknown.

`Path.exists` and `Path.is_dir` return False after any error. Code that creates
what is missing would then replace the data that a failing disk cannot show.
"""

from __future__ import annotations

import errno
import stat
from pathlib import Path


def _read_mode(path: Path) -> int | None:
    try:
        return path.stat().st_mode
    except ValueError:  # No file has a NUL in its name.
        return None
    except OSError as error:
        if error.errno not in {errno.ENOENT, errno.ENOTDIR, errno.ELOOP}:
            raise
        return None


def path_exists(path: Path) -> bool:
    """Tell whether a path leads to anything."""
    return _read_mode(path) is not None


def is_directory(path: Path) -> bool:
    """Tell whether a path leads to a directory."""
    return stat.S_ISDIR(_read_mode(path) or 0)
