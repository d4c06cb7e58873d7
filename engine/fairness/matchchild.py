"""The child process that matches one caller's patterns. A job and its result are lines of JSON."""

from __future__ import annotations

import contextlib
import functools
import signal
import sys
from collections.abc import Callable

import msgspec

from proto.containers.logpatterns import create_matcher
from proto.errors import InvalidError
from proto.parsing.patterns import searcher

_CACHED_MAX = 16


class Job(msgspec.Struct, frozen=True, array_like=True):
    """Texts to match: lines of a log with one pattern of `--grep`, or names with any number."""

    patterns: list[str]
    texts: list[bytes]
    is_log: bool
    cpu_seconds_max: float


class Result(msgspec.Struct, frozen=True, array_like=True):
    """The positions of the texts that match, or why the pattern is invalid."""

    positions: list[int]
    error: str = ""


@functools.lru_cache(maxsize=_CACHED_MAX)
def _compile(pattern: str, *, is_log: bool) -> Callable[[bytes], bool]:
    """An invalid pattern for names matches only itself. Source: moby api/types/filters/parse.go."""
    if is_log:
        return create_matcher(pattern)
    itself = pattern.encode()
    try:
        search = searcher(pattern)
    except InvalidError:
        return itself.__eq__
    return lambda name: name == itself or search(name.decode(errors="replace"))


def run_job(job: Job) -> Result:
    """Match all texts."""
    try:
        matchers = [_compile(pattern, is_log=job.is_log) for pattern in job.patterns]
    except InvalidError as error:
        return Result([], error.message)
    return Result([i for i, text in enumerate(job.texts) if any(m(text) for m in matchers)])


def main() -> None:
    """Run jobs until the input ends. The kernel ends the process if one takes too long."""
    with contextlib.suppress(BrokenPipeError):  # The daemon has ended.
        for line in sys.stdin.buffer:
            job = msgspec.json.decode(line, type=Job)
            signal.setitimer(signal.ITIMER_PROF, job.cpu_seconds_max)
            result = run_job(job)
            signal.setitimer(signal.ITIMER_PROF, 0)
            sys.stdout.buffer.write(msgspec.json.encode(result) + b"\n")
            sys.stdout.buffer.flush()
