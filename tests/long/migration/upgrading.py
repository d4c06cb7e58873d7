"""Steps that the tests of upgrades share."""

import itertools
import os
import threading
from contextlib import contextmanager

from proto.errors import SwarmError
from proto.levels import FEATURE_LEVEL
from tests.integration.cluster.conftest import _eventually
from tests.support.packages import ROOT
from tests.support.releases import prepare_downgrade, using

PRESENT = ROOT
"""The code of this checkout."""


def stop(cluster, *names):
    """Stop some daemons, one after the other."""
    for name in names:
        cluster.lab.kill_daemon(name, "TERM")


def start(cluster, name, code=PRESENT, *, connects=True):
    """Start a daemon with some code, and wait until it has a session."""
    host = cluster.host(name)
    if code != PRESENT:
        with using(PRESENT):
            prepare_downgrade(host)
    sessions = host.log.read_text().count("session_opened")
    with using(code):
        cluster.lab.start(name)
    if connects:
        _eventually(lambda: host.log.read_text().count("session_opened") > sessions, what=name)


def install(cluster, name, code=PRESENT):
    """Restart a daemon with some code."""
    stop(cluster, name)
    start(cluster, name, code)


def await_level(cluster, level=FEATURE_LEVEL):
    """Wait until the cluster has a feature level, by the words of `swarm doctor`."""

    def has_level():
        report = cluster.swarm("m1", "doctor", check=False).stdout
        return f"the cluster has level {level}" in report

    _eventually(has_level, what=f"level {level}")


def return_to_copy(cluster, name, code):
    """Start a release on the copy of a stopped manager's state, as the guide says."""
    script = (
        "mkdir -m 700 raft.old && tar -xf raft/level-*.tar -C raft.old && rm -r raft"
        " && mv raft.old raft"
    )
    assert script in (ROOT / "docs/guides/upgrade.md").read_text()
    cluster.host(name).exec("sh", "-c", f"cd {cluster.host(name).state} && {script}")
    start(cluster, name, code, connects=False)


def check_logs(cluster, names):
    """No daemon has met a bug, or left anything unconverted."""
    for name in names:
        log = cluster.host(name).log.read_text()
        for text in ("Traceback", "state_not_converted", "rules_not_renamed"):
            assert text not in log, f"{name}: {log[log.find(text) - 500 :][:4000]}"


@contextmanager
def keep_writing(cluster, managers):
    """Write to the managers in turn; afterwards, each has all that was acknowledged."""
    acknowledged, done = set(), threading.Event()

    def write():
        for name in itertools.islice(itertools.cycle(managers), 10_000):
            if done.wait(0.1):
                return
            config = {"Name": os.urandom(8).hex(), "Data": "eA=="}
            try:
                acknowledged.add(cluster.api(name, "POST", "/configs/create", config)["ID"])
            except SwarmError, OSError:
                continue  # This manager is the one that restarts.

    writer = threading.Thread(target=write)
    writer.start()
    try:
        yield
    finally:
        done.set()
        writer.join()
    assert acknowledged
    for name in managers:
        assert acknowledged <= {row["ID"] for row in cluster.api(name, "GET", "/configs")}
