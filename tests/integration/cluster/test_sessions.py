"""Sessions at any manager, with real daemons and cut links."""

import json

import pytest


@pytest.fixture(scope="module")
def cluster(make_cluster, rootfs):
    """Three managers, and a worker that runs the one task of `web`."""
    made = make_cluster("t2se", 3, 1, is_formed=True)
    made.docker("w1", "import", str(rootfs), "bb:1")
    made.swarm(
        *("m1", "service", "create", "-d", "--no-resolve-image", "--name", "web"),
        *("--constraint", "node.role==worker", "--stop-grace-period", "1s"),
        *("bb:1", "sh", "-c", "echo hello; sleep 1000"),
    )
    return made


def events(cluster, node, name):
    """Return the entries of a daemon's log with an event name."""
    lines = cluster.host(node).log.read_text().splitlines()
    return [json.loads(line) for line in lines if f'"event": "{name}"' in line]


def leader_seen_by(cluster, asked):
    """Return the leader's name."""
    nodes = cluster.nodes(asked).items()
    return next((name for name, node in nodes if node.get("ManagerStatus", {}).get("Leader")), "")


def manager_of_worker(cluster):
    """Return the name of the manager with which the worker has opened its last session."""
    address = events(cluster, "w1", "dispatcher_found")[-1]["address"].rpartition(":")[0]
    return next(name for name in ("m1", "m2", "m3") if cluster.host(name).address == address)


@pytest.mark.capability("sessions at any manager")
def test_a_worker_that_is_cut_from_the_leader_is_served_by_a_follower(cluster, eventually):
    """It gets tasks, the leader's clients reach it, and its session outlives that leader."""

    def running(asked):
        tasks = cluster.api(asked, "GET", "/tasks")
        return sum(task["Status"]["State"] == task["DesiredState"] == "running" for task in tasks)

    eventually(lambda: running("m1") == 1, what="the task runs")
    leader = eventually(lambda: leader_seen_by(cluster, "m1"), what="a leader")
    cluster.lab.cut("w1", [leader])
    eventually(lambda: manager_of_worker(cluster) != leader, what="the session is at a follower")
    host = manager_of_worker(cluster)

    cluster.swarm(leader, "service", "scale", "-d", "web=2")
    eventually(lambda: running(leader) == 2, what="a second task runs")
    eventually(
        lambda: cluster.swarm(leader, "exec", "web.1", "echo", "in", check=False).stdout == "in\n",
        what="exec through the leader",
    )
    eventually(
        lambda: "hello" in cluster.swarm(leader, "service", "logs", "web", check=False).stdout,
        what="logs through the leader",
    )

    host = manager_of_worker(cluster)
    cluster.lab.kill(leader)
    eventually(
        lambda: not cluster.swarm(host, "service", "scale", "-d", "web=3", check=False).returncode,
        what="a new leader",
    )
    eventually(lambda: running(host) == 3, what="a third task runs")
    assert any(entry["kept_sessions"] for entry in events(cluster, host, "uplink_opened"))
