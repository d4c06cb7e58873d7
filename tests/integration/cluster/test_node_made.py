"""Networks of the swarm that each node makes by settings of its own."""

import json

import pytest

SETTINGS = ("--subnet", "10.77.0.0/24", "--gateway", "10.77.0.254", "-o", "parent=eth0")
RANGES = {"w1": "10.77.0.128/27", "w2": "10.77.0.160/27"}


@pytest.fixture(scope="module")
def cluster(make_cluster, rootfs):
    """A manager without the settings, and two workers that have them with ranges of their own."""
    cluster = make_cluster("t2n", 1, 2, is_formed=True)
    for name in ("m1", "w1", "w2"):
        cluster.docker(name, "import", str(rootfs), "bb:1")
    create = ("network", "create", "--config-only")
    for name, addresses in RANGES.items():
        cluster.docker(name, *create, *SETTINGS, "--ip-range", addresses, "conf")
    shared = ("network", "create", "--scope", "swarm", "--config-from", "conf")
    cluster.docker("m1", *shared, "-d", "macvlan", "lan")
    cluster.docker("m1", "network", "create", "-d", "overlay", "app")
    return cluster


def addresses(cluster, node, container):
    """Return the addresses of a container: that outside of its node, and that on `app`."""
    command = ("ip", "-o", "address")
    said = cluster.docker(node, "exec", container, *command).stdout.splitlines()
    found = [line.split()[3].partition("/")[0] for line in said if " inet " in line]
    # The client puts the networks of a service in the order of their IDs.
    return [next(one for one in found if one.startswith(part)) for part in ("10.77.", "10.80.")]


def test_tasks_are_on_the_network_outside_of_their_node(cluster, eventually):
    """Beside an overlay network; nodes without the settings refuse them, and others take them."""
    both = ("--network", "lan", "--network", "app", "--stop-grace-period", "1s")
    create = ("service", "create", "--detach", "--replicas", "4", "--name", "web")
    cluster.docker("m1", *create, *both, "bb:1", "sleep", "1000")

    def containers():
        found = [
            (node, one)
            for node in RANGES
            for one in cluster.docker(node, "ps", "-q", "--no-trunc").stdout.split()
        ]
        return found if len(found) == 4 else None

    running = eventually(containers, what="the tasks run where the settings are")
    outside, inside = zip(*(addresses(cluster, *one) for one in running), strict=True)
    assert len(set(outside)) == len(set(inside)) == 4
    ping = ("ping", "-c", "1", "-W", "2")
    for address in outside:
        cluster.docker(running[0][0], "exec", running[0][1], *ping, address)

    listed = json.loads(cluster.docker("w1", "network", "inspect", "lan").stdout)[0]
    assert listed["Driver"] == "macvlan"
    shown = {one["IPv4Address"].partition("/")[0] for one in listed["Containers"].values()}
    assert shown == {
        address for (node, _), address in zip(running, outside, strict=True) if node == "w1"
    }
    refused = cluster.docker("w1", "network", "rm", "conf", check=False)
    assert "is in use by network lan" in refused.stderr
    cluster.docker("m1", "service", "rm", "web")
    eventually(
        lambda: cluster.docker("m1", "network", "rm", "lan", check=False).returncode == 0,
        what="the network can be removed",
    )
    for node in RANGES:
        eventually(
            lambda node=node: (
                cluster.docker(node, "network", "rm", "conf", check=False).returncode == 0
            ),
            what="the settings are not in use any more",
        )
