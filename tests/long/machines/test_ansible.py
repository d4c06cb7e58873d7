"""The playbooks, over SSH, through the life of one cluster. Each test goes on from the last.

m2 and w2 boot with systemd, the others by init scripts; w2 has firewalld and the others nftables.
m4 and m5 stand by as new machines.
"""

import contextlib
import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.long.machines.whole import (
    APT,
    PAGE,
    STACK,
    SWARM,
    build_package,
    eventually,
    run,
    successor_of,
    whole_lab,
)
from tests.support.packages import ROOT

pytestmark = pytest.mark.integration
PROGRAMS = ROOT / "dist/ansible/bin"
FIRST = ["m1", "m2", "m3", "w1", "w2"]
PASSPHRASE = "correct-horse-battery"
SECRETS = rf"SWM(TKN|KEY)-1-[A-Za-z0-9+/]{{20}}|{PASSPHRASE}"
# Stands before `swarm` on the PATH, and keeps all argument lists and Ansible's present files.
WITNESS = """#!/bin/sh
cat /proc/[0-9]*/cmdline /root/.ansible/tmp/*/* >>/root/witnessed 2>/dev/null
exec /usr/bin/swarm "$@"
"""


class Operator:
    """Somebody with an inventory, a vault and the playbooks."""

    def __init__(self, machines):
        self.machines = machines
        self.home = machines.home
        self.inventory = self.home / "inventory.json"
        machines.environment |= {
            "ANSIBLE_HOME": str(self.home),
            "ANSIBLE_SSH_CONTROL_PATH_DIR": str(self.home),
            "ANSIBLE_VAULT_PASSWORD_FILE": str(self.home / "password"),
            "LC_ALL": "C.UTF-8",
        }

    def prepare(self):
        """Make the operator's files, and the machines as they are before Ansible comes."""
        (self.home / "password").write_text("of the vault\n")
        run(SWARM, "backup-key", self.home / "backup")
        self.machines.give_systemd("m2")
        self.machines.give_systemd("w2")
        for host in self.machines.lab.state.hosts:
            self.machines.on(host.name, "install /dev/stdin /usr/local/bin/swarm", input=WITNESS)
        self.name_hosts(*FIRST)

    def name_hosts(self, *hosts):
        """Write the inventory."""
        own = {"w1": {"swarm_labels": {"zone": "far east"}}, "w2": {"swarm_firewall": "firewalld"}}
        groups = {"managers": {"hosts": {}}, "workers": {"hosts": {}}}
        for host in hosts:
            variables = {"ansible_host": self.machines.lab.host(host).address, **own.get(host, {})}
            groups["managers" if host[0] == "m" else "workers"]["hosts"][host] = variables
        newer = self.home / "next"
        settings = {
            "swarm_packages": str(newer if newer.exists() else build_package().parent),
            "swarm_autolock": True,
            "swarm_users": ["ada"],
            "swarm_options": {"log-opts": {"max-size": "10m"}, "metrics-addr": "0.0.0.0:9323"},
            "swarm_backup_recipient": "backup.pub",
        }
        self.inventory.write_text(json.dumps({"all": {"vars": settings, "children": groups}}))

    def play(self, playbook, *options, fails=False, **variables):
        """Run a playbook at its most talkative, and see that it tells no secret."""
        (self.home / "variables.json").write_text(json.dumps(variables))
        said = self.machines.outside(
            *(PROGRAMS / "ansible-playbook", "-vvv", "--diff", "-i", self.inventory, playbook),
            *("-e", f"@{self.home}/variables.json", *options),
            cwd=ROOT / "ansible",
            fails=fails,
        )
        assert not re.search(SECRETS, said)
        assert (self.home / "backup").read_text().splitlines()[1] not in said
        return said

    def load_image(self, *hosts):
        """Do what a registry would."""
        for host in hosts:
            self.machines.on(host, "swarm image load -i /root/images/web.tar")

    def lose(self, *hosts):
        """Cut the power of hosts for good, after a look at their disks."""
        for host in hosts:
            self.check_disk(host)
            self.machines.lab.kill(host)

    def check_disk(self, host):
        """See that a host has no secret in a file, and had none in an argument list."""
        root = self.machines.lab.host(host).root
        assert b"--advertise-addr" in (root / "system/changes/root/witnessed").read_bytes()
        private = (self.home / "backup").read_text().splitlines()[1].replace("+", "[+]")
        assert run("grep", "-rlE", f"{SECRETS}|{private}", root, fails=True) == ""


def changed(said):
    """Return the hosts on which a run has changed something."""
    counts = re.findall(r"^(\w+) +: ok=\d+ +changed=(\d+)", said, re.MULTILINE)
    assert counts
    return [host for host, count in counts if count != "0"]


