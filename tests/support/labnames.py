"""The names of the labs that tests make, by which the next run finds those of a killed one."""

import contextlib
import os
import re
from pathlib import Path

from lab.lab import labs
from proto.errors import NotFoundError, UnavailableError

_OF_TEST = re.compile(r"[a-z0-9]+-p(\d+)")


def own_name(name: str) -> str:
    """Return a lab's name for this run; `name` has seven letters at most."""
    return f"{name}-p{os.getpid()}"


def remove_leftovers() -> None:
    """End the labs of test runs that do not run any more."""
    for lab in labs():
        found = _OF_TEST.fullmatch(lab.name)
        if found is not None and not Path("/proc", found[1]).exists():
            # Several runs begin at once, and another one may be removing it, or be done.
            with contextlib.suppress(NotFoundError, UnavailableError):
                lab.down()
