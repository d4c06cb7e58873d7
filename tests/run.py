"""Runs a test suite as parallel pytest processes, and shows their progress: `tools/test [SUITE]`.

`quick` is `make test`, and `all` is `make test-all`. The others are the tests with one marker. A
suite has lanes that run at the same time, and a lane that is free takes the next part. One lane
only computes, at a lower priority than the tests with real daemons.
"""

import argparse
import os
import select
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import chain
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).parents[1]
FOLDERS = ("conformance", "docs", "integration", "netns", "property", "sim", "unit")
"""Those in which tests have markers."""
HEAVY_LANES = 3
"""Lanes with labs of several daemons. On two cores, more would keep daemons waiting for seconds."""
LIGHT_LANES = 2
"""Lanes with one daemon or none, whose tests wait more than they compute."""
RAFT_GROUPS = "tests/unit/raft_node"
"""These simulate whole groups of members, and so run with `tests/sim`."""
_STORIES = "tests/sim/cluster/test_stories.py"
SILENCE_SECONDS_MAX = 10.0
"""After this time without a complete line, a part shows the line that it is in."""
STALL_SECONDS_MAX = 900.0
"""After this time without new output, a part is interrupted, so that it fails and cleans up."""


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


def split_group(name, paths, count):
    """Deal paths out to several groups, so that none of them is long."""
    return {f"{name}-{i + 1}": paths[i::count] for i in range(count)}


def list_groups():
    """Return the groups of tests with labs of several daemons, and those of the other real tests.

    Long groups come first, so that the lanes end at about the same time.
    """
    cluster = list_integration("cluster/**/test_*.py")
    sharing = list_files_with("(shared_lab)", *cluster)
    heavy = {
        **split_group("cluster", [file for file in cluster if file not in sharing], 5),
        "shared": sharing,
        "docs": ["tests/docs"],
        "access": list_integration("access"),
        "registry": list_integration("registry", "proxy"),
    }
    light = {
        "netns": ["tests/netns"],
        **split_group("node", list_integration("node/**/test_*.py"), 3),
        "cli": list_integration("cli", "images"),
        "engine": list_integration("engine"),
        "runtime": list_integration("runtime", "worker"),
        "raft": list_integration("raft*", "nodeport*", "mutation"),
        "clients": ["tests/conformance", *list_integration("authority", "bench", "builder")],
    }
    named = {*list_integration("cluster", "node"), *chain(*heavy.values(), *light.values())}
    # Each other folder, and so any new one, is a group of its own.
    others = [folder for folder in list_integration("*/") if folder not in named]
    return heavy | {Path(folder).name: [folder] for folder in others}, light


def make_part(name, *arguments, only_computes=False):
    """Return a part that runs make."""
    return Part(name, ("make", "--no-print-directory", *arguments), only_computes)


def list_computing_parts(*selection):
    """Return the parts of `make test` that start no daemon, the longest first."""
    units = sorted(
        str(path.relative_to(ROOT))
        for path in (ROOT / "tests/unit").iterdir()
        if path.match("test_*.py") or any(path.rglob("test_*.py"))
    )
    units.remove(RAFT_GROUPS)
    groups = split_group("unit", units, 2) | {"tidy": ["tests/tidy", "tests/golden"]}
    parts = [
        pytest_part(name, *selection, *paths, only_computes=True) for name, paths in groups.items()
    ]
    return [*parts, make_part("check", "check", only_computes=True)]


