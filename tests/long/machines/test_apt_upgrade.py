"""`apt upgrade` from the last release, and from 0.2, whose package used the system's Python."""

import pytest

from tests.long.machines.publishing import ADD_SOURCE, SERVE, publish
from tests.long.machines.whole import APT, PAGE, build_package, eventually, run, whole_lab
from tests.support.mockregistry import MACHINE
from tests.support.packages import ROOT
from tests.support.releases import list_release_parameters

pytestmark = pytest.mark.integration
WITH_SYSTEM_PYTHON = "de41b6a1"
COMMIT = "swarm version --format '{{.Server.GitCommit}}'"
TASKS = "swarm service ps --format '{{.ID}} {{.DesiredState}}' web"
# The old daemon starts its stand-in from this file while it stops.
NOTE_MODULES = """
mkdir -p /etc/systemd/system/swarmd.service.d
printf '[Service]\nExecStopPost=/bin/cp %s /root/kept\n' \
    /usr/lib/swarm/lib/*/site-packages/node/standin/program.py \
    >/etc/systemd/system/swarmd.service.d/note.conf
systemctl daemon-reload
"""
REQUEST = """
for i in $(seq 5000); do
    [ ! -e /root/done ] || break
    timeout 20 busybox wget -qO- http://127.0.0.1:8080/ || echo failed
    sleep 0.1
done </dev/null >/root/answers 2>&1 &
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


@pytest.mark.parametrize("release", list_release_parameters(WITH_SYSTEM_PYTHON))
def test_a_service_answers_throughout_the_upgrade(keyring, release, suite, tmp_path):
    """Its only task is on the worker. Afterwards the system's Python is not needed."""
    released = build_release(release, suite, tmp_path / "release")
    with whole_lab("old", tmp_path, "--managers", 1, "--workers", 1, suite=suite) as lab:
        for host in ("m1", "w1"):
            lab.give_systemd(host)
            site = lab.lab.host(host).run / "www"
            publish(keyring, site, released)
            lab.on(host, f"{APT} install busybox-static; {SERVE}")
            lab.on(host, f"{ADD_SOURCE}{APT} update; {APT} install swarm-orchestrator")
            lab.on(host, f"swarm image load -i /root/images/web.tar; {NOTE_MODULES}")
            publish(keyring, site, build_package())
        token = lab.on("m1", "swarm init >/dev/null; swarm join-token -q worker")
        lab.on("w1", f"swarm join --token - {lab.lab.host('m1').address}", input=token)
        options = "--network back -p 8080:80 --constraint node.role==worker --no-resolve-image"
        lab.on("m1", "swarm network create back")
        lab.on("m1", f"timeout 120 swarm service create --name web {options} web:1")
        assert lab.page("m1") == PAGE
        tasks = lab.on("m1", TASKS)

        lab.on("m1", REQUEST)
        for host in ("m1", "w1"):
            assert lab.on(host, COMMIT).startswith(release[:7])
            lab.on(host, f"{APT} update; {APT} upgrade --with-new-pkgs")
            lab.on(host, f"{APT} autopurge -o APT::AutoRemove::SuggestsImportant=false")
            lab.on(host, "test -s /root/kept; test ! -e /usr/bin/python3")
            assert not lab.on(host, COMMIT).startswith(release[:7])
            assert len(lab.on(host, "ls -d /usr/lib/swarm/lib/python*").split()) == 1
            assert lab.on(host, "ls /usr/lib/swarm").split() == ["bin", "lib", "share", "ssl"]
            journal = lab.on(host, "journalctl -u swarmd")
            assert "Traceback" not in journal
            assert "No module named" not in journal
        assert lab.on("m1", "touch /root/done; sort -u /root/answers") == PAGE
        assert lab.on("m1", TASKS) == tasks
        assert lab.on("m1", "swarm exec web wget -qO- http://web/") == PAGE

        lab.on("m1", "timeout 120 swarm service update --force web")
        old = "find /proc/[0-9]*/exe -lname '/usr/bin/python*' 2>/dev/null || true"
        eventually(lambda: not lab.on("w1", old), "the helpers of the old Python have exited")
        lab.on("w1", f"{APT} purge swarm-orchestrator; test ! -e /usr/lib/swarm")
