"""The units: as systemd's analyzer sees them, under systemd, and under a test that plays it."""

import re
from pathlib import Path

import pytest

from tests.long.machines.whole import (
    APT,
    PYTHON,
    build_package,
    eventually,
    successor_of,
    whole_lab,
)
from tests.support.packages import ROOT

pytestmark = pytest.mark.integration
SLEEPER = "pgrep -f '^sleep 12345'"
# Asks through the file that the task has mounted.
PING = f"curl -sm 60 --unix-socket /proc/$({SLEEPER})/root/api.sock http://x/_ping"
CLIENT_PACKAGE = r"""
mkdir -p /root/client/DEBIAN /root/client/usr/bin; cd /root/client
printf 'Package: client\nVersion: 1\nArchitecture: all\n' >DEBIAN/control
printf '#!/bin/sh\necho real\n' >usr/bin/docker; chmod 755 usr/bin/docker
dpkg-deb -b . ../client.deb
"""
SHUTDOWN_UNIT = "systemctl show swarm-shutdown -p ActiveState -p InvocationID"
BACKUP = "systemctl start swarm-backup || { journalctl -u swarm-backup; false; }"


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    """One machine with systemd, on which the installation has started the daemon."""
    size = ("--managers", 1, "--workers", 0, "--packages", build_package())
    with whole_lab("units", tmp_path_factory.mktemp("units"), *size) as made:
        made.give_systemd("m1")
        made.on("m1", f"{APT} install swarm-orchestrator curl; systemctl is-active swarmd")
        made.on("m1", "swarm init; swarm image load -i /root/images/web.tar")
        made.on("m1", "swarm network create back")
        options = "--network back --mount type=bind,src=/var/run/docker.sock,dst=/api.sock"
        made.on("m1", f"timeout 120 swarm service create --name web {options} web:1 sleep 12345")
        yield made


def test_the_analyzer_agrees_with_the_documents(lab):
    """It finds no fault, and the exposure that `node/install/README.md` states."""
    assert lab.on("m1", "systemd-analyze verify --man=no /usr/lib/systemd/system/swarm*") == ""
    for unit in ("swarmd.service", "swarm-backup.service"):
        said = lab.on("m1", f"systemd-analyze security --offline=true /lib/systemd/system/{unit}")
        figure = re.search(rf"exposure level for {unit}: (\S+)", said)[1]
        assert f"| `{unit}` | {figure} |" in (ROOT / "node/install/README.md").read_text()


def test_containers_outlive_whatever_happens_to_the_daemon(lab):
    """It is reloaded, killed, stopped and woken by a client, and upgraded; a timer goes on."""
    process, shutdown_unit = lab.on("m1", SLEEPER), lab.on("m1", SHUTDOWN_UNIT)
    assert "ActiveState=active" in shutdown_unit
    # An older version leaves its monitors in the unit.
    unit = "/sys/fs/cgroup/systemd/swarmd.service"
    lab.on("m1", f"cd {unit} || cd {unit.replace('/systemd', '')}; pgrep conmon >cgroup.procs")
    lab.on("m1", "systemctl reload swarmd; systemctl kill --kill-who=main -s KILL swarmd")
    assert "web" in lab.on("m1", "swarm service ls")
    assert "web" in lab.on("m1", "systemctl stop swarmd; swarm service ls")
    assert lab.on("m1", PING) == "OK"
    successor_of(build_package(), lab.lab.host("m1").run / "next")
    assert lab.on("m1", "systemctl is-active swarm-backup.timer", fails=True) == "inactive\n"
    lab.on("m1", "systemctl enable --now swarm-backup.timer")
    lab.on("m1", f"{APT} install /run/swarm/next/*.deb")
    lab.on("m1", "systemctl is-active swarm-backup.timer")
    lab.on("m1", "systemctl disable --now swarm-backup.timer")
    assert "next" in lab.on("m1", "swarm version --format '{{json .Server}}'")
    assert lab.on("m1", SLEEPER) == process
    assert "NOTIFY_SOCKET" not in lab.on("m1", "swarm exec web env")
    assert lab.on("m1", PING) == "OK"
    assert lab.on("m1", SHUTDOWN_UNIT) == shutdown_unit
    lab.on("m1", "systemctl restart swarm-shutdown")
    assert lab.on("m1", SLEEPER) == process
    journal = lab.on("m1", "journalctl -u swarmd")
    assert "left-over" not in journal
    assert "remains running" not in journal