def well(*hosts):
    """Return what `Machines.nodes` says of a healthy cluster."""
    return [(host, "Ready", host[0] == "m") for host in hosts]


@contextlib.contextmanager
def no_failed_request(machines, hosts):
    """Ask the published port of these hosts all the time."""
    command = [sys.executable, str(Path(__file__).with_name("asking.py")), PAGE, *hosts]
    with subprocess.Popen(
        machines.lab.outside(command), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as client:
        yield
        answered, failures = json.loads(client.communicate(timeout=60)[0])
    print(f"{answered} requests were answered, {len(failures)} failed")
    assert failures == []
    assert answered > len(hosts)


@pytest.fixture(scope="module")
def machines(tmp_path_factory):
    """Seven bare machines."""
    with whole_lab("play", tmp_path_factory.mktemp("a"), "--managers", 5) as lab:
        yield lab


@pytest.fixture(scope="module")
def operator(machines):
    """Their operator."""
    run("tools/ansible")
    made = Operator(machines)
    made.prepare()
    return made


def test_the_linter_finds_nothing(tmp_path):
    """The profile is `production`, and warnings count."""
    run("tools/ansible")
    more = {"PATH": f"{PROGRAMS}:{os.environ['PATH']}", "ANSIBLE_HOME": str(tmp_path)}
    said = run("ansible-lint", "--strict", cwd=ROOT / "ansible", env=os.environ | more)
    assert "production" in said


def test_a_check_installs_nothing(operator, machines):
    """It says that every machine would change."""
    assert changed(operator.play("site.yml", "--check")) == FIRST
    machines.on("m1", "test ! -e /usr/bin/python3")


def test_bare_machines_become_a_cluster(operator, machines):
    """With labels, users, backups, and the key in the vault."""
    operator.play("site.yml")
    assert machines.nodes("m3") == well(*FIRST)
    assert "far east" in machines.on("m1", "runuser -u ada -- /usr/bin/swarm node inspect w1")
    vault = operator.home / "unlock-key.vault"
    kept = machines.outside(PROGRAMS / "ansible-vault", "view", vault)
    assert kept == machines.on("m1", "swarm unlock-key -q")
    machines.on("m2", "systemctl is-active swarm-backup.timer")
    assert "Backup written" in machines.on("m1", "pgrep -x cron; /etc/cron.daily/swarm-backup")


def test_the_firewalls_let_the_stack_through_and_nothing_else(operator, machines):
    """Published ports and networks work; the nodes' own ports are closed to strangers."""
    operator.load_image(*FIRST)
    machines.on("m1", "swarm stack deploy --wait -c - app", input=STACK.read_text())
    machines.on("m1", "swarm service scale app_web=5")
    assert {machines.page(host) for host in FIRST * 5} == {PAGE}
    machines.on("m1", "swarm network create --opt encrypted safe")
    machines.on("m1", "swarm service create --name all --mode global --network safe web:1")
    machines.on("m1", "swarm network doctor; swarm service rm all; swarm service scale app_web=3")
    for host, port in (("m1", 2377), ("m2", 2378), ("w1", 9323), ("w2", 9323)):
        connect = f"exec 3<>/dev/tcp/{host}/{port}"
        machines.on(host, f"bash -c '{connect}'")
        machines.outside("timeout", 2, "bash", "-c", connect, fails=True)


def test_a_second_run_changes_nothing(operator, machines):
    """Nor does a check say that it would."""
    assert changed(operator.play("site.yml")) == []
    assert changed(operator.play("site.yml", "--check")) == []
    assert machines.nodes("m3") == well(*FIRST)


def test_a_check_finds_what_a_run_then_mends(operator, machines):
    """A label is wrong, a configuration was edited, and a manager is locked after a reboot."""
    machines.on("m1", "swarm node update --label-add stray=1 w1")
    machines.on("m1", "echo 'debug = true' >>/etc/swarm/swarmd.toml")
    daemon = machines.lab.host("m1").daemon_pid
    machines.reboot("m3")
    machines.on("m3", "nft list table inet node_firewall")
    assert changed(operator.play("site.yml", "--check")) == ["m1", "m3", "w1"]
    assert "stray" in machines.on("m1", "swarm node inspect w1")
    assert "locked" in machines.on("m3", "swarm info")
    assert machines.lab.host("m1").daemon_pid == daemon
    assert changed(operator.play("site.yml")) == ["m1", "m3", "w1"]
    assert "stray" not in machines.on("m1", "swarm node inspect w1")
    assert machines.lab.host("m1").daemon_pid != daemon
    assert machines.nodes("m3") == well(*FIRST)


def test_the_health_gate_stops_an_upgrade(operator, machines):
    """Nothing is installed while a service lacks a task, nor by a check."""
    successor_of(build_package(), operator.home / "next")
    operator.name_hosts(*FIRST)
    machines.on("m1", "swarm service create -d --name stuck --constraint node.labels.a==b web:1")
    said = operator.play("upgrade.yml", fails=True, swarm_wait_seconds=2)
    assert "stuck has 0/1" in " ".join(said.split())
    assert changed(said) == []
    machines.on("m1", "swarm service rm stuck")
    assert changed(operator.play("upgrade.yml", "--check", "--limit", "m1,w1")) == ["m1", "w1"]
    assert "next" not in machines.on("m1", "swarm version")


def test_an_upgrade_fails_no_request(operator, machines):
    """Clients ask every node, also the one whose turn it is."""
    specs = "swarm node inspect --format '{{json .Spec}}' " + " ".join(FIRST)
    tasks = "swarm service ps -q --filter desired-state=running app_web"
    before, former = machines.on("m1", specs), machines.on("m1", tasks).split()
    with no_failed_request(machines, FIRST):
        operator.play("upgrade.yml")
    for host in FIRST:
        assert "next" in machines.on(host, "swarm version --format '{{json .Server}}'")
    assert machines.on("m1", specs) == before
    assert not set(former) & set(machines.on("m1", tasks).split())
    assert changed(operator.play("upgrade.yml")) == []
    older = str(build_package().parent)
    assert "is older than" in operator.play("upgrade.yml", fails=True, swarm_packages=older)


def test_a_lost_manager_is_replaced(operator, machines):
    """The new machine is the first of the inventory, and yet makes no cluster of its own."""
    assert "a node that is down" in operator.play("replace.yml", fails=True, swarm_lost="m1")
    operator.lose("m1")
    eventually(lambda: ("m1", "Down", False) in machines.nodes("m2"), "m1 is down")
    operator.play("backup.yml", swarm_backup_file="other", swarm_backup_passphrase=PASSPHRASE)
    assert b"argon2id" in (operator.home / "other").read_bytes()
    operator.name_hosts("m4", *FIRST[1:])
    operator.play("replace.yml", swarm_lost="m1")
    operator.load_image("m4")
    assert machines.nodes("m4") == well("m2", "m3", "m4", "w1", "w2")
    assert {machines.page(host) for host in ["m4", "w2"] * 3} == {PAGE}
    assert '"10.77.0.1"' not in machines.on("w2", "firewall-cmd --info-policy swarm-nodes")


def test_a_manager_and_a_worker_are_removed(operator, machines):
    """Their tasks move first."""
    assert "must remain" in operator.play("remove.yml", fails=True, swarm_remove="managers")
    assert changed(operator.play("remove.yml", "--check", swarm_remove="w1")) == ["w1"]
    assert len(machines.nodes("m4")) == 5
    with no_failed_request(machines, ["m3", "m4", "w2"]):
        operator.play("remove.yml", swarm_remove="m2,w1", swarm_purge=True)
    assert machines.nodes("m4") == well("m3", "m4", "w2")
    assert machines.on("m2", "test ! -e /usr/bin/swarmd; ls /var/lib/swarm") == ""
    assert changed(operator.play("remove.yml", swarm_remove="m2,w1", swarm_purge=True)) == []
    operator.lose("m2")
    operator.name_hosts("m3", "m4", "w2")


def test_a_backup_outlives_all_managers(operator, machines):
    """A new manager has services, secrets and the root; the workers that are left find it.

    One of them has joined after the backup.
    """
    machines.on("m3", "echo word | swarm secret create password -")
    state = "swarm service ls -q; swarm secret ls -q; swarm ca; swarm unlock-key -q"
    before = machines.on("m3", state)
    operator.play("backup.yml", swarm_backup_file="saved")
    machines.on("w1", f"{APT} install /var/cache/apt/archives/swarm*.deb; service swarmd start")
    join = f"swarm join --token - --advertise-addr eth0 {machines.lab.host('m3').address}"
    machines.on("w1", join, input=machines.on("m3", "swarm join-token -q worker"))
    operator.load_image("w1")
    backup = {"swarm_backup_file": "saved", "swarm_backup_identity": "backup"}
    operator.lose("m3")
    operator.name_hosts("m4")
    assert "m4 is a manager" in operator.play("restore.yml", "--check", fails=True, **backup)
    operator.lose("m4")
    operator.name_hosts("m5", "w1", "w2")
    assert "No manager of the swarm is responding" in operator.play("site.yml", fails=True)
    operator.load_image("m5")
    assert "m5" in changed(operator.play("restore.yml", "--check", **backup))
    operator.play("restore.yml", **backup)
    assert machines.on("m5", state) == before
    assert machines.nodes("m5") == well("m5", "w1", "w2")
    eventually(lambda: "3/3" in machines.on("m5", "swarm service ls"), "the tasks run")
    assert [machines.page("m5"), machines.page("w2")] == [PAGE] * 2
    operator.lose("m5", "w1", "w2")
