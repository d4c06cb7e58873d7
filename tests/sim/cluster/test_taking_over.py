"""What could not take over after a failure is corrected without a person."""

import json

import pytest

from .cluster import open_cluster
from .models.registry import DOMAIN
from .play import Player

_CREATE = "service create -d --no-resolve-image --name"
_PORT = "--publish mode=host,published=5432,target=80"


def _list_copies(cluster):
    """Return the nodes with a ready copy, the owner first."""
    (volume,) = json.loads(cluster.require("n1", "volume inspect replica_data"))
    return [copy["Node"] for copy in volume["Status"]["Copies"] if copy["State"] == "ready"]


def _locate(cluster, prefix):
    return sorted(container.host.name for container in cluster.list_running(prefix))


@pytest.fixture
def database():
    """A database with a host port has its owner and one standby among three workers."""
    with open_cluster(2989) as cluster:  # It draws a single volume.
        Player(cluster).perform("cluster 1 3 replica")
        cluster.require("n1", "volume update -o copies=2 replica_data")
        options = f"--constraint-add node.role==worker {_PORT.replace('publish ', 'publish-add ')}"
        cluster.require("n1", f"service update -d --no-resolve-image {options} replica_db")
        cluster.wait(40)
        owner, standby = _list_copies(cluster)
        (spare,) = {"n2", "n3", "n4"} - {owner, standby}
        yield cluster, owner, standby, spare


@pytest.mark.parametrize("seconds", [3, 90])
def test_database_gets_past_a_standby_whose_port_is_taken(database, seconds):
    """The standby is replaced in time, or the volume moves on after the promotion."""
    cluster, owner, standby, spare = database
    cluster.require("n1", f"{_CREATE} other --constraint node.hostname=={standby} {_PORT} web:1")
    cluster.wait(seconds)
    assert _list_copies(cluster) == [owner, spare if seconds > 60 else standby]
    Player(cluster).perform(f"after 0 unplug {owner} for 100")
    cluster.wait(50)
    assert _locate(cluster, "replica_db.") == [spare]


@pytest.mark.parametrize("is_cached", [False, True])
def test_failover_does_not_need_the_registry(is_cached):
    """The standby has pulled the image, itself or through the cluster's cache."""
    with open_cluster(2989) as cluster:
        tell = Player(cluster).perform
        tell("cluster 1 2 replica pull")
        if not is_cached:
            cluster.require("n1", "registry cache disable")
        registry = cluster.features["pull"]._user.registry
        registry.add_image("db", "/pull db")
        cluster.require("n1", "volume create -d replicated -o size=256M -o max-loss=30s kept")
        options = "--constraint node.role==worker --mount source=kept,target=/kept"
        cluster.require("n1", f"service create -d --name kept {options} {DOMAIN}/pull:db")
        cluster.wait(40)
        (owner,) = _locate(cluster, "kept.")
        cluster.require("n1", "registry cache disable")
        tell("pull server fails 200")
        tell(f"after 0 unplug {owner} for 100")
        cluster.wait(30)
        assert _locate(cluster, "kept.") == sorted({"n2", "n3"} - {owner})
