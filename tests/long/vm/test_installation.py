"""The README's steps give a cluster whose stack survives a daemon restart and a package upgrade."""

import json

import pytest

from tests.long.vm.cluster import APT, HOSTS, SUITES, VERSION, eventually, on_both, run
from tests.support.packages import ROOT

SYSLOG_PRIORITIES = {"critical": "2", "error": "3", "warning": "4", "info": "6", "debug": "7"}


def test_readme_steps_form_a_cluster_of_debian_12_and_13(cluster):
    """The fixtures have run these steps. No unit has failed, and the stack runs on both nodes."""
    readme = (ROOT / "README.md").read_text()
    for step in ("apt install ./swarm-orchestrator_*.deb", "swarm init", "swarm join"):
        assert step in readme
    nodes = {
        node["Description"]["Hostname"]: node["Status"]["State"]
        for node in cluster.get("m1", "/nodes")
    }
    assert nodes == {"m1": "ready", "w1": "ready"}
    for host, suite in SUITES.items():
        assert suite in cluster.get(host, "/info")["OperatingSystem"]
        assert cluster.sh(host, "systemctl --failed --no-legend") == ""
        eventually(lambda host=host: cluster.peers_seen(host), len(HOSTS))


def test_doctor_advises_disabling_an_idle_haproxy_service(cluster, host):
    """The package's dependency starts it, with a configuration that has no listener."""
    remedy = "Run systemctl disable --now haproxy."
    cluster.sh(host, "systemctl start haproxy")
    assert remedy in [check["Remedy"] for check in cluster.doctor(host)]
    cluster.sh(host, "systemctl disable --now haproxy")
    assert remedy not in [check["Remedy"] for check in cluster.doctor(host)]


@pytest.fixture(scope="module")
def restarted(deployed):
    """Restart both daemons in turn; return the tasks and processes from before."""
    deployed.wait_for_stack()
    before = deployed.running_tasks(), deployed.processes()
    for host in HOSTS:
        deployed.sh(host, "systemctl restart swarmd")
    return before


def test_restart_keeps_tasks_ports_and_the_api_socket(restarted, cluster):
    """Python 3.13 deletes a unix socket that it closes, even one that systemd has passed."""
    for host in HOSTS:
        assert cluster.sh(host, "swarm info --format '{{.Swarm.LocalNodeState}}'") == "active\n"
    assert (cluster.running_tasks(), cluster.processes()) == restarted


@pytest.mark.usefixtures("restarted")
def test_docker_sock_serves_the_host_and_tasks_after_a_restart(cluster, host):
    """There is no dockerd, so the usual path is ours."""
    ours = cluster.get(host, "/version")
    assert json.loads(cluster.sh(host, VERSION)) == ours
    task = cluster.container(host, "api")
    assert json.loads(cluster.docker(host, "exec", task, "sh", "-c", VERSION)) == ours


@pytest.mark.usefixtures("restarted")
def test_journal_has_priorities_and_no_left_over_processes(cluster, host):
    """`journalctl --priority` can filter the daemon's lines, and systemd has no complaint."""
    entries = cluster.journal(host, "--boot --unit=swarmd")
    assert [entry["MESSAGE"] for entry in entries if "left-over" in entry["MESSAGE"].lower()] == []
    levels = {
        (json.loads(entry["MESSAGE"])["level"], entry["PRIORITY"])
        for entry in entries
        if entry["MESSAGE"].startswith("{")
    }
    assert ("info", "6") in levels
    assert levels <= SYSLOG_PRIORITIES.items()


def test_journal_gets_a_warning_as_a_warning(cluster):
    """The daemon complains about a configuration that it cannot reload."""
    cluster.sh("m1", "echo 'not toml' >>/etc/swarm/swarmd.toml; systemctl reload swarmd")
    try:
        eventually(
            lambda: any(
                "swarmd.toml" in entry["MESSAGE"]
                for entry in cluster.journal("m1", "--boot --unit=swarmd --priority=warning")
            ),
            expected=True,
            seconds=60,
        )
    finally:
        cluster.sh("m1", "sed -i '$d' /etc/swarm/swarmd.toml")


def test_upgrade_keeps_tasks_and_ports(cluster, tmp_path):
    """The new package is the installed one with a higher version. It restarts the daemon."""
    before = cluster.running_tasks(), cluster.processes()

    def upgrade(host):
        suite = SUITES[host]
        data = cluster.host(host).root.parent
        tree, name = tmp_path / suite, f"upgrade-{suite}.deb"
        run("dpkg-deb", "--raw-extract", next(data.glob(f"{suite}/packages/swarm-orch*")), tree)
        version = cluster.sh(host, "dpkg-query -Wf '${Version}' swarm-orchestrator") + "+1"
        run("sed", "-i", f"s/^Version: .*/Version: {version}/", tree / "DEBIAN/control")
        run("dpkg-deb", "--build", "-Zzstd", "-z1", tree, data / "mirror" / name)
        daemon = cluster.sh(host, "systemctl show --property=MainPID swarmd")
        cluster.sh(host, f"curl -sSfO http://10.77.0.254/{name}; {APT} install ./{name}")
        assert cluster.sh(host, "dpkg-query -Wf '${Version}' swarm-orchestrator") == version
        assert cluster.sh(host, "systemctl show --property=MainPID swarmd") != daemon

    on_both(upgrade)
    cluster.wait_for_stack()
    assert (cluster.running_tasks(), cluster.processes()) == before
