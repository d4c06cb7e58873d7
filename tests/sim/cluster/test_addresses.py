"""Nodes whose addresses change stay in their cluster, in their roles."""

import pytest

from node.host.addresses import InterfaceAddress

from .cluster import open_cluster
from .play import Player


@pytest.fixture
def cluster(request):
    """The cluster of the parameter; `tell` plays lines of a story."""
    with open_cluster(1) as cluster:
        player = Player(cluster)
        cluster.tell = lambda *lines: [player.perform(line) for line in lines]
        cluster.tell(request.param, "wait 10")
        yield cluster


def list_addresses(cluster, manager="n1"):
    """Return the address of each ready node; a manager's has a port, and is reachable."""
    found = {}
    for node in cluster.inspect(manager, "node"):
        status = node.get("ManagerStatus", node["Status"])
        if node["Status"]["State"] == "ready" and status.get("Reachability") != "unreachable":
            found[node["Description"]["Hostname"]] = status["Addr"]
    return found


@pytest.mark.parametrize(
    ("cluster", "pairs"),
    [
        ("cluster 3 1", "21 31 43"),
        ("cluster 5 0", "15 25 35 45"),
        ("cluster 5 0", "12 34 23 51"),
    ],
    indirect=["cluster"],
)
def test_managers_that_move_together_need_one_address_each(cluster, pairs):
    """The last one lacks a write, so it cannot lead those that know only its address."""
    hosts = list(cluster.hosts.values())
    expected = {
        host.name: f"198.51.100.{host.name[1]}{':2377' if host.store else ''}" for host in hosts
    }
    hosts[-1].kill(is_power_lost=True)
    cluster.require("n1", "node update --label-add a=b n1")
    for host in hosts:
        host.kill(is_power_lost=True)
        host.address = f"198.51.100.{host.name[1]}"
    for host in hosts:
        host.start()
    cluster.wait(30)
    for node, peer in pairs.split():
        began = cluster.loop.time()
        cluster.require(f"n{node}", f"rejoin 198.51.100.{peer}")
        assert cluster.loop.time() - began < 15  # Nothing waits for the former addresses.
    cluster.wait(20)
    assert list_addresses(cluster) == expected
    for host in hosts:
        host.kill()
        host.start()
    cluster.wait(30)
    assert list_addresses(cluster) == expected


@pytest.mark.parametrize("cluster", ["cluster 1 1", "cluster 3 1"], indirect=True)
def test_operator_changes_addresses_without_a_restart_of_tasks(cluster):
    """Each node gets a forwarded address, and all others learn it."""
    cluster.tell(
        "n1$ service create -d --no-resolve-image --name web --mode global web:1", "wait 5"
    )
    before = cluster.list_running()
    for host in cluster.hosts.values():
        public = f"198.51.100.{host.name[1]}"
        cluster.loop.network.forwarded[public] = host.address
        cluster.require(host.name, f"rejoin --advertise-addr {public}")
    cluster.wait(10)
    stored = set()
    cluster.on_change.append(lambda _old, new: stored.add(getattr(new, "data_path_address", "")))
    cluster.tell("after 0 kill n1 for 1", "wait 60")  # New sessions have the present addresses.
    assert {address[:7] for address in stored} <= {"", "198.51."}
    assert cluster.list_running() == before
    for node in cluster.find_leader().store.view().nodes:
        public = f"198.51.100.{node.name[1]}"
        assert node.data_path_address == public
        assert node.manager_status is None or node.manager_status.addr == f"{public}:2377"
    for host in cluster.hosts.values():
        assert "192.0.2." not in host.config.managers_file.read_text()


@pytest.mark.parametrize("cluster", ["cluster 1 1"], indirect=True)
def test_manager_waits_for_its_interface(cluster):
    """It ignores another interface, and takes its own one's next address while it runs."""
    host = cluster.hosts["n1"]
    host.kill()
    host.interfaces = (InterfaceAddress("eth1", "203.0.113.1", 1500),)
    host.start()
    cluster.wait(30)
    assert list_addresses(cluster)["n1"] == "192.0.2.1:2377"
    cluster.loop.network.forwarded["192.0.2.99"] = host.address
    host.interfaces += (InterfaceAddress("eth0", "192.0.2.99", 1500),)
    cluster.wait(30)
    assert list_addresses(cluster) == {"n1": "192.0.2.99:2377", "n2": "192.0.2.2"}


@pytest.mark.parametrize("cluster", ["cluster 3 0"], indirect=True)
def test_all_managers_predict_the_same_effect_of_leaving(cluster):
    """Also the followers, which send each other nothing."""
    for name in cluster.hosts:
        assert "the other 2 managers keep running" in cluster.run(name, "leave").errors
    cluster.tell("after 0 unplug n3 for 60", "wait 20")
    for name in ("n1", "n2"):
        assert "of the other 2 managers, 1 can be reached" in cluster.run(name, "leave").errors
