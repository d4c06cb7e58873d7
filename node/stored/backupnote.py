"""Remembers why this manager's last scheduled backup has no images, for `swarm doctor`."""

from __future__ import annotations

from pathlib import Path

import structlog

from disk.replace import replace_file
from proto.errors import reason_of

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

_FILE = "backup-without-images"


def write_note(state_dir: Path, reason: str) -> None:
    """Store the reason; "" removes it. A failure is only logged, so that the backup goes on."""
    try:
        if reason:
            replace_file(state_dir / _FILE, reason.encode())
        else:
            (state_dir / _FILE).unlink(missing_ok=True)
    except OSError as error:
        log.warning("backup_note_not_written", reason=reason, error=reason_of(error))


def read_note(state_dir: Path) -> str:
    """Return the reason; "" if there is none."""
    try:
        return (state_dir / _FILE).read_text(errors="replace")
    except FileNotFoundError:
        return ""
