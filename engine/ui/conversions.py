"""Runs the conversions of compose files in child processes, one at a time.

YAML can take seconds and much memory, and PyYAML's parser holds the GIL.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import Counter
from collections.abc import AsyncIterator
from typing import TYPE_CHECKING

import structlog

from engine.convert.compose import MEMORY_BYTES_MAX
from proto.errors import InvalidError, TooManyRequestsError
from proto.late import LateName
from worker.children import (
    Program,
    end_child,
    find_module,
    start_child,
)

if TYPE_CHECKING:
    import engine.ui.composechild
else:
    engine = LateName("engine")

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

CONVERSION_SECONDS_MAX = 60.0
CALLER_CONVERSIONS_MAX = 2
CONVERSIONS_MAX = 16
"""How many conversions may wait on a manager; one runs at a time."""

_PROGRAM = Program(
    find_module(engine.ui.composechild.main), niceness=5, memory_bytes=MEMORY_BYTES_MAX
)

_TOO_LARGE = (
    "the compose file could not be read within the limits of time and memory: split it, or use "
    "swarm stack deploy"
)


class Conversions:
    """The queue of one manager."""

    def __init__(self) -> None:
        """Begin without conversions."""
        self._lock = asyncio.Lock()
        self._waiting: Counter[str] = Counter()

    @contextlib.asynccontextmanager
    async def turn(self, caller: str) -> AsyncIterator[None]:
        """Wait until no other conversion runs.

        Raises:
            TooManyRequestsError: too many are waiting.
        """
        waiting = self._waiting
        if waiting[caller] >= CALLER_CONVERSIONS_MAX or waiting.total() >= CONVERSIONS_MAX:
            raise TooManyRequestsError("too many compose files are being read: try again")
        waiting[caller] += 1
        try:
            async with self._lock:
                yield
        finally:
            self._waiting -= Counter([caller])


async def in_child(job: bytes, program: Program = _PROGRAM, problem: str = _TOO_LARGE) -> bytes:
    """Return the output of a program for an input, by default of `composechild`.

    Raises:
        InvalidError: it has exceeded a limit.
    """
    # A traceback may quote the file.
    process = await start_child(program, stderr=asyncio.subprocess.DEVNULL)
    try:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(CONVERSION_SECONDS_MAX):
                output, _ = await process.communicate(job)
            if process.returncode == 0:
                return output
        log.warning("compose_file_not_converted", exit_code=process.returncode)
        raise InvalidError(problem)
    finally:
        await end_child(process)
