"""What could not take over after a failure is corrected without a person."""

import json

import pytest
from msgspec.structs import replace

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


def test_replicas_of_a_route_spread_ten_minutes_after_a_return():
    """The time begins again when the node leaves, and the other services stay where they are."""
    route = "--label swarm.route={}.example.com:80"
    others = {
        "off": f"{route} --label swarm.rebalance.auto=false",
        "packed": f"{route} --placement-strategy binpack",
        "stopping": f"{route} --update-order stop-first",
        "writing": f"{route} --update-order start-first --mount source=scratch,target=/scratch",
        "unrouted": "--update-order start-first",
    }
    with open_cluster(1) as cluster:
        tell = Player(cluster).perform
        tell("cluster 1 1")
        tell("after 0 unplug n2 for 30")
        cluster.wait(15)
        for name, options in {"shop": route, **others}.items():
            cluster.require("n1", f"{_CREATE} {name} --replicas 2 {options.format(name)} web:1")
        cluster.wait(100)
        tell("after 0 unplug n2 for 10")
        cluster.wait(600)
        assert _locate(cluster, "shop.") == ["n1", "n1"]
        for _ in range(200):
            cluster.wait(0.25)
            assert len(_locate(cluster, "shop.")) >= 2
        assert _locate(cluster, "shop.") == ["n1", "n2"]
        assert {name: _locate(cluster, f"{name}.") for name in others} == {
            name: ["n1", "n1"] for name in others
        }


def test_replicas_stay_if_their_successors_do_not_start():
    """Both keep running, and the move is not tried again."""
    with open_cluster(1) as cluster:
        Player(cluster).perform("cluster 1 1")
        cluster.require("n1", "node update --availability drain n2")
        route = "--label swarm.route=shop.example.com:80"
        cluster.require("n1", f"{_CREATE} shop --replicas 2 {route} web:1")
        cluster.wait(10)
        before = {container.config.id for container in cluster.list_running("shop.")}
        runtime = cluster.hosts["n2"].machine.runtime
        usual, tried = runtime.script_of, set()

        def refuse(config):
            tried.add(config.id)
            return replace(usual(config), start_error="exec format error")

        runtime.script_of = refuse
        cluster.require("n1", "node update --availability active n2")
        cluster.wait(1300)
        assert {container.config.id for container in cluster.list_running("shop.")} == before
        assert len(tried) == 1


@pytest.mark.parametrize(
    ("shape", "survivor", "dead"),
    [("1 1", "n2", "n1"), ("3 0", "n1", "n2 n3"), ("3 0", "n3", "n1 n2")],
)
def test_survivor_without_a_quorum_sends_only_to_itself(shape, survivor, dead):
    """Nobody is left to mark the other nodes down."""
    with open_cluster(1) as cluster:
        tell = Player(cluster).perform
        tell(f"cluster {shape}")
        cluster.require("n1", f"{_CREATE} shop --mode global --publish 8080:80 web:1")
        cluster.wait(10)

        def list_targets():
            port = cluster.hosts[survivor].machine.network.networks.ports[8080, "tcp"]
            names = {found.node: found.host.name for found in cluster.list_running("shop.")}
            return sorted(names.get(node, "dead") for node, weight in port.weights if weight)

        assert list_targets() == sorted(cluster.hosts)
        for name in dead.split():
            tell(f"after 0 unplug {name} for 60")
        cluster.wait(15)
        assert list_targets() == [survivor]
        cluster.wait(80)
        assert list_targets() == sorted(cluster.hosts)
