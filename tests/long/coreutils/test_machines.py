"""The installers, the package's scripts and the units on a Debian 13 with the Rust coreutils."""

from functools import partial

import pytest

from tests.long.machines.conftest import _root, keyring
from tests.long.machines.test_installer import serve
from tests.long.machines.test_packages import lab, test_the_life_of_an_installation
from tests.long.machines.whole import build_package, eventually, whole_lab

__all__ = ["_root", "keyring", "lab", "test_the_life_of_an_installation"]

pytestmark = pytest.mark.integration


@pytest.fixture
def suite():
    """The system of the machines; see tools/system."""
    return "trixie-rust"


def test_the_installer_and_the_units_lead_to_a_backup(keyring, suite, tmp_path):
    """The worker's token is typed at a terminal, which does not show it."""
    with whole_lab("rsh", tmp_path, "--managers", 1, "--workers", 1, suite=suite) as machines:
        machines.give_systemd("m1")
        shell, install = partial(machines.on, "m1"), "sh /run/swarm/www/install.sh"
        for host in ("m1", "w1"):
            serve(machines, host, keyring)
            assert machines.on(host, "readlink -f /usr/bin/cat") == "/usr/bin/coreutils\n"
        assert "Swarm initialized" in shell(f"{install} init --advertise-addr eth0")
        token, manager = shell("swarm join-token -q worker"), machines.lab.host("m1").address
        typist = "read -r token; until grep -qs 'Join token' /root/screen; do sleep 0.1; done"
        join = f"script -qfec '{install} join {manager} --advertise-addr eth0' /root/screen"
        screen = machines.on("w1", f"{{ {typist}; echo $token; }} | {join}", input=token)
        assert token.strip() not in screen
        assert machines.nodes("m1") == [("m1", "Ready", True), ("w1", "Ready", False)]

        shell("swarm image load -i /root/images/web.tar; swarm backup-key /root/key")
        options = "--name db --init --constraint node.role==manager --mount src=data,dst=/data"
        shell(f"timeout 120 swarm service create {options} web:1 sleep 1d")
        shell("swarm exec db sh -c 'echo kept >/data/note'; mkdir /srv/backups")
        shell("swarm backup-target set /srv/backups --accept same-disk --recipient /root/key.pub")
        shell("timeout 300 swarm backup-target run")
        shell("swarm exec db rm /data/note; timeout 300 swarm volume restore data")
        read = "swarm exec db cat /data/note || true"
        eventually(lambda: shell(read) == "kept\n", "the task has the restored file")
        assert "SWMTKN" in shell("systemctl reload swarmd; swarm join-token -q worker")


def test_cluster_up_sends_and_installs_the_package(suite, tmp_path):
    """The package's scripts make the copy from which the daemon runs."""
    with whole_lab("rup", tmp_path, "--managers", 1, "--workers", 0, suite=suite) as machines:
        command = ("swarm", "cluster", "up", "--yes", "--manager", "root@m1")
        machines.outside(*command, "--package", build_package())
        assert machines.nodes("m1") == [("m1", "Ready", True)]
