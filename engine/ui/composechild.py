"""The process that converts one compose file, from its standard input to its standard output."""

from __future__ import annotations

import os
import resource
import sys

import msgspec

from engine.convert.compose import WireCompose
from engine.ui.pasted import converted

MEMORY_BYTES_MAX = 1 << 30
_NICENESS = 5
_Job = tuple[str, WireCompose, list[str], frozenset[str]]


def main() -> None:
    """Convert the file, without taking the CPU or the memory from the daemon."""
    os.nice(_NICENESS)
    resource.setrlimit(resource.RLIMIT_AS, (MEMORY_BYTES_MAX, MEMORY_BYTES_MAX))
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))  # The file may have secrets.
    job = msgspec.json.decode(sys.stdin.buffer.read(), type=_Job)
    sys.stdout.buffer.write(msgspec.json.encode(converted(*job)))
