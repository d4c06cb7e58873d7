"""Limits are raised, never lowered, and only on the machine itself."""

import subprocess
import sys
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from node.host import limits

INSTANCES, WATCHES = "fs.inotify.max_user_instances", "fs.inotify.max_user_watches"


@pytest.fixture
def sysctl(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A /proc/sys of a host without IPv6; the limits of the test's process stay."""
    monkeypatch.setattr(limits, "OPEN_FILES", 0)
    for name, value in {
        "net.core.netdev_max_backlog": 1000,
        "net.ipv4.neigh.default.gc_thresh3": 1024,
        INSTANCES: 128,
        WATCHES: 9_000_000,
    }.items():
        path = tmp_path / name.replace(".", "/")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(f"{value}\n")
    return tmp_path


def test_low_limits_are_raised_and_high_ones_stay(sysctl: Path):
    """Afterwards the doctor has nothing to report."""
    assert limits.low_limits(sysctl)[INSTANCES] == (128, 8192)
    limits.raise_limits(sysctl)
    assert (sysctl / "net/ipv4/neigh/default/gc_thresh3").read_text() == "65536"
    assert (sysctl / "fs/inotify/max_user_watches").read_text() == "9000000\n"
    assert limits.low_limits(sysctl) == {}


def test_another_network_namespace_changes_nothing(sysctl: Path):
    """The limits of inotify would be writable there, and are those of the whole machine."""
    (sysctl / "net/core/netdev_max_backlog").unlink()
    limits.raise_limits(sysctl)
    assert (sysctl / "fs/inotify/max_user_instances").read_text() == "128\n"


def test_read_only_sysctls_are_logged(sysctl: Path, monkeypatch: pytest.MonkeyPatch):
    """The daemon starts anyway."""

    def refuse(*_arguments):
        raise OSError(30, "Read-only file system")

    monkeypatch.setattr(Path, "write_text", refuse)
    with capture_logs() as logs:
        limits.raise_limits(sysctl)
    assert [entry["event"] for entry in logs] == ["kernel_limit_not_raised"] * 2


def test_open_files_are_raised(tmp_path: Path):
    """The soft limit reaches at least the former hard one."""
    program = (
        "import resource as r, pathlib, node.host.limits as l;"
        "r.setrlimit(r.RLIMIT_NOFILE, (64, 999));"
        f"l.raise_limits(pathlib.Path({str(tmp_path)!r})); print(r.getrlimit(r.RLIMIT_NOFILE)[0])"
    )
    output = subprocess.check_output([sys.executable, "-c", program], text=True)
    assert int(output.split()[-1]) >= 999