MARKERS = ("capability", "long", "repeated")
IN_CI = ("-m", "capability or not long")
SAMPLES = (
    pytest_part("ui", "-m", "capability", "tests/ui"),
    pytest_part("shop", "tests/long/application/test_small.py"),
    pytest_part("restores", "tests/long/restores/test_small.py"),
    pytest_part("failovers", "tests/long/failovers/test_small.py"),
    pytest_part("lowest", "tests/long/machines/test_pythons.py", "-k", "lowest"),
)
"""What CI runs of the longer suites."""
QUICK = {
    "cluster": """integration/cluster/test_availability integration/cluster/test_build_clients
        integration/cluster/test_consequences integration/cluster/test_stack_builds
        integration/cluster/test_stacks integration/access/test_stock_client""",
    "data": """integration/backups/test_volumes integration/replication/test_trash
        integration/git/test_following integration/registry/test_registry
        integration/proxy/test_path integration/alerts/test_single_server""",
    "node": """integration/node/test_services integration/node/test_containers
        integration/node/test_own_networks integration/node/test_earlier_state
        integration/builder/test_steps integration/engine/certificates/test_acme
        netns/proxy/test_routing docs/test_limits docs/test_pages docs/test_usage""",
}
"""The files whose capability tests `make test` runs, beside those that share a lab."""


def real_parts(groups, *selection):
    """Return a part for each group."""
    return [pytest_part(name, *selection, *paths) for name, paths in groups.items()]


def list_files_with(text, *paths):
    """Return the test files under these paths with a text; collecting the others takes seconds."""
    return [
        str(file.relative_to(ROOT))
        for path in (ROOT / path for path in paths)
        for file in ([path] if path.is_file() else sorted(path.rglob("test_*.py")))
        if text in file.read_text()
    ]


def list_quick_parts():
    """Return the end-to-end tests of `make test`."""
    groups = {"shared": list_groups()[0]["shared"]} | {
        name: [f"tests/{path}.py" for path in paths.split()] for name, paths in QUICK.items()
    }
    return real_parts(groups, "-m", "capability")


def lanes_of(suite):
    """Return the lanes of a suite. Lanes that share an iterator take its parts in turn."""
    if suite == "quick":
        real = iter(list_quick_parts())
        computing = iter(list_computing_parts("-m", "not repeated"))
        return [*(chain(real, computing) for _ in range(HEAVY_LANES)), computing]
    if suite in MARKERS:
        folders = [f"tests/{name}" for name in FOLDERS]
        groups = split_group(suite, list_files_with(f"mark.{suite}", *folders), 3 * HEAVY_LANES)
        return [iter(real_parts(groups, "-m", suite))] * HEAVY_LANES
    heavy, light = (real_parts(groups, *IN_CI) for groups in list_groups())
    heavy, light = iter([*heavy, *SAMPLES]), iter(light)
    files = (str(path.relative_to(ROOT)) for path in (ROOT / "tests/sim").rglob("test_*.py"))
    others = [*sorted({*files} - {_STORIES}), RAFT_GROUPS]
    sims = {"stories": [_STORIES]} | split_group("sim", others, 3)
    sims["property"] = ["tests/property"]
    parts = [pytest_part(name, *IN_CI, *paths, only_computes=True) for name, paths in sims.items()]
    computing = iter([*parts, *list_computing_parts()])
    return [
        *(chain(heavy, light, computing) for _ in range(HEAVY_LANES)),
        # The heavy parts take longest. When all others have started, there is room for one more.
        chain(light, computing, heavy),
        *(chain(light, computing) for _ in range(LIGHT_LANES - 1)),
        computing,
    ]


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
    start = changed_at = time.monotonic()
    lines = []
    # At the lowest priority they could starve beside the other lanes, and miss their deadlines.
    nice = ("nice", "-n", "5") if part.only_computes else ()
    with subprocess.Popen(
        (*nice, *part.command),
        cwd=ROOT,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
    ) as process:
        for line in lines_of(process.stdout, SILENCE_SECONDS_MAX):
            if [line] != lines[-1:]:
                changed_at = time.monotonic()
            elif time.monotonic() - changed_at > STALL_SECONDS_MAX:
                lines.append(f"no progress for {STALL_SECONDS_MAX:.0f} s; interrupting")
                show(part.name, lines[-1])
                process.send_signal(signal.SIGINT)
                changed_at = time.monotonic()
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
    parser.add_argument("suite", nargs="?", choices=("quick", "all", *MARKERS), default="all")
    sys.exit(run(lanes_of(parser.parse_args().suite)))
