"""Runs the same scenarios against dockerd and swarmd; the manual lists every difference.

A row of the table in `docs/differences.md` names the observations that it explains in a comment,
`<!-- seen: SCENARIO.NAME ... -->`; `*` stands for any text. A difference without a row fails the
test, and so does a name that no longer differs.
"""

import contextlib
import re
import tempfile
from concurrent.futures import ThreadPoolExecutor
from fnmatch import fnmatchcase
from pathlib import Path

import pytest

from lab.host import Host
from lab.image import make_rootfs_tar
from tests.long.peers.docker_swarm.engines import IMAGE
from tests.long.peers.scenarios import containers, networks
from tests.long.peers.scenarios.driving import Engine
from tests.support import needs
from tests.support.packages import ROOT

SCENARIOS = {
    scenario.__name__: scenario for scenario in (*containers.SCENARIOS, *networks.SCENARIOS)
}


def listed():
    """Return the patterns of the observations that the manual explains."""
    patterns = []
    pages = ("docs/differences.md", "engine/DESIGN.md")  # The second has those of `inspect`.
    for line in "".join((ROOT / page).read_text() for page in pages).splitlines():
        if match := re.search(r"<!-- seen: (.*?) -->", line):
            reason = line.replace(match[0], "").strip("| ").rpartition("|")[2]
            assert reason.strip(), f"no reason is given: {line}"
            patterns += match[1].split()
    return patterns


@pytest.fixture(scope="module")
def engines(make_docker):
    """Docker and Swarm, each on a host of its own with the same address."""
    needs.program("docker")
    (theirs,) = make_docker(swarm=False)
    with contextlib.ExitStack() as stack:
        root = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="swt-")))
        host = Host("m1", root / "host")
        stack.callback(host.stop)
        host.start()
        host.start_daemon()
        pair = Engine(theirs.host), Engine(host)
        for engine in pair:
            stack.callback(engine.api.close)
        make_rootfs_tar(root / "rootfs.tar")
        pair[1].docker("import", str(root / "rootfs.tar"), IMAGE)
        yield pair


def observe(scenario, engine):
    """Run a scenario, and return what it has seen."""
    engine.seen = {}
    try:
        scenario(engine)
    finally:
        engine.clean()
    return {f"{scenario.__name__}.{name}": value for name, value in engine.seen.items()}


@pytest.mark.parametrize("name", SCENARIOS)
def test_differences_are_in_the_manual(engines, name):
    """What is seen inside containers, from the host and in `inspect`."""
    with ThreadPoolExecutor() as pool:
        theirs, ours = pool.map(observe, [SCENARIOS[name]] * 2, engines)
    assert theirs
    different = sorted(key for key in theirs | ours if theirs.get(key) != ours.get(key))
    patterns = [pattern for pattern in listed() if pattern.startswith(f"{name}.")]
    faults = [
        f"{key}\n  Docker: {theirs.get(key)!r}\n  Swarm:  {ours.get(key)!r}"
        for key in different
        if not any(fnmatchcase(key, pattern) for pattern in patterns)
    ]
    faults += [
        f"{pattern} is listed, but does not differ"
        for pattern in patterns
        if not any(fnmatchcase(key, pattern) for key in different)
    ]
    if faults:
        pytest.fail("\n".join(faults), pytrace=False)


def test_the_manual_names_scenarios_that_exist():
    """Otherwise nothing would notice that a row is outdated."""
    assert {pattern.partition(".")[0] for pattern in listed()} <= SCENARIOS.keys()
