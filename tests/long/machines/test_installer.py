"""The installer of `make dist` on bare machines."""

import shutil
from functools import partial

import pytest

from tests.long.machines.publishing import SERVE, URL, publish
from tests.long.machines.whole import APT, build_package, successor_of, whole_lab

pytestmark = pytest.mark.integration
FETCH = f"busybox wget -qO- {URL}/install.sh"
INSTALL = f"{FETCH} | sh -s --"
FILES = "find /etc /usr /var /tmp /root -xdev -type d -print -o -printf '%p %s %T@\n' | sort"


def serve(lab, host, keyring):
    """Let a host serve a repository to itself, and return its directory."""
    site = lab.lab.host(host).run / "www"
    publish(keyring | {"REPOSITORY_URL": URL}, site, build_package())
    lab.on(host, f"{APT} update; {APT} install busybox-static; {SERVE}")
    return site


def test_one_command_on_each_machine_forms_a_cluster(keyring, suite, tmp_path):
    """One has systemd. A second run restarts nothing, and does not upgrade."""
    with whole_lab("sh", tmp_path, "--managers", 1, "--workers", 1, suite=suite) as lab:
        lab.give_systemd("m1")
        site = serve(lab, "m1", keyring)
        serve(lab, "w1", keyring)
        init = f"export DOCKER_HOST=unix:///absent; {INSTALL} init --advertise-addr eth0"
        assert "Swarm initialized" in lab.on("m1", init)
        token = lab.on("m1", "swarm join-token -q worker").strip()
        manager = f"{lab.lab.host('m1').address}:2377"
        wrong = f"{INSTALL} join --token SWMTKN-1-x-y {manager}"
        assert "installed, but join failed" in lab.on("w1", wrong, fails=True)
        join = f"sh /run/swarm/www/install.sh join {manager} --token - --advertise-addr eth0"
        assert token not in lab.on("w1", join, input=token)
        assert lab.nodes("m1") == [("m1", "Ready", True), ("w1", "Ready", False)]

        state = "pgrep -x swarmd; dpkg-query -W; cat /etc/apt/sources.list.d/*; ls /var/tmp"
        before = lab.on("m1", state)
        assert "python" not in before
        publish(keyring, site, successor_of(build_package(), tmp_path / "next"))
        assert "already a manager" in lab.on("m1", f"{init} --url {URL}/")
        assert lab.on("m1", state) == before
        assert "Inst swarm-orch" in lab.on("m1", f"{APT} update --error-on=any; {APT} -s upgrade")
        again = f"export SWARM_JOIN_TOKEN=$(cat); {INSTALL} join"
        assert "already in the swarm" in lab.on("w1", f"{again} {manager}", input=token)
        assert "swarm leave" in lab.on("w1", f"{again} 127.0.0.9:2377", input=token, fails=True)
        assert "already a worker" in lab.on("w1", init, fails=True)


def test_a_failure_before_the_installation_changes_nothing(keyring, suite, tmp_path):
    """A cut package, an interrupted download, a wrong address, and systems that do not fit."""
    with whole_lab("cut", tmp_path, "--managers", 1, "--workers", 0, suite=suite) as lab:
        shell = partial(lab.on, "m1")
        served = next(serve(lab, "m1", keyring).rglob("*.deb"))

        def check(command, reason):
            before = set(shell(FILES).splitlines())
            assert reason in shell(command, fails=True)
            assert set(shell(FILES).splitlines()) ^ before == set()

        served.write_bytes(served.read_bytes()[: 1 << 20])
        check(f"{INSTALL} init", "cannot download the packages; nothing was changed")
        shutil.copy(build_package(), served)
        shell("echo 'Acquire::http::Dl-Limit 500;' >/etc/apt/apt.conf.d/slow")
        check(f"{FETCH} | timeout 20 sh", "Need to get")
        check(f"{INSTALL} --url {URL}/absent", "cannot read or verify the repository")
        check(f"{FETCH} | setsid --wait sh -s join m1", "join needs a token")
        check(f"{FETCH} | setpriv --reuid 65534 sh", "run this with sudo")
        shell("printf 'ID=ubuntu\nVERSION_CODENAME=jammy\nPRETTY_NAME=Jammy\n' >/etc/os-release")
        check(INSTALL, "this system is Jammy, but the package is for")
        shell("sed -i s/jammy/noble/ /etc/os-release; : >/etc/apt/sources.list")
        check(INSTALL, "add-apt-repository universe")
