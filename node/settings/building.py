"""The options of `swarmd` that limit builds. Pure."""

from __future__ import annotations

import argparse
from collections.abc import Callable

from gotext.units import parse_nano_cpus
from proto.errors import InvalidError
from proto.parsing.units.sizes import parse_bytes
from proto.text import quoted
from worker.build.settings import (
    CACHE_BYTES_DEFAULT_MAX,
    CACHE_PERCENT_DEFAULT,
    CPU_PERCENT_DEFAULT,
    MEMORY_PERCENT_DEFAULT,
    PIDS_DEFAULT,
    BuildLimits,
)

MEMORY_BYTES_MIN = 128 << 20
"""The builder process itself needs about half of this."""
_NUMBER_MAX = 1 << 62
_PIDS_MAX = 1 << 22


def add_build_options(parser: argparse.ArgumentParser) -> None:
    """Declare the options."""
    add = parser.add_argument_group("builds").add_argument
    add(
        "--build-memory",
        default="",
        metavar="SIZE",
        help="memory for all builds together "
        f"(default: {MEMORY_PERCENT_DEFAULT}%% of the machine's; 0: unlimited)",
    )
    add(
        "--build-cpus",
        default="",
        metavar="N",
        help="CPUs for all builds together "
        f"(default: {CPU_PERCENT_DEFAULT}%% of the machine's; 0: unlimited)",
    )
    add(
        "--build-pids-limit",
        type=int,
        default=PIDS_DEFAULT,
        metavar="N",
        help="processes of all build steps together (default: %(default)s; 0: unlimited)",
    )
    add(
        "--build-disk-limit",
        default="",
        metavar="SIZE",
        help="what one build step may write (default: the free space but the disk's reserve)",
    )
    add(
        "--build-cache-size",
        default="",
        metavar="SIZE",
        help="disk space for the build cache; the least recently used entries are removed "
        f"(default: {CACHE_PERCENT_DEFAULT}%% of the disk, at most "
        f"{CACHE_BYTES_DEFAULT_MAX >> 30}g)",
    )


def build_limits_of(options: argparse.Namespace) -> BuildLimits:
    """Read the options.

    Raises:
        InvalidError: one of them is malformed.
    """
    size = "a size, such as 4g"
    memory = _number("--build-memory", options.build_memory, parse_bytes, size)
    if memory and memory < MEMORY_BYTES_MIN:
        raise InvalidError(
            f"--build-memory {quoted(options.build_memory)}: must be at least "
            f"{MEMORY_BYTES_MIN >> 20}m"
        )
    if not 0 <= options.build_pids_limit <= _PIDS_MAX:
        raise InvalidError(
            f"--build-pids-limit {options.build_pids_limit}: must be 0 to {_PIDS_MAX}"
        )
    cpus = "a number of CPUs, such as 1.5"
    return BuildLimits(
        memory_bytes=memory,
        nano_cpus=_number("--build-cpus", options.build_cpus, parse_nano_cpus, cpus),
        pids=options.build_pids_limit,
        step_bytes=_number("--build-disk-limit", options.build_disk_limit, parse_bytes, size) or 0,
        cache_bytes=_number("--build-cache-size", options.build_cache_size, parse_bytes, size),
    )


def _number(option: str, text: str, parse: Callable[[str], int], expected: str) -> int | None:
    if not text:
        return None
    try:
        number = parse(text)
    except InvalidError:
        number = -1
    if not 0 <= number < _NUMBER_MAX:
        raise InvalidError(f"{option} {quoted(text)}: must be {expected}")
    return number
