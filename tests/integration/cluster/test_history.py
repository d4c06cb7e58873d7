"""The history of real nodes and containers, through a manager."""

import json

import pytest

from tests.integration.access.teams import BANK, IMAGE, SHOP, cluster_with_teams, user
from tests.integration.cluster.conftest import _eventually as eventually

NODES, SERVICES = "/history/v1/nodes", "/history/v1/services"
# It holds 20 MiB, uses a fifth of a core, and sends to its gateway, which is its own node.
BUSY = (
    "head -c 20971520 /dev/zero > /dev/shm/held; "
    "ping -i 0.2 -s 1000 $(ip route | awk '/default/ {print $3}') > /dev/null & "
    "while :; do :; done"
)


def create(cluster, name, collection, *arguments):
    """Create a service whose updates take little time."""
    options = ("--name", name, "--collection", collection, "--stop-grace-period", "0s")
    options += ("--update-monitor", "100ms", "--rollback-monitor", "100ms")
    cluster.swarm("m1", "service", "create", "--quiet", *options, *arguments)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """A manager and a worker with a busy service on both, and an idle one on the worker."""
    with cluster_with_teams("hi", 1, 1, tmp_path_factory.mktemp("image")) as made:
        options = ("--mode", "global", "--limit-cpu", "0.2", "--cap-add", "NET_RAW")
        create(made, "shop", SHOP, *options, IMAGE, "sh", "-c", BUSY)
        create(made, "bank", BANK, "--constraint", "node.role==worker", IMAGE, "sleep", "10000")
        yield made


def read_services(ask, node="w1"):
    """Return the rows of the services on a node, by name."""
    return {row["Name"]: row for row in ask(f"{NODES}/{node}?services=1")["Services"]}


def as_admin(cluster, host="m1"):
    """Return a function that reads from a node's own socket."""
    return lambda path: cluster.api(host, "GET", path)


@pytest.mark.capability("history")
def test_a_manager_shows_what_nodes_and_services_use(cluster):
    """A service's use is the sum of both nodes, and the command draws the worker's."""
    ask = as_admin(cluster)
    rows = cluster.swarm("m1", "node", "stats", "--format", "json").stdout.splitlines()
    rows = [json.loads(row) for row in rows]
    assert [(row["Name"], row["Error"], " of " in row["Disk"]) for row in rows] == [
        ("m1", "", True),
        ("w1", "", True),
    ]

    def find_sum_of_both_tasks():
        points = ask(f"{SERVICES}/shop")["Points"]
        return [point for point in points if point["PeakMemoryBytes"] > 40 << 20]

    point = eventually(find_sum_of_both_tasks, within=90)[0]
    assert (0 < point["CPUs"] < 0.6, point["SendRate"] > 0) == (True, True)
    eventually(lambda: len(read_services(ask)) == 2, within=90)
    point = ask(f"{NODES}/w1?seconds=2592000")["Points"][-1]
    assert min(point[name] for name in ("CPUs", "MemoryBytes", "DiskBytes", "SendRate")) > 0

    text = cluster.swarm("m1", "node", "stats", "w1", "--since", "7d").stdout
    labels = [line.split()[0] for line in text.splitlines()[1:] if line]
    assert labels[:8] == ["CPU", "Memory", "Disk", "Read", "Written", "Received", "Sent", "Events"]
    assert labels[-3:] == ["SERVICE", "shop", "bank"]
    assert f"deployed bank ({IMAGE})" in text


def test_updates_and_rollbacks_are_marked_but_scaling_is_not(cluster):
    """The third mark is the return to the first template."""
    cluster.swarm("m1", "service", "scale", "--detach", "bank=2")
    cluster.swarm("m1", "service", "update", "--quiet", "--env-add", "A=1", "bank")
    cluster.swarm("m1", "service", "rollback", "--quiet", "bank")
    first, second, third = cluster.api("m1", "GET", f"{SERVICES}/bank")["Deployments"]
    assert first["Fingerprint"] == third["Fingerprint"] != second["Fingerprint"]


def test_a_user_sees_only_their_services_and_nodes(cluster):
    """The service on a hidden node counts, but that node's own history stays hidden."""
    eventually(lambda: len(read_services(as_admin(cluster))) == 2, within=90)
    alice = user(cluster, "alice", "restricted-control", SHOP)

    def ask(path):
        return alice.api("GET", path)

    assert [row["Name"] for row in ask(NODES)] == ["w1"]
    assert list(read_services(ask)) == ["shop"]
    assert {row["ServiceName"] for row in ask(f"{NODES}/w1")["Deployments"]} == {"shop"}
    assert ask(f"{SERVICES}/shop")["Points"] != []
    assert ask(f"{SERVICES}/bank") == {"message": "No such service: bank"}
    assert ask(f"{NODES}/m1") == {"message": "No such node: m1"}
    for path in ("local", "local?node=w1", "local/stats?node=w1"):
        assert "lacks the permission history.read" in ask(f"/history/v1/{path}")["message"]
    # The past of a service goes with it to another collection.
    cluster.swarm("m1", "service", "update", "--quiet", "--collection", SHOP, "bank")
    assert list(read_services(ask)) == ["shop", "bank"]


def test_bad_input_is_rejected(cluster):
    """The API and the command name the cause."""
    for seconds in ("0", "-1", "1h", "2592001", "9" * 5000):
        assert "30 days" in cluster.refused("m1", "GET", f"{NODES}/w1?seconds={seconds}")
    for until in ("soon", "9" * 18):
        assert "until" in cluster.refused("w1", "GET", f"/history/v1/local?until={until}")
    for arguments, message in (
        (("w1", "--since", "31d"), "from 1s to 30d"),
        (("--since", "1h"), "--since needs a node"),
        (("w9",), "w9 not found"),
    ):
        done = cluster.swarm("m1", "node", "stats", *arguments, check=False)
        assert (done.returncode != 0, message in done.stderr) == (True, True), done.stderr
    assert "not a swarm manager" in cluster.refused("w1", "GET", NODES)


def test_a_dead_node_is_named_and_keeps_its_history(cluster):
    """Its power is cut."""
    ask, host = as_admin(cluster), cluster.host("w1")
    before = eventually(lambda: as_admin(cluster, "w1")("/history/v1/local")["Points"])
    cluster.swarm("m1", "update", "--dispatcher-heartbeat", "1s")
    host.cut_power()
    eventually(lambda: cluster.nodes("m1")["w1"]["Status"]["State"] == "down", within=120)
    assert [row["Error"] for row in ask(NODES)] == ["", "node w1 is down"]
    message = cluster.refused("m1", "GET", f"{NODES}/w1")
    assert "node w1 is down; only that node has its history" in message
    assert ask(f"{SERVICES}/shop")["Warnings"] == ["node w1 is down; any use on it is missing"]
    host.start()
    host.start_daemon()
    eventually(lambda: ask(NODES)[1]["Usage"])
    assert {row["Time"] for row in before} <= {row["Time"] for row in ask(f"{NODES}/w1")["Points"]}
