"""Modes, placement, restarts and updates as a person types them, with real containers."""

import pytest

SLEEP = ("bb:1", "sleep", "1000")


@pytest.fixture(scope="module")
def cluster(make_cluster, rootfs):
    """A manager and a worker that have the image."""
    cluster = make_cluster("t2o", 1, 1, is_formed=True)
    for name in ("m1", "w1"):
        cluster.docker(name, "import", str(rootfs), "bb:1")
    return cluster


def create(cluster, name, options, *command):
    """Create a service with the stock client; `options` are separated by spaces."""
    first = ("service", "create", "-d", "--no-resolve-image", "--stop-signal", "KILL", "--name")
    cluster.docker("m1", *first, name, *options.split(), *command)


def places(cluster, name, state="Running"):
    """Return the nodes of a service's tasks that are in a state."""
    said = cluster.docker("m1", "service", "ps", "--format", "{{.Node}} {{.CurrentState}}", name)
    rows = map(str.split, said.stdout.splitlines())
    return sorted(row[0] for row in rows if row[1] == state)


def test_a_paused_node_keeps_its_tasks_and_a_drained_one_only_other_containers(cluster, eventually):
    """Nothing moves back when it is active again; scaling to 0 leaves nothing."""
    create(cluster, "web", "--replicas 2", *SLEEP)
    alone = cluster.docker("w1", "run", "-d", *SLEEP).stdout.strip()
    eventually(lambda: places(cluster, "web") == ["m1", "w1"], what="a task on each")
    for availability, replicas, nodes in (
        ("pause", 4, ["m1", "m1", "m1", "w1"]),
        ("drain", 4, ["m1"] * 4),
        ("active", 5, ["m1"] * 4 + ["w1"]),
        ("active", 0, []),
    ):
        cluster.docker("m1", "node", "update", "--availability", availability, "w1")
        cluster.docker("m1", "service", "scale", "-d", f"web={replicas}")
        eventually(lambda nodes=nodes: places(cluster, "web") == nodes, what=f"tasks on {nodes}")
    assert alone in cluster.docker("w1", "ps", "-q", "--no-trunc").stdout


def test_an_update_that_fails_is_rolled_back_while_the_old_tasks_run(cluster, eventually):
    """With start-first not one of them is touched."""
    create(cluster, "safe", "--replicas 2", *SLEEP)
    eventually(lambda: places(cluster, "safe") == ["m1", "w1"], what="a task on each")
    before = cluster.pids("m1")
    options = (
        "--update-parallelism 2 --update-delay 5s --update-order start-first --update-monitor 1h "
        "--update-failure-action rollback --update-max-failure-ratio .2 --args false"
    )
    cluster.docker("m1", "service", "update", "-d", *options.split(), "safe")

    def state():
        return cluster.api("m1", "GET", "/services/safe").get("UpdateStatus", {}).get("State", "")

    eventually(lambda: state().startswith("rollback"), what="the update is rolled back")
    eventually(lambda: cluster.pids("m1") == before, what="the old tasks run")


def test_settings_of_a_service_reach_its_containers_and_their_restarts(cluster, eventually):
    """Each of the two attempts that the policy allows says what it has, and fails."""
    options = (
        "--constraint node.role==worker --cap-drop ALL --cap-add NET_RAW --read-only "
        "--sysctl net.ipv4.tcp_syn_retries=2 --ulimit nofile=77 "
        "--restart-delay 10ms --restart-max-attempts 1 --restart-window 1h"
    )
    script = (
        "echo $(grep CapEff /proc/self/status) $(cat /proc/sys/net/ipv4/tcp_syn_retries) "
        "$(ulimit -n) $(touch /file 2>/dev/null || echo read-only); exit 1"
    )
    create(cluster, "set", options, "bb:1", "sh", "-c", script)
    eventually(lambda: places(cluster, "set", "Failed") == ["w1"] * 2, what="two attempts")
    said = cluster.docker("m1", "service", "logs", "--raw", "set").stdout
    assert said.splitlines() == ["CapEff: 0000000000002000 2 77 read-only"] * 2
    assert len(cluster.docker("m1", "service", "ps", "-q", "set").stdout.split()) == 2
