"""Says which project a folder on this machine is."""

from __future__ import annotations

import os
import re
from pathlib import Path

from proto.deployments.projects import name_repository

_REMOTE = re.compile(r'^\[remote "origin"\][^\[]*?^\s*url\s*=\s*"?([^\s"]+)', re.MULTILINE)


def find_origin(directory: str) -> str:
    """Return what identifies a project: the repository that it was cloned from, or its folder."""
    here = Path(directory).resolve()
    top = next((path for path in (here, *here.parents) if os.path.lexists(path / ".git")), None)
    if top is not None and os.access(top / ".git/config", os.R_OK):
        found = _REMOTE.search((top / ".git/config").read_text("utf-8", "replace"))
        if found:
            return name_repository(found[1], here.relative_to(top).as_posix())
    return name_folder(directory)


def name_folder(directory: str) -> str:
    """Return the origin that a project has, or had, without a git remote."""
    return os.fsencode(Path(directory).resolve()).decode(errors="replace")
