"""`apt upgrade` from the last release, and from 0.2, whose package used the system's Python."""

import shutil

import pytest

from tests.long.machines.publishing import ADD_SOURCE, SERVE, publish
from tests.long.machines.whole import (
    APT,
    PAGE,
    build_package,
    eventually,
    run,
    successor_of,
    whole_lab,
)
from tests.support.mockregistry import MACHINE
from tests.support.packages import ROOT
from tests.support.releases import LAST_RELEASE, list_release_parameters

pytestmark = pytest.mark.integration
WITH_SYSTEM_PYTHON = "de41b6a1"
COMMIT = "swarm version --format '{{.Server.GitCommit}}'"
TASKS = "swarm service ps --format '{{.ID}} {{.DesiredState}}' web"
COPIES = "find /usr/lib/swarm/copies -mindepth 1 -maxdepth 1 -type d"
SECOND_DAEMON = """
setsid swarmd --state-dir /var/lib/swarm/b --run-dir /run/b </dev/null >>/root/second.log 2>&1 &
timeout 60 sh -c 'until swarm -H unix:///run/b/docker.sock version >/dev/null; do sleep 1; done' ||
    ! cat /root/second.log
"""
STOP_SECOND_DAEMON = "start-stop-daemon --stop --retry 60 --pidfile /run/b/swarmd.pid"
REQUEST = """
for i in $(seq 20000); do
    [ ! -e /root/done ] || break
    timeout 20 busybox wget -qO- http://127.0.0.1:8080/ || echo failed
    sleep 0.1
done </dev/null >>/root/answers 2>&1 &
"""


def build_release(release, suite, scratch):
    """Return the package of a release, which is built once and kept."""
    # Release 0.2 has a package for each suite.
    suites, suffix = ("bookworm trixie", f"~{suite}") if release == WITH_SYSTEM_PYTHON else ("", "")
    kept, pattern = ROOT / "dist/systems" / release, f"*{suffix}_{MACHINE}.deb"
    if not any(kept.glob(pattern)):
        run("git", "clone", "--quiet", "--no-checkout", ROOT, scratch)
        run("git", "checkout", "--quiet", release, cwd=scratch)
        run(scratch / "tools/deb", suites, kept)
    return next(kept.glob(pattern))


def start_service(lab):
    """Form the cluster, run a task on the worker and keep requesting its page; return the tasks."""
    token = lab.on("m1", "swarm init >/dev/null; swarm join-token -q worker")
    lab.on("w1", f"swarm join --token - {lab.lab.host('m1').address}", input=token)
    options = "--network back -p 8080:80 --constraint node.role==worker --no-resolve-image"
    lab.on("m1", "swarm network create back")
    lab.on("m1", f"timeout 120 swarm service create --name web {options} web:1")
    assert lab.page("m1") == PAGE
    lab.on("m1", REQUEST)
    return lab.on("m1", TASKS)


@pytest.mark.parametrize("release", list_release_parameters(WITH_SYSTEM_PYTHON))
def test_a_service_answers_throughout_the_upgrade(keyring, release, suite, tmp_path):
    """Its only task is on the worker. Afterwards the system's Python is not needed.

    From an older release, the steps are those of "Skip a release" in the upgrade guide.
    """
    skips_a_release = release != LAST_RELEASE
    released = build_release(release, suite, tmp_path / "release")
    with whole_lab("old", tmp_path, "--managers", 1, "--workers", 1, suite=suite) as lab:
        for host in ("m1", "w1"):
            lab.give_systemd(host)
            site = lab.lab.host(host).run / "www"
            publish(keyring, site, released)
            lab.on(host, f"{APT} install busybox-static; {SERVE}")
            lab.on(host, f"{ADD_SOURCE}{APT} update; {APT} install swarm-orchestrator")
            lab.on(host, "swarm image load -i /root/images/web.tar")
            publish(keyring, site, build_package())
        tasks = start_service(lab)
        for host in ("m1", "w1"):
            assert lab.on(host, COMMIT).startswith(release[:7])
            if skips_a_release:
                lab.on(host, "systemctl stop swarmd.socket swarmd")
        for host in ("m1", "w1"):
            lab.on(host, f"{APT} update; {APT} upgrade --with-new-pkgs")
        for host in ("m1", "w1"):
            if skips_a_release:
                lab.on(host, "systemctl start swarmd.socket swarmd")
            lab.on(host, f"{APT} autopurge -o APT::AutoRemove::SuggestsImportant=false")
            lab.on(host, "test ! -e /usr/bin/python3")
            assert not lab.on(host, COMMIT).startswith(release[:7])
            assert len(lab.on(host, "ls -d /usr/lib/swarm/lib/python*").split()) == 1
            assert len(lab.on(host, COPIES).split()) == 1
            mapped = lab.on(host, "grep /usr/lib/swarm /proc/$(cat /run/swarm/swarmd.pid)/maps")
            assert all("/copies/" in line for line in mapped.splitlines())
            journal = lab.on(host, "journalctl -u swarmd")
            assert "Traceback" not in journal
            assert "No module named" not in journal
            assert skips_a_release or "restart_not_announced" not in journal
        assert lab.on("m1", "touch /root/done; sort -u /root/answers") == PAGE
        assert lab.on("m1", TASKS) == tasks
        assert lab.on("m1", "swarm exec web wget -qO- http://web/") == PAGE

        lab.on("m1", "timeout 120 swarm service update --force web")
        old = "find /proc/[0-9]*/exe -lname '/usr/bin/python*' 2>/dev/null || true"
        eventually(lambda: not lab.on("w1", old), "the helpers of the old Python have exited")
        lab.on("w1", f"{APT} purge swarm-orchestrator; test ! -e /usr/lib/swarm")


