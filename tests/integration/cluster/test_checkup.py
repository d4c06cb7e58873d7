"""`swarm doctor` finds faults that were made on real nodes, and none before."""

import json

import pytest

RULES = """
add table inet other
add chain inet other passing { type filter hook forward priority 0; policy drop; }
add chain inet other leaving { type filter hook output priority 0; }
add rule inet other leaving tcp dport 2378 tcp flags syn drop
"""


@pytest.fixture(scope="module")
def cluster(make_cluster, rootfs):
    """Two managers and a worker, which has a task and a container of a user."""
    cluster = make_cluster("chk", 2, 1, is_formed=True)
    cluster.swarm("m1", "update", "--dispatcher-heartbeat", "20s")
    cluster.docker("w1", "import", str(rootfs), "bb:1")
    cluster.docker("w1", "run", "-d", "--name", "nosy", "-v", "/etc:/e:ro", "bb:1", "sleep", "999")
    cluster.swarm(
        "m1", "service", "create", "--constraint=node.role==worker", "bb:1", "sleep", "999"
    )
    return cluster


def doctor(cluster, name):
    """Return the exit code, and topic and nodes of each warning and failure.

    Disks and control groups are those of the machine, which may be anything.
    """
    done = cluster.swarm(name, "doctor", "--format", "json", check=False)
    return done.returncode, {
        (one["Topic"], one["Nodes"])
        for one in map(json.loads, done.stdout.splitlines())
        if one["Grade"] in {"warning", "failure"} and one["Topic"] not in {"disk", "cgroups"}
    }


def test_a_follower_shows_the_checks_of_all_nodes(cluster, eventually):
    """Two managers are the only thing to warn of."""
    eventually(lambda: doctor(cluster, "m2") == (0, {("quorum", "")}))
    said = cluster.swarm("m2", "doctor", check=False).stdout
    assert "m1, m2, w1: The clock is in sync with the leader's." in said
    assert "w1: These containers mount system directories: nosy" in said


def test_file_system_inside_a_volume_is_reported(cluster, eventually):
    """Containers see its files, and backups do not. One that holds a whole volume is backed up."""
    worker = cluster.host("w1")
    mount = 'mkdir -p "$0" && mount -t tmpfs none "$0"'
    for name, inner in (("whole", ""), ("part", "/big files")):
        cluster.docker("w1", "volume", "create", name)
        path = cluster.docker("w1", "volume", "inspect", "-f", "{{.Mountpoint}}", name).stdout
        worker.exec("sh", "-c", mount, path.strip() + inner)
    eventually(lambda: ("backups", "w1") in doctor(cluster, "m1")[1])
    said = cluster.swarm("m1", "doctor", check=False).stdout
    assert "Backups of volume part leave out 'big files'" in said
    assert "Backups of volume whole" not in said


def test_faults_of_a_worker_are_found(cluster, eventually):
    """A socket for everybody and a stray directory from afar; a firewall on the node itself."""
    worker = cluster.host("w1")
    worker.socket.chmod(0o666)
    (worker.state / "containers" / ("ab" * 32)).mkdir()
    eventually(lambda: doctor(cluster, "m1")[1] >= {("security", "w1"), ("leftovers", "w1")})
    worker.exec("nft", RULES)
    # The daemon opens the forward chain by itself, but not the way to the managers' ports.
    eventually(lambda: "gwbr-" in worker.exec("nft", "list table inet other").stdout)
    code, found = doctor(cluster, "w1")
    assert code == 2
    assert ("ports", "") in found
    eventually(lambda: ("firewall", "") not in doctor(cluster, "w1")[1])


def test_without_a_quorum_the_node_is_checked_all_the_same(cluster):
    """That is when the command is needed most."""
    cluster.lab.kill("m1")
    code, found = doctor(cluster, "m2")
    assert code == 2
    assert found >= {("quorum", ""), ("ports", "")}
