"""A cluster is restored from a file that predates a change of its volumes.

The features fail a story in which a database starts without its last writes.
"""

import json

import pytest

from proto.objects import LocalVolume

from .cluster import open_cluster
from .play import Player

_LOCAL, _REPLICATED = "backup_data", "replica_data"


@pytest.fixture
def cluster():
    """The file `state` has both databases on n2, and a standby on n3."""
    with open_cluster(1) as cluster:
        tell = Player(cluster).perform
        tell("cluster 1 4 replica backup")
        tell("replica n1 convert")
        migrate(cluster, _REPLICATED, "n3", "n2")
        migrate(cluster, _LOCAL, "n2")
        cluster.require("n1", "backup-target run")
        cluster.require("n1", "backup --recipient first.key.pub state")
        with cluster.disturb("disaster"):
            yield cluster


def migrate(cluster, name, *nodes):
    """Move a volume to each node in turn."""
    for node in nodes:
        cluster.require("n1", f"volume migrate {name} {node}")
        cluster.wait(8)


def restore(cluster, *nodes):
    """Replace the manager, and let some nodes rejoin at once."""
    cluster.require("n1", "leave --force")
    cluster.require("n1", "restore --identity first.key state")
    rejoin(cluster, *nodes)


def rejoin(cluster, *nodes):
    """Reconnect nodes, and let the cluster settle."""
    for node in nodes:
        cluster.require(node, f"rejoin {cluster.hosts['n1'].address}:2377")
    cluster.wait(45)


def check_volume(cluster, name, node):
    """Its database runs on a node, and its backups from before and after the restore are there."""
    assert cluster.features["replica"].databases.writers.get(name) == node
    cluster.require("n1", "backup-target takeover")
    cluster.require("n1", f"volume backup {name}")
    nodes = [row["Node"] for row in cluster.list("n1", f"volume backups {name}")]
    assert len(nodes) > 1
    assert set(nodes) == {node}


@pytest.mark.parametrize(
    ("name", "path"),
    [(_LOCAL, "n4"), (_LOCAL, "n4 n2"), (_REPLICATED, "n3"), (_REPLICATED, "n4 n5")],
)
def test_database_and_backups_follow_a_later_move(cluster, name, path):
    """No backup fails on the former node."""
    migrate(cluster, name, *path.split())
    restore(cluster, "n2", "n3", "n4", "n5")
    check_volume(cluster, name, path.split()[-1])
    cluster.require("n1", "backup-target run")


def test_database_waits_for_the_node_that_has_its_volume(cluster):
    """It says why."""
    migrate(cluster, _LOCAL, "n4")
    restore(cluster)
    rejoin(cluster, "n2", "n3")
    assert "has left node n2" in cluster.require("n1", "service ps --no-trunc backup_db")
    rejoin(cluster, "n4")
    check_volume(cluster, _LOCAL, "n4")


@pytest.mark.parametrize("name", [_LOCAL, _REPLICATED])
def test_volume_is_found_when_its_former_node_is_gone(cluster, name):
    """The restore has made that node a member again."""
    migrate(cluster, _LOCAL, "n4")
    migrate(cluster, _REPLICATED, "n4")
    cluster.hosts["n2"].kill(is_power_lost=True)
    restore(cluster, "n3", "n4", "n5")
    assert cluster.run("n1", "node rm n2") == (0, "n2\n", "")
    cluster.wait(30)
    check_volume(cluster, name, "n4")


def test_copy_can_be_adopted_when_all_have_moved(cluster):
    """The nodes that the state names have deleted theirs, and start no empty database."""
    migrate(cluster, _REPLICATED, "n4")
    cluster.require("n1", f"volume update --opt copies=1 {_REPLICATED}")
    cluster.require("n1", "volume update --opt copies=1 replica_log")
    cluster.wait(20)
    restore(cluster, "n2", "n3", "n4", "n5")
    assert not cluster.list_running("replica_db")
    assert f"volume adopt {_REPLICATED} NEW-NAME" in cluster.run("n1", "doctor").output
    cluster.require("n1", f"volume adopt {_REPLICATED} rescue")


def test_converted_volume_waits_for_its_adoption(cluster):
    """The state knows it as a local one."""
    cluster.require("n1", f"volume convert -o size=256M -o copies=5 {_LOCAL}")
    cluster.wait(10)
    restore(cluster, "n2", "n3", "n4", "n5")
    assert not cluster.list_running("backup_db")
    assert "n2 was its owner" in cluster.run("n1", f"volume adopt {_LOCAL}").errors
    cluster.require("n1", f"volume adopt --from n2 {_LOCAL}")
    cluster.wait(20)
    check_volume(cluster, _LOCAL, "n2")
    # The former standby sets its copy aside, also across a restart.
    cluster.require("n1", f"volume update --opt copies=5 {_LOCAL}")
    cluster.wait(10)
    cluster.hosts["n3"].kill()
    cluster.hosts["n3"].start()
    cluster.wait(20)
    (volume,) = json.loads(cluster.require("n1", f"volume inspect {_LOCAL}"))
    assert [copy["State"] for copy in volume["Status"]["Copies"]] == ["ready"] * 5
    assert f"{_LOCAL}-left-" in cluster.require("n3", "volume ls")


@pytest.mark.parametrize("remedy", ["create --node n2", "restore"])
def test_user_can_give_a_moved_volume_up(cluster, remedy):
    """Its new node is lost."""
    migrate(cluster, _LOCAL, "n4")
    cluster.hosts["n4"].kill(is_power_lost=True)
    restore(cluster, "n2", "n3")
    for name in (_LOCAL, "backup_log"):
        cluster.features["replica"].databases.volumes[name].allow_restore(lambda _content: True)
        cluster.require("n1", f"volume {remedy} {name}")
    cluster.wait(20)
    assert [task.host.name for task in cluster.list_running("backup_db")] == ["n2"]


def test_upgrade_binds_a_process_that_is_not_healthy_yet():
    """It has written to its volume, which its node may not have reported when it fails."""
    options = "--health-cmd true --health-interval 30s --mount source=blog,target=/data"
    with open_cluster(1) as lone:
        player = Player(lone)
        for line in (
            "cluster 1 0 upgrade",
            f"n1$ service create -d --no-resolve-image --name blog {options} sick:1",
            *("wait 3", "upgrade n1", "after 0 restart n1 for 0.3", "wait 10"),
        ):
            player.perform(line)
        (volume,) = lone.committed.table(LocalVolume)
        assert [(b.service_name, b.slots) for b in volume.bindings] == [("blog", (1,))]