def test_daemons_keep_whole_files_when_an_upgrade_goes_wrong(tmp_path):
    """The worker has systemd and a second daemon. The manager has no init system."""
    old = LAST_RELEASE[:7]
    packages = {
        "old": build_release(LAST_RELEASE, "", tmp_path / "release"),
        "new": build_package(),
    }
    packages["next"] = successor_of(build_package(), tmp_path / "next")
    with whole_lab("cut", tmp_path, "--managers", 1, "--workers", 1) as lab:
        lab.give_systemd("w1")
        for host in ("m1", "w1"):
            for name, package in packages.items():
                shutil.copy(package, lab.lab.host(host).run / f"{name}.deb")
            lab.on(host, "mv /run/swarm/*.deb /root")
            lab.on(host, f"{APT} update; {APT} install busybox-static /root/old.deb")
            lab.on(host, "service swarmd start; swarm image load -i /root/images/web.tar")
        tasks = start_service(lab)

        lab.on("w1", SECOND_DAEMON)
        assert "Restart that daemon" in lab.on("w1", "dpkg -i /root/new.deb", fails=True)
        lab.on("w1", f"{STOP_SECOND_DAEMON}; {SECOND_DAEMON}")
        lab.on("w1", "head -c 20M /root/new.deb >/root/cut.deb; ! dpkg -i /root/cut.deb")
        assert lab.on("w1", COMMIT).startswith(old)

        lab.on("w1", "dpkg --unpack /root/new.deb; systemctl restart swarmd")
        assert lab.on("w1", COMMIT).startswith(old)
        lab.on("w1", "dpkg --configure -a")
        assert not lab.on("w1", COMMIT).startswith(old)
        # The second daemon keeps its copy, and loads the modules for a cluster from it.
        assert len(lab.on("w1", COPIES).split()) == 2
        lab.on("w1", "swarm -H unix:///run/b/docker.sock init --listen-addr 0.0.0.0:3377")
        lab.on("w1", f"swarm -H unix:///run/b/docker.sock leave --force; {STOP_SECOND_DAEMON}")

        assert (lab.on("m1", "sort -u /root/answers"), lab.on("m1", TASKS)) == (PAGE, tasks)

        # The way back to 0.4 stops the daemon for the whole installation, which can cost the task.
        lab.on("w1", f"{APT} install --allow-downgrades /root/old.deb")
        assert lab.on("w1", COMMIT).startswith(old)
        lab.on("w1", "test ! -e /usr/lib/swarm/copies")
        served = ": >/root/answers; sleep 3; sort -u /root/answers"
        eventually(lambda: lab.on("m1", served) == PAGE, "the page is served")
        tasks = lab.on("m1", TASKS)

        lab.on("m1", f"{APT} install /root/new.deb")
        assert lab.on("m1", COMMIT).startswith(old)
        lab.on("m1", f"service swarmd restart; {APT} install /root/next.deb")
        assert not lab.on("m1", COMMIT).startswith((old, "next"))
        assert lab.on("m1", f"service swarmd restart >/dev/null; {COMMIT}") == "next\n"

        assert lab.on("m1", "touch /root/done; sort -u /root/answers") == PAGE
        assert lab.on("m1", TASKS) == tasks