def test_only_the_daemon_is_in_its_unit(lab):
    """The monitor and the resolver of a new task leave it."""
    lab.on("m1", "timeout 120 swarm service update --force web")
    in_unit = "grep -l swarmd.service /proc/[0-9]*/cgroup | cut -d/ -f3"
    daemon = lab.on("m1", "systemctl show swarmd -p MainPID --value")
    eventually(lambda: lab.on("m1", in_unit) == daemon, "the helpers have left")


def test_journal_has_priorities(lab):
    """A wrong configuration file is an error, and a start is not."""
    lab.on("m1", "echo 'nonsense = 1' >/etc/swarm/swarmd.toml; systemctl reload swarmd")
    errors = "journalctl -u swarmd -p err -o cat"
    eventually(lambda: "configuration_not_reloaded" in lab.on("m1", errors), "it is logged")
    lab.on("m1", "swarmd --print-config >/etc/swarm/swarmd.toml")
    assert "daemon_started" not in lab.on("m1", errors)


def test_clients_reach_a_node_without_docker(lab):
    """By Docker's socket path and through SSH, until a package brings the real `docker`."""
    assert lab.on("m1", "curl -s --unix-socket /var/run/docker.sock http://x/_ping") == "OK"
    for client in ("docker", "swarm"):
        remote = (client, "-H", "ssh://root@m1")
        assert "web" in lab.outside(*remote, "service", "ls")
    assert lab.outside(*remote, "exec", "-i", "web", "cat", input="echoed") == "echoed"
    assert "client is not installed" in lab.on("m1", "docker ps", fails=True)
    lab.on("m1", CLIENT_PACKAGE)
    assert lab.on("m1", "dpkg -i /root/client.deb >/dev/null 2>&1; docker") == "real\n"
    lab.on("m1", "dpkg -r client")
    assert "web" in lab.outside("docker", "-H", "ssh://root@m1", "service", "ls")


def test_the_hardening_leaves_a_privileged_container_its_rights(lab):
    """It may mount, and make namespaces."""
    lab.on("m1", "swarm update --allow privileged")
    job = "--mode replicated-job --privileged web:1 unshare -mn mount -t tmpfs x /tmp"
    lab.on("m1", f"timeout 120 swarm service create --name job {job}")
    assert "1/1 completed" in lab.on("m1", "swarm service ls")


def test_services_come_back_after_a_reboot(lab):
    """The package has enabled the daemon."""
    lab.reboot("m1")
    eventually(lambda: lab.on("m1", f"{SLEEPER} || true"), "the task runs")


def test_a_client_waits_for_the_daemon_which_says_when_it_is_ready(lab):
    """The protocols of LISTEN_FDS and NOTIFY_SOCKET, seen from systemd's side."""
    lab.on("m1", "systemctl stop swarmd.socket swarmd")
    said = lab.on("m1", f"{PYTHON} -", input=Path(__file__).with_name("activating.py").read_text())
    lab.on("m1", "systemctl start swarmd")
    assert said.splitlines() == ["READY=1", "HTTP/1.0 200 OK", "STOPPING=1", "0"] * 2


def test_scheduled_backups_keep_the_last_ones(lab):
    """A failure deletes none, other files stay, and what is kept can be restored."""
    lab.on("m1", "swarm backup-key /root/key; cp /root/key.pub /etc/swarm/backup.pub")
    lab.on("m1", "sed -i s/KEEP=14/KEEP=2/ /etc/default/swarm-backup")
    listed = "ls /var/backups/swarm"
    script = f"{BACKUP}; touch /var/backups/swarm/mine; {listed}"
    made = [lab.on("m1", script).split()[-1] for _ in range(3)]
    assert lab.on("m1", listed).split() == ["mine", *made[1:]]
    lab.on("m1", "swarm leave --force")
    lab.on("m1", BACKUP, fails=True)
    assert lab.on("m1", listed).split() == ["mine", *made[1:]]
    lab.on("m1", f"swarm restore --identity /root/key /var/backups/swarm/{made[-1]}")
    assert "web" in lab.on("m1", "swarm service ls")
