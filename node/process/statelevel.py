"""Keeps an older swarmd from the files that a newer one has written for its containers.

A manager's log needs no such mark, since each of its entries names its feature level.
"""

from __future__ import annotations

from pathlib import Path

from disk.files import disk_error
from disk.replace import replace_file
from proto.errors import CorruptError
from proto.levels import FIRST_LEVEL, PREVIOUS_LEVEL, check_readable
from proto.system.paths import path_exists
from proto.text import whole_number


def claim_state(directory: Path) -> None:
    """Check that this version can read a state directory, and note which level it needs from now.

    Raises:
        PreconditionError: a newer version has written it; nothing was changed.
        CorruptError: the note cannot be understood.
        ResourceExhaustedError, UnavailableError: the disk failed.
    """
    path = directory / "feature-level"
    needed = PREVIOUS_LEVEL
    try:
        text = path.read_text(errors="replace") if path_exists(path) else str(FIRST_LEVEL)
        level = whole_number(text.strip())
        if level is None:
            raise CorruptError(str(path), 0, "it does not contain a number")
        check_readable(f"the state in {directory}", level)
        if level < needed:
            replace_file(path, f"{needed}\n".encode())
    except OSError as error:
        raise disk_error(path, error) from error
