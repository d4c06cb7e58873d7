"""The process that converts one compose file, from its standard input to its standard output."""

from __future__ import annotations

import sys
from typing import NamedTuple

import msgspec

from engine.convert.compose import StackMemory, WireCompose
from engine.ui.pasted import converted


class _Job(NamedTuple):
    stack: str
    asked: WireCompose
    allowed: list[str]
    existing: frozenset[str]
    memory: StackMemory = StackMemory()


def main() -> None:
    """Convert the file."""
    job = msgspec.json.decode(sys.stdin.buffer.read(), type=_Job)
    sys.stdout.buffer.write(msgspec.json.encode(converted(*job)))
