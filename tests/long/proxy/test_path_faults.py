"""The way from the proxies to the tasks, while the nodes' kernels and daemons are disturbed."""

import subprocess

import pytest

from tests.integration.cluster.test_encrypted import alias_of, has_key, restart
from tests.integration.proxy.conftest import eventually, proxy_lab
from tests.integration.proxy.test_path import container_of, create, targets, tasks

__all__ = ["eventually", "proxy_lab"]

pytestmark = pytest.mark.integration

ON_WORKER = ("--constraint", "node.hostname==w1")
HOSTS = ("plain.test", "secret.test", "host.test")
DROPPING = """table inet admin {
  chain input { type filter hook input priority 0; policy drop
    ct state established,related accept; iif lo accept; tcp dport 2377-2378 accept; }
  chain forward { type filter hook forward priority 0; policy drop; }
  chain output { type filter hook output priority 0; policy drop
    ct state established,related accept; oif lo accept; tcp dport 2377-2378 accept; }
}"""


def answers(cluster):
    """Return the statuses of all routes at both nodes."""
    return {
        cluster.get(node, f"https://{host}/", "--max-time", "3")[0]
        for node in ("m1", "w1")
        for host in HOSTS
    }


@pytest.fixture(scope="module")
def cluster(proxy_lab, eventually):
    """Tasks on the worker: without a network, on an encrypted one, and on the host's."""
    proxy_lab.docker("m1", "swarm", "update", "--dispatcher-heartbeat", "20s")
    proxy_lab.docker("m1", "network", "create", "-d", "overlay", "-o", "encrypted", "closed")
    create(proxy_lab, "plain", "--route", "plain.test:80", *ON_WORKER)
    create(proxy_lab, "secret", "--route", "secret.test:80", "--network", "closed", *ON_WORKER)
    flags = ("--route", "host.test:81", "--network", "host", "-e", "PORT=81")
    create(proxy_lab, "host", *flags, *ON_WORKER)
    eventually(lambda: answers(proxy_lab) == {200})
    return proxy_lab


def test_an_idle_node_writes_no_rules(cluster, eventually):
    """The proxy's own repair does not count as another program's change."""
    monitor = ("timeout", "7", "nft", "monitor")
    eventually(lambda: not cluster.host("w1").exec(*monitor, check=False).stdout)


def test_large_responses_fit_the_links(cluster):
    """Both links have a smaller MTU than the containers."""
    for service in ("plain", "secret"):
        (task,) = tasks(cluster, service)
        cluster.docker("w1", "exec", container_of(task), "sh", "-c", "seq 300000 > /www/large")
        status, body = cluster.get("m1", f"https://{service}.test/large")
        assert (status, body.split()[-1]) == (200, "300000")


def test_containers_and_outside_clients_do_not_reach_targets(cluster):
    """Both send to the worker, which has the address."""
    (task,) = tasks(cluster, "plain")
    switch, worker = cluster.lab.switch(), cluster.host("w1")
    route = switch.enter(["ip", "route", "replace", "253.0.0.0/15", "via", worker.address])
    subprocess.run(route, check=True, timeout=30)
    for address, number in targets(cluster, "w1"):
        probe = ["busybox", "nc", "-w", "1", address, str(number), "-e", "true"]
        assert cluster.docker("w1", "exec", container_of(task), *probe, check=False).returncode == 1
        assert subprocess.run(switch.enter(probe), check=False, timeout=30).returncode == 1


def test_published_port_with_the_number_of_a_target_takes_nothing(cluster, eventually):
    """This one answers at 127.0.0.1 only, so its rules refuse all other addresses."""
    ports = [f"--publish=127.0.0.1:{number}:9" for _, number in targets(cluster, "w1")]
    create(cluster, "published", *ports, *ON_WORKER)
    eventually(lambda: tasks(cluster, "published"))
    assert answers(cluster) == {200}


@pytest.mark.parametrize(
    "damage", ["nft flush ruleset", "ip link del swpx; ip link del swpe", "ip link del swtun"]
)
def test_damage_is_repaired(cluster, eventually, damage):
    """On both nodes."""
    for node in ("m1", "w1"):
        cluster.host(node).exec("sh", "-c", damage)
    eventually(lambda: answers(cluster) == {200})


def test_host_firewall_that_drops_everything_is_opened(cluster, eventually):
    """The rules go into the administrator's chains."""
    hosts = [cluster.host(node) for node in ("m1", "w1")]
    for host in hosts:
        host.exec("nft", DROPPING)
    try:
        eventually(lambda: answers(cluster) == {200})
    finally:
        for host in hosts:
            host.exec("nft", "delete table inet admin")


@pytest.mark.parametrize("program", ["iptables-nft", "iptables-legacy"])
def test_iptables_is_opened_once(cluster, eventually, program):
    """The rules are listed as they were written, or each check would write them again."""
    host = cluster.host("w1")
    for chain in ("INPUT", "OUTPUT"):
        for match in ("-m conntrack --ctstate ESTABLISHED,RELATED", "-p tcp --dport 2377:2378"):
            host.exec(program, "-A", chain, *match.split(), "-j", "ACCEPT")
        host.exec(program, "-A", chain, "-i" if chain == "INPUT" else "-o", "lo", "-j", "ACCEPT")
        host.exec(program, "-P", chain, "DROP")
    try:
        eventually(lambda: answers(cluster) == {200})
        listed = host.exec(program, "-S").stdout.splitlines()
        assert "-A SWARM-INPUT -p tcp -m tcp --dport 443 -j ACCEPT" in listed
        assert "-A SWARM-OUTPUT -m owner --uid-owner 64880 -j ACCEPT" in listed
    finally:
        for chain in ("INPUT", "OUTPUT"):
            host.exec(program, "-P", chain, "ACCEPT")


def test_requests_go_on_without_daemons_and_while_keys_change(cluster, eventually):
    """The manager has no task on the encrypted network, and changes its key all the same."""

    def serving_until(condition):
        def is_done():
            assert answers(cluster) == {200}
            return condition()

        eventually(is_done)

    both = [cluster.host(node) for node in ("m1", "w1")]
    for node in ("w1", "m1"):
        cluster.lab.kill_daemon(node)
    assert answers(cluster) == {200}
    for node in ("w1", "m1"):
        cluster.lab.start(node)
    restart(cluster, "w1", "m1", swtun="swarm tunnel -90000 used")
    serving_until(lambda: all(has_key(host, "swtu2") for host in both))
    restart(cluster, "w1", "m1", swtu2="swarm tunnel -2000")
    serving_until(lambda: all("used" in alias_of(host, "swtu2") for host in both))
    assert answers(cluster) == {200}


def test_target_goes_with_its_container_while_no_manager_is_there(cluster, eventually):
    """Another container could get the address."""
    (task,) = tasks(cluster, "plain")
    before = targets(cluster, "w1")
    cluster.lab.kill_daemon("m1")
    restart(cluster, "w1")
    assert targets(cluster, "w1") == before
    cluster.docker("w1", "kill", container_of(task))
    eventually(lambda: len(targets(cluster, "w1")) == len(before) - 1)
    cluster.lab.start("m1")
    eventually(lambda: answers(cluster) == {200})


def test_node_that_leaves_keeps_nothing_of_the_proxy(cluster):
    """This comes last."""
    cluster.docker("w1", "swarm", "leave")
    worker = cluster.host("w1")
    assert "swarm_proxy" not in worker.exec("nft", "list", "tables").stdout
    assert "swp" not in worker.exec("ip", "-brief", "link").stdout
    assert ":443 " not in worker.exec("ss", "-ltn").stdout
