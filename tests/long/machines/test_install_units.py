"""`swarmd --install-units` after an installation by pipx, on a machine with systemd."""

import shutil

import pytest

from tests.long.machines.environments import PYTHON_VERSION, pipx_install
from tests.long.machines.whole import APT, PAGE, STACK, eventually, run, whole_lab
from tests.support.packages import ROOT

pytestmark = pytest.mark.integration
NEEDED = "conmon crun golang-github-containers-common nftables tini procps"
WRITTEN = "find /etc/systemd/system /etc/swarm /etc/default /usr/local -type f -printf '%p %i\\n'"


@pytest.fixture
def home():
    """The directory of pipx, which the test copies to a machine that cannot reach PyPI."""
    place = ROOT / "dist/pipx-home"
    shutil.rmtree(place, ignore_errors=True)
    python = f"python={PYTHON_VERSION}"
    run("micromamba", "create", "-qy", "-p", place / "python", "-c", "conda-forge", python)
    pipx_install(ROOT, place / "python/bin/python", place)
    yield place
    shutil.rmtree(place)


def test_units_give_a_running_node(home, tmp_path):
    """Nothing is written while that is unsafe, and a second run keeps settings and files."""
    swarm = ("swarm", "-H", "ssh://root@m1")
    install = f"{home}/bin/swarmd --install-units"
    with whole_lab("pipx", tmp_path, "--managers", 1, "--workers", 0) as lab:
        lab.give_systemd("m1")
        lab.on("m1", f"{APT} install {NEEDED}")
        run("tar", "-Pcf", lab.lab.host("m1").run / "pipx.tar", home)
        lab.on("m1", "tar -Pxf /run/swarm/pipx.tar")

        assert "another user can change" in lab.on("m1", f"chown 7 {home}; {install}", fails=True)
        lab.on("m1", f"chown 0 {home}; touch /etc/systemd/system/swarmd.socket")
        assert "was not written by --install-units" in lab.on("m1", install, fails=True)
        lab.on("m1", "cd /etc/systemd/system; rm swarmd.socket; test ! -e swarmd.service")

        assert "apt-get install skopeo" in lab.on("m1", install)
        assert lab.on("m1", "systemd-analyze verify /etc/systemd/system/swarm*") == ""
        lab.on("m1", "echo 'debug = false' >/etc/swarm/swarmd.toml")
        written = lab.on("m1", WRITTEN)
        assert "wrote" not in lab.on("m1", install)
        assert lab.on("m1", WRITTEN) == written

        lab.on("m1", "systemctl enable --now swarmd.socket swarmd.service")
        lab.on("m1", "systemctl is-active swarm-shutdown")
        assert lab.on("m1", "stat -Lc %G /var/run/docker.sock") == "swarm\n"
        for command in (("init",), ("image", "load", "-i", lab.lab.data / "web.tar")):
            lab.outside(*swarm, *command)
        lab.outside("docker", "-H", "ssh://root@m1", "stack", "deploy", "-c", STACK, "app")
        lab.on("m1", "cd /etc/swarm; /usr/local/bin/swarm backup-key backup")
        lab.on("m1", "systemctl start swarm-backup; systemctl restart swarmd")
        eventually(lambda: "3/3" in lab.outside(*swarm, "service", "ls"), "the stack runs")
        assert lab.page("m1") == PAGE
