"""Limits the size of the access log, to which HAProxy appends by itself."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

NAME = "access.log"
BYTES_MAX = 64 << 20


def rotate(path: Path, bytes_max: int = BYTES_MAX) -> None:
    """Move the contents of a full log to `NAME.1`. This blocks.

    HAProxy cannot reopen the file, so it is copied and truncated. A line that is written between
    the last read and the truncation is lost.
    """
    if not path.exists() or path.stat().st_size < bytes_max:
        return
    flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC
    with path.open("r+b") as log, os.fdopen(os.open(f"{path}.1", flags, 0o600), "wb") as older:
        try:
            shutil.copyfileobj(log, older)
        finally:
            # Also when the disk is full.
            log.truncate(0)
