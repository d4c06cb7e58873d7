"""What the daemon gives back to the kernel."""

import subprocess
import sys

import pytest

from node.memory import clean_areas, outlive_containers

MAPS = """\
55d0c4a00000-55d0c4a01000 r--p 00000000 08:01 131 /usr/bin/python3.11
55d0c4a01000-55d0c4a02000 r-xp 00001000 08:01 131 /usr/bin/python3.11
55d0c4a03000-55d0c4a04000 rw-p 00003000 08:01 131 /usr/bin/python3.11
55d0c5000000-55d0c6000000 rw-p 00000000 00:00 0 [heap]
7f10a0000000-7f10a0010000 r-xp 00000000 00:00 0
7f10b0000000-7f10b0020000 r-xp 00021000 08:01 77 /srv/a directory/lib.so (deleted)
7f10b0020000-7f10b0021000 r--p 00041000 08:01 77 /srv/a directory/lib.so (deleted)
Anonymous:             4 kB
VmFlags: rd mr mw me ac
7f10b0021000-7f10b0022000 r--p 00042000 08:01 77 /srv/a directory/lib.so (deleted)
Anonymous:             0 kB
Swap:                  4 kB
7f10b0022000-7f10b0023000 rw-p 00043000 08:01 77 /srv/a directory/lib.so (deleted)
7f10c0000000-7f10c0090000 r--p 00000000 08:01 78 /srv/being-loaded.so
7f10c0090000-7f10c00a0000 rw-p 00000000 00:00 0
7ffd1e7f0000-7ffd1e7f2000 r-xp 00000000 00:00 0 [vdso]
"""

PROGRAM = """
import cryptography.x509, re, sqlite3, ssl
from pathlib import Path
from node.memory import give_back

def mapped_kib():
    return int(re.search(r"RssFile:\\s+(\\d+)", Path("/proc/self/status").read_text())[1])

before = mapped_kib()
give_back()
after = mapped_kib()
ssl.create_default_context()
assert sqlite3.connect(":memory:").execute("SELECT 6 * 7").fetchone() == (42,)
cryptography.x509.Name([])
print(before, after)
"""


def test_only_what_files_hold_is_given_back():
    """All else may hold what no file has: data, relocated tables, code made by a compiler."""
    assert list(clean_areas(MAPS.splitlines())) == [
        (0x55D0C4A00000, 0x55D0C4A01000),
        (0x55D0C4A01000, 0x55D0C4A02000),
        (0x7F10B0000000, 0x7F10B0020000),
    ]


def test_a_program_goes_on_after_it_gave_its_code_back():
    """Libraries that have run already run again."""
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM], capture_output=True, text=True, check=True, timeout=60
    )
    before, after = map(int, done.stdout.split())
    assert after < before


def test_a_worker_loads_nothing_that_only_a_manager_runs():
    """What the routes of the API need of `manager` is loaded: they are the same on all nodes."""
    program = "import sys, node.main, node.metrics, nodeport.connections; print(*sys.modules)"
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=True, timeout=60
    )
    parts = (
        *("node.manager", "node.membership", "raft.node", "nodeport.server"),
        *("manager.orchestrator", "manager.dispatcher.loop", "manager.logbroker"),
    )
    assert set(parts).isdisjoint(done.stdout.split())


@pytest.mark.parametrize(("before", "after"), [(0, -500), (-900, -900), (100, 100)])
def test_the_daemon_outlives_containers_unless_somebody_has_decided(tmp_path, before, after):
    """Only the score that every program begins with is lowered."""
    file = tmp_path / "oom_score_adj"
    file.write_text(f"{before}\n")
    assert (after < 0, after) == (outlive_containers(file), int(file.read_text()))
