"""Cuts and power failures that take half of the nodes, with real containers."""

import time
from collections import Counter

import pytest

from cli.files import backupfile
from manager.store.backup_file import open_backup
from tests.integration.backups.conftest import list_running, run_cluster, wait_for
from tests.integration.replication.conftest import OPTIONS, run_in_task, wait_for_copies
from tests.support import needs

pytestmark = pytest.mark.long

WORKERS = ("w1", "w2", "w3")
_SERVE = "echo $NODE > /www/index.html; trap exit TERM; httpd -f -p 80 -h /www & wait"
_ASK = (
    "for i in $(seq 12); do printf 'GET / HTTP/1.0\\r\\n\\r\\n' | "
    "timeout 1 nc {} | grep -x '[mw][0-9]' || {{ echo failed; break; }}; done"
)


def create(cluster, name, *options, script=_SERVE):
    """Create a service whose page has the name of its node."""
    common = ("-q", "--no-resolve-image", "--name", name, "--env", "NODE={{.Node.Hostname}}")
    cluster.swarm("m1", "service", "create", *common, *options, "web:1", "sh", "-c", script)


def create_site(cluster, replicas):
    """Create a service with a VIP, a published port and a route."""
    needs.program("haproxy")
    cluster.swarm("m1", "proxy", "enable", "--issuer", "cluster")
    cluster.swarm("m1", "network", "create", "-d", "overlay", "net")
    route = ("--route", "site.test:80")
    create(cluster, "site", "--replicas", str(replicas), "--network=net", "-p", "8080:80", *route)


def find_served(cluster, host):
    """Return the nodes that answer a host's requests by the VIP, the mesh and the proxy."""
    container = cluster.docker(host, "ps", "-q", "-f", "name=site").stdout.split()[0]
    found = [cluster.docker(host, "exec", container, "sh", "-c", _ASK.format("site 80")).stdout]
    address = cluster.host(host).address
    for url in (f"{address}:8080", f"--resolve site.test:443:{address} https://site.test"):
        curl = f"curl -fksm 1 {url}"
        script = f"for i in $(seq 12); do {curl} || {{ echo failed; break; }}; done"
        found.append(cluster.host(host).exec("sh", "-c", script).stdout)
    return [set(text.split()) for text in found]


def wait_for_served(cluster, host, *nodes):
    """Wait until a host sends to exactly these nodes."""
    deadline = time.monotonic() + 30
    while (found := find_served(cluster, host)) != [set(nodes)] * 3:
        assert time.monotonic() < deadline, (host, found)


def wait_for_state(cluster, state, *names):
    """Wait until some or all nodes have a state."""

    def has_state():
        found = cluster.swarm("m1", "node", "ls", "--format={{.Hostname}} {{.Status}}", check=False)
        states = dict(map(str.split, found.stdout.splitlines()))
        return {states.get(name) for name in names or states} == {state}

    wait_for(has_state, f"nodes are {state}")


def count_tasks(cluster):
    """Count the running tasks of each node."""
    names = {node["ID"]: name for name, node in cluster.nodes("m1").items()}
    return Counter(names[node_id] for node_id, _ in cluster.pids("m1"))


@pytest.fixture
def cluster():
    """One manager and three workers."""
    with run_cluster("outage", 1, 3) as found:
        yield found


def test_each_node_serves_with_those_it_reaches(cluster):
    """The manager reaches only w3, which reaches all; a firewall in front of w3 drops pings."""
    create_site(cluster, 4)
    cluster.swarm("m1", "update", "--outage-wait", "5m")
    drop = f"ip daddr {cluster.host('w3').address} ip protocol icmp drop"
    chain = f"chain input {{ type filter hook input priority 0; {drop}; }}"
    cluster.host("w3").exec("nft", f"table ip provider {{ {chain}; }}")
    before = cluster.pids("m1")
    cluster.lab.cut("m1", ["w1", "w2"])
    wait_for_state(cluster, "Disconnected", "w1", "w2")
    assert "waiting for w1" in cluster.swarm("m1", "node", "ls").stderr
    assert "--outage-wait" in cluster.swarm("m1", "doctor", check=False).stdout
    wait_for_served(cluster, "m1", "m1", "w3")
    wait_for_served(cluster, "w1", *WORKERS)
    wait_for_served(cluster, "w3", "m1", *WORKERS)
    cluster.lab.heal()
    wait_for_state(cluster, "Ready")
    for host in ("m1", "w1"):
        wait_for_served(cluster, host, "m1", *WORKERS)
    assert cluster.pids("m1") == before


@pytest.mark.parametrize(("managers", "cut"), [(1, "m1"), (3, "m1 m2 m3 w1"), (3, "m1 w1")])
def test_cut_of_thirty_seconds_replaces_nothing(managers, cut):
    """That holds with the default wait, and if the leader or the quorum is lost with it."""
    with run_cluster("blip", managers, 2) as cluster:
        create_site(cluster, managers + 2)
        before, until = cluster.pids("m1"), time.monotonic() + 30
        for host in cut.split():
            cluster.lab.cut(host)
        wait_for_served(cluster, "m1", "m1")
        time.sleep(max(until - time.monotonic(), 0))
        cluster.lab.heal()
        time.sleep(15)
        wait_for_state(cluster, "Ready")
        assert cluster.pids("m1") == before


