"""Swarm beside other services that manage a host's network: firewalls, networkd and dockerd."""

import json

import pytest

from tests.long.vm.cluster import HOSTS, PAGE, VERSION, eventually, on_both

FIREWALLD = """
firewall-offline-cmd --add-port=2377-2378/tcp
systemctl enable --now firewalld
"""
NFTABLES = """
cat >/etc/nftables.conf <<END
flush ruleset
table inet filter {
  chain input {
    type filter hook input priority filter; policy drop;
    ct state established,related accept
    iif lo accept
    meta l4proto { icmp, ipv6-icmp } accept
    tcp dport { 22, 2377, 2378 } accept
  }
  chain forward { type filter hook forward priority filter; policy drop; }
}
END
systemctl enable nftables
systemctl restart nftables
"""
DOCKERD = """
mkdir -p /etc/docker
echo '{"icc": false}' >/etc/docker/daemon.json
"""
DOCKERS_CONTAINERS = """
docker load --input images/web.tar
docker rm --force theirs
docker run --detach --name theirs --restart always --publish 9090:80 web:1
"""


def assert_networks_work(cluster):
    """Check published ports and traffic between tasks."""
    cluster.wait_for_ports()
    for host in HOSTS:
        eventually(lambda host=host: cluster.peers_seen(host), len(HOSTS))


def reboot_both(cluster):
    """Reboot the hosts at the same time, so that the worker may find no manager."""
    on_both(lambda host: cluster.host(host).reboot())
    cluster.wait_for_stack()


def test_networkd_restart_keeps_the_routing_rules(cluster, host):
    """It deletes rules that it takes for foreign. The daemon is paused and cannot restore them."""
    rules = "ip -4 rule; ip -6 rule"
    before = cluster.sh(host, rules)
    assert "fwmark" in before
    after = cluster.sh(
        host,
        f"""
        pid=$(systemctl show --property=MainPID --value swarmd)
        trap "kill -CONT $pid" EXIT
        kill -STOP $pid
        systemctl restart systemd-networkd
        /lib/systemd/systemd-networkd-wait-online --interface=eth0
        {rules}
        """,
    )
    assert after == before
    cluster.wait_for_stack()


def test_nftables_service_leaves_published_ports_open(cluster):
    """Its `flush ruleset` deletes Swarm's tables, and its chains drop by default."""
    try:
        on_both(lambda host: cluster.sh(host, NFTABLES))
        assert_networks_work(cluster)
        on_both(lambda host: cluster.sh(host, "systemctl reload nftables"))
        assert_networks_work(cluster)
    finally:
        on_both(lambda host: cluster.sh(host, "systemctl disable --now nftables"))


@pytest.fixture(scope="module")
def firewalld(deployed):
    """Install firewalld on both hosts, and keep it stopped."""

    def install(host):
        deployed.sh(host, "systemctl mask firewalld")
        deployed.install(host, "firewalld")
        deployed.sh(host, "systemctl unmask firewalld; systemctl disable firewalld")

    on_both(install)


@pytest.mark.usefixtures("firewalld")
def test_firewalld_leaves_published_ports_open(cluster):
    """That holds after a reload too."""
    try:
        on_both(lambda host: cluster.sh(host, FIREWALLD))
        assert_networks_work(cluster)
        on_both(lambda host: cluster.sh(host, "firewall-cmd --reload"))
        assert_networks_work(cluster)
        for host in HOSTS:
            eventually(lambda host=host: cluster.complaints(host), [], seconds=60)
    finally:
        on_both(lambda host: cluster.sh(host, "systemctl disable --now firewalld"))


@pytest.fixture(scope="module")
def dockerd(deployed):
    """Run dockerd with icc=false and one container on both hosts."""

    def install(host):
        deployed.sh(host, DOCKERD)
        # Debian 13 has the client in a package of its own.
        deployed.install(host, "docker.io", *(["docker-cli"] if host == "w1" else []))
        deployed.sh(host, DOCKERS_CONTAINERS)

    deployed.wait_for_stack()
    on_both(install)


def assert_dockerd_is_undisturbed(cluster, host):
    """Check dockerd's socket, its published port, and the isolation of its containers."""
    components = json.loads(cluster.sh(host, "docker version --format '{{json .Server}}'"))
    assert "containerd" in [component["Name"] for component in components["Components"]]
    assert cluster.sh(host, "sysctl --values net.bridge.bridge-nf-call-iptables") == "1\n"
    eventually(lambda: cluster.fetch(cluster.host(host).address, 9090), PAGE)
    address = cluster.sh(host, "docker inspect -f '{{.NetworkSettings.IPAddress}}' theirs").strip()
    assert cluster.sh(host, f"curl --silent http://{address}/") == PAGE
    ping = f"ping -c 1 -W 3 {address} >/dev/null && echo reached || echo isolated"
    assert cluster.sh(host, f"docker run --rm web:1 sh -c '{ping}'") == "isolated\n"


@pytest.mark.usefixtures("dockerd")
def test_dockerd_and_swarm_do_not_disturb_each_other(cluster):
    """That holds after swarmd has restarted and applied its settings again."""
    assert_networks_work(cluster)
    on_both(lambda host: cluster.sh(host, "systemctl restart swarmd"))
    assert_networks_work(cluster)
    on_both(lambda host: assert_dockerd_is_undisturbed(cluster, host))
    for host in HOSTS:
        assert "/var/run/docker.sock" in json.dumps(cluster.doctor(host))


@pytest.mark.usefixtures("firewalld", "dockerd")
def test_ports_work_after_a_reboot_beside_dockerd_nftables_and_firewalld(cluster):
    """Both hosts boot with dockerd; Debian 12 with nftables.service, Debian 13 with firewalld.

    The worker's daemon is stopped before the reboot, and its containers still get their signals.
    """
    cluster.sh("m1", NFTABLES)
    cluster.sh("w1", FIREWALLD)
    boot = cluster.sh("w1", "cat /proc/sys/kernel/random/boot_id").strip()
    cluster.sh("w1", "systemctl stop swarmd.socket swarmd")
    reboot_both(cluster)
    assert cluster.record("w1", f"graceful-{boot}")[0] == "USR1"
    assert cluster.sh("m1", "systemctl is-active nftables docker") == "active\nactive\n"
    assert cluster.sh("w1", "systemctl is-active firewalld docker") == "active\nactive\n"
    assert_networks_work(cluster)
    assert_dockerd_is_undisturbed(cluster, "w1")
    for host in HOSTS:
        seen = cluster.docker(host, "exec", cluster.container(host, "api"), "sh", "-c", VERSION)
        assert json.loads(seen) == json.loads(cluster.sh(host, VERSION))
        assert json.loads(seen) != cluster.get(host, "/version")
