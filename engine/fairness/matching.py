"""Matches the patterns in requests: those of `logs --grep`, and those of the filter `name`.

The daemon itself only looks for plain texts. Regular expressions go to a child process, of which
each caller has one, for all its requests. So a slow pattern delays only its own caller.
"""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Callable, Iterator, Sequence

import msgspec
from aiohttp import web

from engine.fairness import matchchild
from engine.fairness.admission import identify_caller
from engine.fairness.matchchild import Job, Result
from engine.gate.call import CALL
from proto.containers.logpatterns import check_size, find_literal
from proto.errors import InvalidError, UnavailableError, reason_of
from worker.children import Program, end_child, start_child

CPU_SECONDS_MAX = 1.0
"""For one job."""
JOB_BYTES = 1 << 18
"""A job has about this much text, or one longer line."""
IDLE_SECONDS = 10.0
_PLAIN_PATTERNS_MAX = 16
_RESULT_BYTES_MAX = 1 << 22
_PROGRAM = Program(matchchild.__name__, niceness=10, memory_bytes=1 << 30)


class _Matcher:
    """One caller's child process, which ends when it has been idle for a while."""

    def __init__(self, key: tuple[object, str]) -> None:
        self.jobs: asyncio.Queue[tuple[Job, asyncio.Future[Result]]] = asyncio.Queue()
        self._child: asyncio.subprocess.Process | None = None
        self._task = asyncio.create_task(self._serve(key))

    async def _serve(self, key: tuple[object, str]) -> None:
        try:
            while (taken := await self._take()) is not None:
                job, future = taken
                try:
                    result = Result([]) if future.done() else await self._run(job)
                except (InvalidError, UnavailableError) as error:
                    if not future.done():
                        future.set_exception(error)
                    await self._end_child()
                else:
                    if not future.done():
                        future.set_result(result)
        finally:
            del _MATCHERS[key]
            await self._end_child()

    async def _take(self) -> tuple[Job, asyncio.Future[Result]] | None:
        try:
            async with asyncio.timeout(IDLE_SECONDS):
                return await self.jobs.get()
        except TimeoutError:
            return None if self.jobs.empty() else self.jobs.get_nowait()

    async def _run(self, job: Job) -> Result:
        try:
            self._child = self._child or await start_child(
                _PROGRAM, line_bytes_max=_RESULT_BYTES_MAX
            )
        except OSError as error:
            raise UnavailableError(f"cannot match the pattern: {reason_of(error)}") from error
        assert self._child.stdin is not None
        assert self._child.stdout is not None
        self._child.stdin.write(msgspec.json.encode(job) + b"\n")
        if (line := await self._child.stdout.readline()).endswith(b"\n"):
            return msgspec.json.decode(line, type=Result)
        if (code := await self._child.wait()) == -signal.SIGPROF:
            limit = f"{job.cpu_seconds_max:g} s of CPU time"
            raise InvalidError(f"the pattern took more than {limit}: use a simpler one")
        raise UnavailableError(f"cannot match the pattern: its process has exited with code {code}")

    async def _end_child(self) -> None:
        child, self._child = self._child, None
        if child is not None:
            await end_child(child)


_MATCHERS: dict[tuple[object, str], _Matcher] = {}
"""By their event loops and callers."""


def _divide(texts: Sequence[bytes]) -> Iterator[tuple[int, int]]:
    """Yield the ranges of the jobs. There is one even without texts, which checks the pattern."""
    begin = size = 0
    for end, text in enumerate(texts):
        if size >= JOB_BYTES:
            yield begin, end
            begin, size = end, 0
        size += len(text) + 1
    yield begin, len(texts)


async def _match(
    request: web.Request, patterns: list[str], texts: list[bytes], *, is_log: bool
) -> list[int]:
    loop, positions = asyncio.get_running_loop(), list[int]()
    key = (loop, identify_caller(request[CALL]))
    for begin, end in _divide(texts):
        if key not in _MATCHERS:
            _MATCHERS[key] = _Matcher(key)
        future: asyncio.Future[Result] = loop.create_future()
        job = Job(patterns, texts[begin:end], is_log, CPU_SECONDS_MAX)
        _MATCHERS[key].jobs.put_nowait((job, future))
        if (result := await future).error:
            raise InvalidError(result.error)
        positions += (begin + position for position in result.positions)
    return positions


async def match_lines(request: web.Request, pattern: str, lines: list[bytes]) -> list[int]:
    """Return the positions of the lines that match a pattern of `--grep`.

    Raises:
        InvalidError: the pattern is not valid, or takes too long.
        UnavailableError: the child process has failed.
    """
    check_size(pattern)
    if (literal := find_literal(pattern)) is not None:
        return [i for i, line in enumerate(lines) if literal in line]
    return await _match(request, [pattern], lines, is_log=True)


def _compile_plain(pattern: str) -> Callable[[bytes], bool] | None:
    """Return the test for a plain text, which may have anchors; None for any other pattern."""
    if (text := find_literal(pattern.removeprefix("^").removesuffix("$"))) is None:
        return None
    at_start, at_end, itself = pattern.startswith("^"), pattern.endswith("$"), pattern.encode()
    if at_start and at_end:
        return lambda name: name in {text, itself}
    find = bytes.startswith if at_start else bytes.endswith if at_end else bytes.__contains__
    return lambda name: name == itself or find(name, text)


async def match_names(request: web.Request, patterns: Sequence[str], names: list[str]) -> set[str]:
    """Return the names that contain a match of one of some regular expressions.

    Raises:
        InvalidError: the patterns take too long.
        UnavailableError: the child process has failed.
    """
    patterns = [pattern.encode(errors="backslashreplace").decode() for pattern in patterns]
    texts = [name.encode(errors="backslashreplace") for name in names]
    tests = list(filter(None, map(_compile_plain, patterns[:_PLAIN_PATTERNS_MAX])))
    if len(tests) == len(patterns):
        pairs = zip(names, texts, strict=True)
        return {name for name, text in pairs if any(test(text) for test in tests)}
    return {names[i] for i in await _match(request, patterns, texts, is_log=False)}