@pytest.mark.parametrize(("managers", "survivor", "dead"), [(1, "w1", "m1"), (3, "m1", "m2 m3")])
def test_survivor_without_a_quorum_stops_sending_to_dead_nodes(managers, survivor, dead):
    """It sends to them again when they have returned."""
    with run_cluster("alone", managers, int(managers == 1)) as cluster:
        hosts = (survivor, *dead.split())
        create_site(cluster, len(hosts))
        wait_for_served(cluster, survivor, *hosts)
        for host in dead.split():
            cluster.lab.kill(host)
        wait_for_served(cluster, survivor, survivor)
        for host in dead.split():
            cluster.lab.start(host)
        wait_for_state(cluster, "Ready")
        cluster.swarm("m1", "service", "scale", f"site={2 * len(hosts)}")
        wait_for_served(cluster, survivor, *hosts)


def test_tasks_spread_after_a_power_failure(cluster):
    """The manager takes none, and the workers return after their tasks were given up."""
    cluster.swarm("m1", "update", "--outage-wait", "1s")
    create(cluster, "site", "--replicas", "6", "--constraint", "node.role==worker")
    for host in WORKERS:
        cluster.lab.kill(host)
    wait_for(lambda: not cluster.pids("m1"), "all tasks wait")
    for host in WORKERS:
        cluster.lab.start(host)
    wait_for(lambda: len(cluster.pids("m1")) == 6, "all tasks run")
    assert count_tasks(cluster) == dict.fromkeys(WORKERS, 2)


def test_wait_delays_neither_a_promotion_nor_a_removal(cluster):
    """A cut that ends before the promotion leaves the volume's task alone."""
    needs.program("btrfs")
    cluster.swarm("m1", "update", "--outage-wait", "10m")
    cluster.swarm("m1", "node", "update", "--availability", "pause", "m1")
    cluster.swarm(
        "m1", "volume", "create", "-d", "replicated", *OPTIONS, "--opt=max-loss=1m", "data"
    )
    create(cluster, "db", "--mount", "source=data,target=/data", "-p", "8081:80")
    create(cluster, "web", "--replicas", "3")
    run_in_task(cluster, "db", "echo kept > /data/note")
    owner, standby = wait_for_copies(cluster, "data")
    (other,) = set(WORKERS) - {owner, standby}
    before, web = cluster.pids("m1"), list_running(cluster, "web")

    cluster.lab.cut("m1", [owner, other])
    wait_for_state(cluster, "Disconnected", owner, other)
    time.sleep(1)
    cluster.lab.heal()
    wait_for_state(cluster, "Ready")
    time.sleep(10)  # Longer than a lease.
    assert wait_for_copies(cluster, "data") == [owner, standby]
    assert cluster.pids("m1") == before
    page = cluster.host("m1").exec("curl", "-sm5", f"{cluster.host('m1').address}:8081")
    assert page.stdout.strip() == owner

    for host in (owner, other):
        cluster.lab.cut(host)
    wait_for(lambda: count_tasks(cluster)[standby] == 2, "the copy is promoted")
    assert run_in_task(cluster, "db", "cat /data/note") == "kept"
    assert list_running(cluster, "web") == web
    cluster.swarm("m1", "node", "rm", other)
    wait_for(
        lambda: sum(n == cluster.nodes("m1")[standby]["ID"] for n, _ in cluster.pids("m1")) == 3,
        "its task is replaced",
    )


def test_manager_whose_link_returns_last_keeps_its_tasks():
    """No leader has seen the outage, and the new one misses only this node."""
    with run_cluster("last", 3, 0) as cluster:
        create(cluster, "site", "--replicas", "3")
        before = cluster.pids("m1")
        for host in ("m1", "m3"):
            cluster.lab.cut(host)
        time.sleep(12)
        cluster.lab.heal("m1", ["m2"])
        time.sleep(16)
        cluster.lab.heal()
        wait_for_state(cluster, "Ready")
        assert cluster.pids("m1") == before


def test_cluster_stores_the_memory_of_tasks(cluster, tmp_path):
    """It is still there when the node has died."""
    fill = f"dd if=/dev/zero of=/dev/shm/file bs=1M count=50; {_SERVE}"
    create(cluster, "big", "--constraint", "node.role==worker", script=fill)
    (host,) = count_tasks(cluster)

    def read_mebibytes():
        (file := tmp_path / "state").unlink(missing_ok=True)
        options = ("--images=false", "--passphrase-file", "-")
        cluster.swarm("m1", "backup", *options, file, data="sesame")
        line, _, body = file.read_bytes().partition(b"\n")
        key = backupfile.by_passphrase(backupfile.read_header(line), "sesame")
        (use,) = (n.description.memory for n in open_backup(body, key).view.nodes if n.name == host)
        return sum(size for _, size in use.services) >> 20 if use else 0

    wait_for(read_mebibytes, "the node has reported")
    cluster.lab.kill(host)
    wait_for(lambda: count_tasks(cluster).keys() - {host}, "the task is replaced")
    assert 40 <= read_mebibytes() <= 60
