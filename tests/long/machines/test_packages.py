"""The Debian package: installed, upgraded, and purged."""

from __future__ import annotations

import filecmp
import os
from functools import partial

import pytest

from tests.long.machines.whole import APT, build_package, eventually, run, successor_of, whole_lab
from tests.support.packages import ROOT

pytestmark = pytest.mark.integration
# What the package may have left: processes, files, links, rules, control groups.
REMAINS = """
for name in conmon swarmd python; do pgrep -a $name || true; done
pgrep -f '^sleep 12345' || true
ip rule | grep fwmark || true
find /var/lib/swarm /run/swarm -mindepth 1 2>/dev/null || true
ls -d /run/docker.sock /usr/bin/docker 2>/dev/null || true
find /run/docker -type l 2>/dev/null || true
find /usr/lib/swarm 2>/dev/null || true
ls -d /etc/swarm /sys/fs/cgroup/*/swarm 2>/dev/null | grep -v unified || true
ip -brief link | grep -E '^(gw|sw|br-)' || true
ip route show table all | grep 'table [0-9]' || true
nft list tables
"""
# debconf takes the answer from standard input, as from somebody at a terminal.
PURGE = "DEBIAN_FRONTEND=teletype script -qec 'dpkg --purge swarm-orchestrator' /dev/null"
QUESTION = "Remove the containers and the state of this node?"


@pytest.fixture
def lab(suite, tmp_path):
    """One bare machine, whose mirror has the package."""
    size = ("--managers", 1, "--workers", 0, "--packages", build_package())
    with whole_lab("deb", tmp_path, *size, suite=suite) as made:
        yield made


def test_the_same_commit_gives_the_same_bytes(tmp_path):
    """The second build has another time, place, mask, time zone and terminal."""
    first = build_package()
    other = {"TZ": "Asia/Tokyo", "LC_ALL": "C", "COLUMNS": "200", "TMPDIR": str(tmp_path)}
    run("git", "clone", "--quiet", ROOT, tmp_path / "clone")
    run(tmp_path / "clone/tools/deb", "", tmp_path, env=os.environ | other, umask=0o077)
    (wheel,) = tmp_path.glob("*.whl")
    assert filecmp.cmp(first.with_name(wheel.name), wheel, shallow=False)
    assert filecmp.cmp(first, tmp_path / first.name, shallow=False)


def test_lintian_finds_no_error():
    """The overrides in the package have their reasons beside them."""
    run("tools/need", "lintian")
    run("lintian", "--fail-on", "error", build_package())


def test_the_life_of_an_installation(lab):
    """A service runs after the installation and through an upgrade, and is gone after a purge.

    The host has no init system that would start and restart the daemon, so the test does.
    """
    shell = partial(lab.on, "m1")
    shell(f"{APT} update; {APT} install swarm-orchestrator && service swarmd start")
    shell("! ls /usr/bin/python*")
    assert "the configuration is valid" in shell("swarmd --check")
    assert "Git commit" in shell("swarm version")
    annotations = "from node.start import main; print(main.__annotations__)"
    assert shell(f"/usr/lib/swarm/bin/python3 -Ic '{annotations}'") == "{}\n"
    shell("swarm init")
    shell("swarm image load -i /root/images/web.tar")
    shell("swarm network create back; swarm network create --driver bridge own")
    shell("swarm service create --detach=false --name web --network back -p 80 web:1 sleep 12345")
    (process,) = shell("pgrep -f '^sleep 12345'").split()

    shell("service swarmd start")
    lab.lab.kill_daemon("m1")
    eventually(lambda: not shell("pgrep -x swarmd || true"), "init has reaped the daemon")
    shell("! service swarmd status && service swarmd start && service swarmd status")

    successor_of(build_package(), lab.lab.host("m1").run / "next")
    shell(f"{APT} install /run/swarm/next/*.deb && service swarmd restart")
    assert "next" in shell("swarm version --format '{{json .Server}}'")
    assert shell("pgrep -f '^sleep 12345'").split() == [process]
    assert "1/1" in shell("swarm service ls")

    # Somebody's own files, mounted among those that are deleted.
    shell(
        'mkdir -p "/srv/my 1"; echo mine >"/srv/my 1/file"; mkdir "/var/lib/swarm/worker/my 1";'
        'mount --bind "/srv/my 1" "/var/lib/swarm/worker/my 1"',
    )
    assert QUESTION in shell(PURGE, input="yes\n")
    eventually(lambda: not shell("pgrep 'conmon|python' || true"), "the monitors have ended")
    assert shell(REMAINS) == ""
    assert shell('cat "/srv/my 1/file"') == "mine\n"


def test_a_purge_keeps_the_state_unless_it_is_told(lab):
    """The state lies on another disk here, and the machine reboots before the last purge."""
    shell = partial(lab.on, "m1")
    install = f"{APT} update; {APT} install swarm-orchestrator && service swarmd start"
    shell(install)
    shell("swarm init; echo word | swarm secret create password -")
    assert "stay in /var/lib/swarm" in shell(f"service swarmd stop; {APT} purge swarm-orchestrator")
    shell(install)
    assert "password" in shell("swarm secret ls")

    # A process imports modules, and so writes bytecode, after prerm has deleted it.
    late = "swarm --help; find /usr/lib/swarm -name __pycache__"
    shell(f"echo '{late}' >>/var/lib/dpkg/info/swarm-orchestrator.prerm")
    assert "__pycache__" in shell(f"service swarmd stop; {APT} remove swarm-orchestrator")
    shell("test ! -e /usr/lib/swarm")
    shell("umount -l /var/lib/swarm /run/swarm; rm -r /var/lib/swarm /run/swarm")
    shell("mkdir -p /srv/disk/raft; ln -s /srv/disk /var/lib/swarm")
    assert QUESTION in shell(PURGE, input="yes\n")
    assert shell("ls /srv/disk") == ""
