"""Under `tools/debian-testing`, a lab's daemons have Debian testing's programs and libraries."""

import filecmp
import re
import shutil
from pathlib import Path

import pytest

from lab.processes import outer
from tests.integration.proxy.conftest import proxy_lab  # noqa: F401 -- a fixture
from tests.long.newest.packages import PROGRAMS
from tests.support.packages import ROOT
from worker.runtime.spec.seccomp import DEFAULT_PROFILE_PATH

TREE = ROOT / "dist/systems/testing"
VERSIONS = (
    "nft --version, crun --version, runc --version, conmon --version, haproxy -v, restic version,"
    "btrfs --version, skopeo --version, git --version, ssh -V, ip -V, iptables -V,"
    "ps --version, tar --version, unshare --version, env --version, docker --version"
)


def is_from_testing(file, path):
    """Tell whether a file has the content that testing has at a path."""
    original = TREE / str(path).lstrip("/")
    return original.is_file() and filecmp.cmp(file, original, shallow=False)


@pytest.fixture(scope="module")
def worker(proxy_lab):  # noqa: F811 -- the fixture
    """A worker with the proxy and a task, whose route answers on both nodes."""
    flags = ("--mode", "global", "--label", "swarm.route=shop.test:80")
    proxy_lab.swarm("m1", "service", "create", "--name", "shop", *flags, "web:1")
    proxy_lab.wait_for("https://shop.test/")
    return proxy_lab.host("w1")


def test_the_daemon_finds_each_program_and_the_seccomp_profile_in_testing(worker):
    """It searches its own PATH, in its own mount namespace."""
    process = Path(f"/proc/{worker.daemon.pid}")
    search = re.search(r"(?:^|\0)PATH=([^\0]*)", (process / "environ").read_text())[1]
    # Testing's systemd has no `runlevel`, and `tools/setup` may have put a `docker` into .venv.
    names = {name for programs in PROGRAMS.values() for name in programs} - {"runlevel", "docker"}
    paths = [Path(shutil.which(name, path=search) or name).resolve() for name in sorted(names)]
    paths.append(DEFAULT_PROFILE_PATH)
    assert [path for path in paths if not is_from_testing(f"{process}/root{path}", path)] == []


@pytest.mark.usefixtures("worker")
@pytest.mark.parametrize("library", ["libnftables", "libc"])
def test_the_daemon_has_loaded_the_library_of_testing(proxy_lab, library):  # noqa: F811
    """The kernel shows each mapped file. OpenSSL and SQLite come with Python, not the host."""
    mapped = Path(f"/proc/{proxy_lab.host('m1').daemon.pid}/map_files").iterdir()
    file = next(file for file in mapped if file.readlink().name.startswith(f"{library}.so"))
    assert is_from_testing(file, file.readlink())


@pytest.mark.parametrize("program", ["conmon", "haproxy"])
def test_the_running_program_is_that_of_testing(worker, program):
    """The daemon has started it."""
    inner = int(worker.exec("pgrep", "--newest", "--exact", program).stdout)
    file = Path(f"/proc/{outer(worker.init_pid, inner, program).pid}/exe")
    assert is_from_testing(file, file.readlink())


def test_the_versions_are_new(worker, capsys):
    """Prints them for the manual. No release of Debian up to 13 has nftables 1.1.6."""
    lines = [
        worker.exec("sh", "-c", f"{command} 2>&1").stdout.splitlines()[0]
        for command in VERSIONS.split(",")
    ]
    with capsys.disabled():
        print("", *lines, sep="\n")
    assert tuple(map(int, re.search(r"v([\d.]+)", lines[0])[1].split("."))) >= (1, 1, 6)
