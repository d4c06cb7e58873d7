"""With ufw enabled, published ports work, and a reboot stops containers in good order."""

import uuid

import pytest

from tests.long.vm.cluster import HOSTS, eventually, list_stops, on_both

STUBBORN_GRACE_SECONDS = 20
SYSTEMD_TIMEOUT_SECONDS = 90
MARK = "the-test-reboots"
UFW = """
ufw allow 22,2377,2378/tcp
ufw --force enable
"""


@pytest.fixture(scope="module")
def ufw(deployed):
    """Enable ufw on both hosts, with only SSH and the managers' ports allowed."""
    deployed.wait_for_stack()
    on_both(lambda host: deployed.install(host, "ufw"))
    tasks = deployed.running_tasks()
    on_both(lambda host: deployed.sh(host, UFW))
    yield tasks
    on_both(lambda host: deployed.sh(host, "ufw disable"))


def test_ufw_leaves_published_ports_open(ufw, cluster):
    """No task is replaced, tasks reach each other, and the doctor has no complaint."""
    for host in HOSTS:
        assert "deny (incoming)" in cluster.sh(host, "ufw status verbose")
        eventually(lambda host=host: cluster.peers_seen(host), len(HOSTS))
        eventually(lambda host=host: cluster.complaints(host), [], seconds=60)
    assert cluster.running_tasks() == ufw


@pytest.mark.usefixtures("ufw")
def test_web_enable_prints_the_command_that_opens_its_port(cluster):
    """So does the doctor. After that command the port answers."""
    rule = "allow proto tcp from any to any port 8443"
    url = f"https://{cluster.host('m1').address}:8443/signin/v1"
    fetch = f"curl -sk --noproxy '*' -m 30 -o /dev/null -w '%{{http_code}}' {url}"
    cluster.swarm("m1", "web", "enable")
    try:
        eventually(lambda: f"ufw {rule}" in cluster.swarm("m1", "web", "enable"), expected=True)
        assert [check["Remedy"] for check in cluster.complaints("m1")] == [f"Run ufw {rule}."]
        assert cluster.sh("w1", fetch, check=False) == "000"
        cluster.sh("m1", f"ufw {rule}")
        assert cluster.sh("w1", fetch) == "200"
        assert cluster.complaints("m1") == []
    finally:
        cluster.swarm("m1", "web", "disable")
        cluster.sh("m1", f"ufw delete {rule}", check=False)


@pytest.fixture(scope="module")
def rebooted(ufw, deployed):  # noqa: ARG001 -- the firewall has to be on
    """Reboot the worker, then the manager; return the IDs of the boots that ended."""
    boots = on_both(lambda host: deployed.sh(host, "cat /proc/sys/kernel/random/boot_id").strip())
    for host in ("w1", "m1"):
        deployed.sh(host, f"echo {MARK} | systemd-cat; journalctl --sync")
        deployed.lab("reboot", host)
        deployed.wait_for_stack()
    return boots


@pytest.mark.usefixtures("rebooted")
def test_stack_is_back_after_a_reboot_with_ufw(cluster, host):
    """The firewall is on again, and no unit has failed."""
    assert "Status: active" in cluster.sh(host, "ufw status")
    assert cluster.sh(host, "systemctl --failed --no-legend") == ""
    eventually(lambda: cluster.peers_seen(host), len(HOSTS))


def test_reboot_sends_the_stop_signal_while_network_and_volumes_work(rebooted, cluster, host):
    """The container gets its own signal, and no SIGTERM from systemd."""
    assert cluster.record(host, f"graceful-{rebooted[host]}") == ["USR1", "network", "dns"]


def test_reboot_waits_for_the_grace_period_only(rebooted, cluster, host):
    """Swarm kills a container that ignores SIGTERM, so systemd does not have to wait for it."""
    lines = cluster.record(host, f"stubborn-{rebooted[host]}")
    signalled, last_alive = (float(line.split()[0]) for line in (lines[0], lines[-1]))
    assert STUBBORN_GRACE_SECONDS / 2 < last_alive - signalled < SYSTEMD_TIMEOUT_SECONDS / 2
    boot = uuid.UUID(rebooted[host]).hex
    journal = cluster.journal(host, f"--boot={boot} _PID=1 + MESSAGE={MARK}")
    stopped = list_stops(journal)
    # The daemon exits by itself after the containers, so either service can be the first to stop.
    for unit in ("swarm-shutdown.service", "swarmd.service", "network.target"):
        assert last_alive < stopped[unit]
    # The same boot has seen other tests kill the daemon, and devices that were slow to appear.
    messages = [entry["MESSAGE"] for entry in journal]
    shutdown = messages[messages.index(MARK) :]
    for trouble in ("timed out", "Killing process", "Failed with result", "Failed unmounting"):
        assert [message for message in shutdown if trouble in message] == []
