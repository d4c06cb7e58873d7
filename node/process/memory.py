"""The daemon's memory: allocator settings, the return of freed pages, and the OOM score."""

from __future__ import annotations

import asyncio
import ctypes
from pathlib import Path

from proto.system.linux import trim_heap

# The number of the setting in glibc's malloc.h.
_M_ARENA_MAX = -8
OOM_SCORE = -500
"""Source: dockerd's own, where containers have 0."""
_OOM_SCORE = Path("/proc/self/oom_score_adj")
_FIRST_TRIM_SECONDS = 1.0
_TRIM_INTERVAL_SECONDS = 30.0


def use_one_arena() -> None:
    """Take one arena for all threads; each other one takes a megabyte, and Python's take turns."""
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is not None:  # only glibc has it
        mallopt(_M_ARENA_MAX, 1)


def outlive_containers(file: Path = _OOM_SCORE) -> bool:
    """Have the kernel end containers before the daemon when memory is short; tell whether it does.

    A score that somebody has set stays, such as that of the unit file. Lowering it takes
    CAP_SYS_RESOURCE, which a daemon in a container need not have.
    """
    try:
        if not int(file.read_text()):
            file.write_text(str(OOM_SCORE))
    except PermissionError:
        return False
    return int(file.read_text()) < 0


async def give_back_for_ever() -> None:
    """Return freed memory to the kernel a second after the start, and then periodically."""
    await asyncio.sleep(_FIRST_TRIM_SECONDS)
    while True:
        await asyncio.to_thread(give_back)
        await asyncio.sleep(_TRIM_INTERVAL_SECONDS)


def give_back() -> None:
    """Return freed pages to the kernel, so that a burst leaves the daemon no larger."""
    trim_heap()
