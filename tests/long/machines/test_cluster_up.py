"""`swarm cluster up` against bare machines."""

import shutil

import pytest

from tests.long.machines.whole import APT, PAGE, STACK, build_package, whole_lab

pytestmark = pytest.mark.integration
UP = ("swarm", "cluster", "up")


def test_from_bare_machines_to_a_stack(tmp_path):
    """It asks first, then makes everything; a second run finds nothing to do. Prints the times."""
    with whole_lab("up", tmp_path, "--managers", 3, "--workers", 1) as lab:
        named = (*UP, "--manager", "root@m1,root@m2,root@m3", "--worker", "root@w1")
        command = (*named, "--package", build_package(), "-c", STACK)
        command += ("--image", lab.lab.data / "web.tar")
        declined = lab.outside(*command, input="n\n", fails=True)
        assert "create the swarm" in declined
        assert "nothing was changed" in declined
        lab.on("m1", "test ! -e /usr/bin/swarm")
        assert "pass its file with --package" in lab.outside(*named, "--yes", fails=True)

        said = lab.outside(*command, input="y\n")
        print(said)
        assert "SWMTKN" not in said
        hosts = ["m1", "m2", "m3", "w1"]
        assert lab.nodes("m2") == [(host, "Ready", host != "w1") for host in hosts]
        assert [lab.page(host) for host in hosts] == [PAGE] * 4
        assert "3/3" in lab.outside("docker", "--context", "swarm", "service", "ls")
        tasks = ("swarm", "--context", "swarm", "stack", "ps", "-q", "app")
        before = lab.outside(*tasks)
        assert lab.outside(*command, "--yes").count("nothing") == 4
        assert lab.outside(*tasks) == before


def test_a_user_with_sudo_and_a_key_adds_machines(tmp_path):
    """On Debian 13, with the package in the machines' sources; and what is refused."""
    size = ("--managers", 1, "--workers", 1, "--packages", build_package())
    with whole_lab("sudo", tmp_path, *size, suite="trixie") as lab:
        key = shutil.move(lab.lab.data / "ssh/key", tmp_path)
        lab.on("m1", "useradd -m ada; cp -r /root/.ssh /home/ada; chown -R ada /home/ada")
        command = (*UP, "--yes", "--manager", "ada@m1:22")
        assert "cannot connect to ada@m1:22 over SSH" in lab.outside(
            "setsid", "--wait", *command, fails=True
        )
        command += ("--key", key)
        assert "allow sudo" in lab.outside(*command, fails=True)
        lab.on("m1", f"{APT} update; {APT} install sudo")
        lab.on("m1", "echo 'ada ALL=NOPASSWD: ALL' >/etc/sudoers.d/ada")
        (tmp_path / "bad.yml").write_text("services: {web: {imagee: x}}")
        assert "imagee" in lab.outside(*command, "-c", tmp_path / "bad.yml", fails=True)
        lab.on("m1", "test ! -e /usr/bin/swarm")

        assert "no interface eth9" in lab.outside(*command, "--interface", "eth9", fails=True)
        # A disk of its own for the state is no state yet.
        lab.on("m1", "mkdir /var/lib/swarm/lost+found")
        lab.outside(*command)
        other = (*UP, "--yes", "--key", key, "--manager", "w1")
        assert "belongs to another swarm" in lab.outside(*other, fails=True)
        lab.outside(*command, "--worker", "w1", "--interface", "eth0")
        assert lab.nodes("m1") == [("m1", "Ready", True), ("w1", "Ready", False)]
