"""The daemon's memory: gives back what only the start has used, and survives a shortage."""

from __future__ import annotations

import asyncio
import ctypes
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path

# The number of the setting in glibc's malloc.h.
_M_ARENA_MAX = -8
# The number of the advice in the kernel's mman-common.h.
_MADV_DONTNEED = 4
OOM_SCORE = -500
"""Source: dockerd's own, where containers have 0."""
_OOM_SCORE = Path("/proc/self/oom_score_adj")
_FIRST_SECONDS = 1.0
_LOOK_SECONDS = 5.0
# After a start, the rules of networks are checked twice more.
_LOOKS_TO_SETTLE, _LOOKS_BETWEEN = 4, 120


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
    """Give memory back to the kernel after the start, and every ten minutes.

    Joining a cluster and becoming a manager are starts, too: they show by the modules they load.
    """
    await asyncio.sleep(_FIRST_SECONDS)
    await asyncio.to_thread(give_back)
    modules = looks = 0
    while True:
        await asyncio.sleep(_LOOK_SECONDS)
        looks = looks + 1 if len(sys.modules) == modules else 0
        modules = len(sys.modules)
        if looks % _LOOKS_BETWEEN == _LOOKS_TO_SETTLE:
            await asyncio.to_thread(give_back)


def give_back() -> None:
    """Give the kernel what glibc's allocator holds though Python has freed it, and unused code.

    Code of libraries that only the start has run stays mapped, 12 MiB of it. The kernel may use
    that memory for something else as soon as nobody maps it. What runs later is mapped again, from
    the page cache as a rule: that takes microseconds.
    """
    libc = ctypes.CDLL(None)
    trim = getattr(libc, "malloc_trim", None)
    if trim is not None:  # only glibc has it
        trim(0)
    with Path("/proc/self/smaps").open(errors="replace") as lines:
        areas = list(clean_areas(lines))
    for start, end in areas:
        # A failure leaves the area as it is.
        libc.madvise(ctypes.c_void_p(start), ctypes.c_size_t(end - start), _MADV_DONTNEED)


def clean_areas(smaps: Iterable[str]) -> Iterator[tuple[int, int]]:
    """Find the areas of a process that hold nothing but code and constants of libraries.

    Only these can be dropped without loss: what can be written may differ from its file, and so
    does what a linker has written and protected afterwards, which is anonymous or swapped out. The
    library's variables have to follow: while it is being loaded, its constants cover their place.

    Args:
        smaps: the lines of /proc/PID/smaps.

    Yields:
        The first address of an area, and the one behind it.
    """
    found: dict[int, int] = {}
    file, start = "", 0
    for line in smaps:
        match line.split(maxsplit=5):
            case ["Anonymous:" | "Swap:", kib, _] if kib != "0":
                found.pop(start, None)
            case [area, permissions, _offset, _device, inode, *_path] if area[-1] != ":":
                start, end = (int(address, 16) for address in area.split("-"))
                if inode != file:
                    found, file = {}, inode
                if permissions == "rw-p":
                    yield from (one for one in found.items() if one[1] <= start)
                    found = {}
                elif permissions in {"r-xp", "r--p"} and inode != "0":
                    found[start] = end
            case _:
                pass
