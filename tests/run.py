"""Runs a test suite as parallel pytest processes, and shows their progress: `tools/test [SUITE]`.

`quick` is `make test`, `slow` is the rest, and `all` is both; `ci` is `slow` and what `.ci/run`
adds to it. A suite has lanes that run at the same time, and a lane that is free takes the next
part. At most three lanes run labs of several daemons: on two cores, more would make the daemons
wait for the CPU for seconds.
"""

import argparse
import os
import select
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import chain
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).parents[1]
SILENCE_SECONDS_MAX = 10.0
"""After this time without a complete line, a part shows the line that it is in."""


class Part(NamedTuple):
    """One process. Parts that only compute yield the CPU to those with real daemons."""

    name: str
    command: tuple[str, ...]
    only_computes: bool = False


def pytest_part(name, *arguments, only_computes=False):
    """Return a part that runs pytest."""
    command = (sys.executable, "-m", "pytest", "--durations=10", "--durations-min=5", *arguments)
    return Part(name, command, only_computes)


def list_integration(*patterns):
    """Return the folders and files of tests/integration that match patterns and contain tests."""
    return [
        str(path.relative_to(ROOT))
        for pattern in patterns
        for path in sorted((ROOT / "tests/integration").glob(pattern))
        if path.is_file() or any(path.rglob("test_*.py"))
    ]


def list_groups():
    """Return the groups of tests with labs of several daemons, and those of the other real tests.

    Long groups come first, so that the lanes end at about the same time.
    """
    cluster = list_integration("cluster/**/test_*.py")
    heavy = {
        "cluster-1": cluster[::2],
        "cluster-2": cluster[1::2],
        "access": ["tests/docs", *list_integration("access")],
    }
    light = {
        "node": list_integration("node"),
        "netns": ["tests/netns"],
        "runtime": list_integration("runtime", "worker"),
        "raft": list_integration("raft*", "nodeport*", "mutation"),
        "engine": list_integration("engine", "cli", "images"),
        "clients": ["tests/conformance", *list_integration("authority", "bench", "builder")],
    }
    named = {"tests/integration/cluster", *chain(*heavy.values(), *light.values())}
    # The registry, the proxy, and any new folder until it is named above.
    others = [folder for folder in list_integration("*/") if folder not in named]
    return heavy | {"others": others}, light


def make_part(name, *arguments, only_computes=False):
    """Return a part that runs make."""
    return Part(name, ("make", "--no-print-directory", *arguments), only_computes)


CHECK = make_part("check", "check", only_computes=True)
UNIT = pytest_part("unit", "tests/tidy", "tests/unit", only_computes=True)
PROPERTY = pytest_part("property", "tests/golden", "tests/property", only_computes=True)
SIM = pytest_part("sim", "tests/sim", only_computes=True)
CI_ONLY = (
    make_part("ui", "ui-test", "M=capability"),
    make_part("shop", "application", "SIZE=small"),
    pytest_part("lowest", "tests/machines/test_pythons.py", "-k", "lowest"),
)


def real_parts(groups, *selection):
    """Return a part for each group."""
    return [pytest_part(name, *selection, *paths) for name, paths in groups.items()]


def capability_parts():
    """Return fewer parts, since some groups have no such test and each process takes seconds."""
    heavy, light = list_groups()
    merged = {
        "cluster": heavy.pop("cluster-1") + heavy.pop("cluster-2"),
        "access": heavy.pop("access") + light.pop("netns"),
        "node": light.pop("node"),
        "others": list(chain(*heavy.values(), *light.values())),
    }
    return real_parts(merged, "-m", "capability")


def lanes_of(suite):
    """Return the lanes of a suite. Lanes that share an iterator take its parts in turn."""
    if suite == "quick":
        real, computing = iter(capability_parts()), iter([UNIT, CHECK, PROPERTY])
        return [chain(real, computing), chain(real, computing), chain(computing, real)]
    selection = () if suite == "all" else ("-m", "not capability")
    heavy, light = (real_parts(groups, *selection) for groups in list_groups())
    computing = [UNIT, CHECK, SIM, PROPERTY] if suite == "all" else [SIM]
    # These follow the two longest parts, since they are too long to end a lane.
    light[2:2] = computing
    heavy, light = iter([*heavy, *(CI_ONLY if suite == "ci" else ())]), iter(light)
    return [chain(heavy, light), chain(heavy, light), chain(light, heavy), light]


def lines_of(pipe, silence_seconds=SILENCE_SECONDS_MAX):
    """Yield the lines of a pipe, and the unfinished line whenever none has ended for a while."""
    unfinished, shown_at = b"", time.monotonic()
    while True:
        wait = max(0.0, shown_at + silence_seconds - time.monotonic())
        lines = []
        if select.select([pipe], [], [], wait)[0]:
            data = os.read(pipe.fileno(), 1 << 16)
            if not data:
                if unfinished:
                    yield unfinished.decode(errors="replace")
                return
            *lines, unfinished = (unfinished + data).split(b"\n")
        if not lines and time.monotonic() >= shown_at + silence_seconds:
            lines = [unfinished + b" (running)"]
        for line in lines:
            yield line.decode(errors="replace")
            shown_at = time.monotonic()


class Result(NamedTuple):
    """How a part has ended, and its output."""

    name: str
    code: int
    seconds: float
    lines: list[str]


def run_part(part, show):
    """Run a part, and pass each line of its output to `show`."""
    start, lines = time.monotonic(), []
    nice = ("nice", "-n", "19") if part.only_computes else ()
    with subprocess.Popen(
        (*nice, *part.command),
        cwd=ROOT,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
    ) as process:
        for line in lines_of(process.stdout):
            lines.append(line)
            show(part.name, line)
    return Result(part.name, process.returncode, time.monotonic() - start, lines)


def failure_report(result):
    """Return pytest's report of a failed part without the progress lines; else all its output."""
    headings = (" FAILURES ", " ERRORS ")
    starts = (i for i, line in enumerate(result.lines) if line.strip("=") in headings)
    return "\n".join(result.lines[next(starts, 0) :])


def run(lanes):
    """Run all lanes to their end, then repeat the failures in one piece; return the exit code."""
    start = time.monotonic()

    def show(name, line):
        minutes, seconds = divmod(int(time.monotonic() - start), 60)
        print(f"{minutes:2}:{seconds:02} {name:10} {line}\n", end="", flush=True)

    with ThreadPoolExecutor(len(lanes)) as pool:
        ended = pool.map(lambda lane: [run_part(part, show) for part in lane], lanes)
        results = [result for lane in ended for result in lane]
    failed = [result for result in results if result.code]
    for result in failed:
        print(f"\n{result.name} failed:\n{failure_report(result)}\n")
    for result in results:
        show(result.name, f"{'FAILED' if result.code else 'passed'} in {result.seconds:.0f} s")
    return 1 if failed else 0


if __name__ == "__main__":
    parser = argparse.ArgumentParser(prog="tools/test", description=__doc__)
    parser.add_argument("suite", nargs="?", choices=("quick", "slow", "all", "ci"), default="all")
    sys.exit(run(lanes_of(parser.parse_args().suite)))
