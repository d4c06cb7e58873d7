"""The answer to "what if this server dies?" is what happens, and `stack replicate` changes it."""

import json
import os
import random
from pathlib import Path

import pytest

from .client import run_command
from .cluster import open_cluster
from .play import Player

DEPLOY = "up --resolve-image never -p shop -c {}/compose.yaml"
DATA = {"db": ("/store", "/named"), "cache": ("/anonymous",), "web": ("/site",)}


def write_project(cluster, edition, **cache):
    """Return the command that deploys a data folder, a working copy, and both kinds of volumes."""
    folder = cluster.root / "shop"
    for name in ("site", "data"):
        (folder / name).mkdir(parents=True, exist_ok=True)
    (folder / "data/laptop").write_text("rows")
    (folder / "site/index").write_text(edition)
    mounts = {
        "db": ["./data:/store", "named:/named"],
        "cache": ["/anonymous"],
        "web": ["./site:/site"],
    }
    services = {name: {"image": "web:1", "volumes": own} for name, own in mounts.items()}
    services["cache"] |= cache
    file = {"services": services, "volumes": {"named": {}}}
    (folder / "compose.yaml").write_text(json.dumps(file))
    return DEPLOY.format(folder)


def list_folders(cluster):
    """Return what the running tasks have at each path."""
    return {
        mount.target: Path(mount.source, mount.subpath)
        for container in cluster.list_running("shop")
        for mount in container.config.mounts
        if mount.target in DATA[container.service.removeprefix("shop_")]
    }


def read_notes(cluster):
    """Return the note at each path."""
    return {target: (path / "note").read_text() for target, path in list_folders(cluster).items()}


NOTES = {target: target for targets in DATA.values() for target in targets}


@pytest.fixture
def shop():
    """Three managers, with a project whose tasks have written to each of their mounts."""
    with open_cluster(7) as cluster:
        Player(cluster).perform("cluster 3 0 replica")
        cluster.require("n1", write_project(cluster, "1"))
        for target, path in list_folders(cluster).items():
            (path / "note").write_text(target)
        yield cluster


def test_replicated_stack_survives_each_node(shop):
    """Also after deployments, an edit, a rollback and a removal."""
    shop.wait(20)
    assert "shop stops: the volume" in shop.run("n1", write_project(shop, "0")).errors
    assert shop.run("n1", "stack replicate shop", "n").code == 1
    plan = shop.require("n1", "stack replicate shop --dry-run --size named=300M")
    assert (plan.count("Convert"), "size=300M" in plan, "stops:" in plan) == (4, True, False)
    said = shop.require("n1", "stack replicate shop --yes --max-loss 1m")
    assert "loses up to 60s of writes" in said
    shop.wait(20)
    assert len(shop.list("n1", "volume trash ls")) == 4
    tasks = shop.list_running("shop")
    shop.require("n1", write_project(shop, "0"))
    assert "dies" not in shop.run("n1", f"{write_project(shop, '0')} --dry-run").errors
    assert (shop.list_running("shop"), read_notes(shop)) == (tasks, NOTES)
    assert "Convert" not in shop.require("n1", "stack replicate shop")
    for line in ("2", "stack rollback shop", "down --yes -p shop", "3"):
        shop.require("n1", write_project(shop, line) if line.isdigit() else line)
        shop.wait(20)
        assert read_notes(shop) == ({} if "down" in line else NOTES)
    assert (list_folders(shop)["/site"] / "index").read_text() == "3"
    for name in ("n1", "n2", "n3"):
        assert "shop stops" not in shop.require("n1", f"simulate --kill {name}")
        Player(shop).perform(f"after 0 unplug {name} for 50")
        shop.wait(45)
        assert read_notes(shop) == NOTES
        shop.wait(120)


def test_second_replica_of_a_converted_anonymous_volume_is_refused(shop):
    """It would share the first one's files."""
    shop.require("n1", "stack replicate shop --yes")
    outcome = shop.run("n1", write_project(shop, "1", deploy={"replicas": 2}))
    assert "can have only one replica" in outcome.errors
    assert len(shop.list_running("shop_cache")) == 1


@pytest.mark.parametrize("write", range(2, 30, 7))
def test_second_run_continues_the_first(shop, write):
    """The leader and the client's manager die after some write."""
    leader = shop.find_leader().name
    Player(shop).perform(f"at write {write} kill for 3")
    shop.run(leader, "stack replicate shop --yes")
    shop.wait(20)
    shop.require(leader, "stack replicate shop --yes")
    assert read_notes(shop) == NOTES
    assert "Convert" not in shop.require(leader, "stack replicate shop --dry-run")


def test_what_cannot_be_fixed_is_named(shop):
    """The other volumes are converted all the same."""
    (task,) = shop.list_running("shop_cache")
    pin = {"placement": {"constraints": [f"node.hostname=={task.host.name}"]}}
    shop.require("n1", write_project(shop, "1", deploy=pin))
    outcome = shop.run("n1", "stack replicate shop --yes")
    assert (outcome.code, outcome.output.count("Convert")) == (1, 3)
    assert "stays local: no other node may run shop_cache" in outcome.errors
    assert f"does not survive the loss of {task.host.name}" in outcome.errors


def test_plan_promises_no_copy_for_which_no_node_has_room_or_the_name(shop):
    """Such a volume stays local."""
    (task,) = shop.list_running("shop_db")
    assert (
        "no room for 14T"
        in shop.run("n1", "stack replicate shop --dry-run --size named=14T").errors
    )
    for name in shop.hosts.keys() - {task.host.name}:
        shop.require(name, "volume create shop_named")
    outcome = shop.run("n1", "stack replicate shop --dry-run")
    assert "each other node has a volume of this name" in outcome.errors
    assert f"If node {task.host.name} dies, shop stops" in outcome.output


def test_bad_options_change_nothing(shop):
    """The error names the option."""
    for options, error in (
        ("--max-loss 1s", "max-loss must be at least 17s"),
        ("--size named", "use VOLUME=SIZE"),
        ("--size named=big", "invalid size"),
        ("--size other=1G", "has no volume"),
    ):
        assert error in shop.run("n1", f"stack replicate shop --yes {options}").errors
    assert shop.require("n1", "stack replicate shop --dry-run").count("Convert") == 4


def test_restricted_user_replicates_only_what_is_theirs():
    """A reader is refused, and another team's stack does not exist."""
    with open_cluster(7) as cluster:
        Player(cluster).perform("cluster 3 2 replica grant")
        cluster.require("n1", f"{write_project(cluster, '1')} --collection /Shared/shop")
        cluster.require("n1", "collection create /Shared/else")
        said = {}
        for user, role, where in (
            ("stranger", "restricted-control", "else"),
            ("reader", "view-only", "shop"),
            ("owner", "restricted-control", "shop"),
        ):
            for line in (
                f"user create {user}",
                f"grant create --subject {user} --role {role} --collection /Shared/{where}",
                f"client create {user} --user {user} -o {cluster.root / user}",
            ):
                cluster.require("n1", line)
            line, host = "stack replicate shop --yes", cluster.hosts["n1"]
            said[user] = run_command(cluster.loop, host, line, cluster.root / user, "")
        assert "nothing found in stack" in said["stranger"].errors
        assert "volume.update" in said["reader"].errors
        assert (said["owner"].code, said["owner"].errors) == (0, "")


_SHAPES = (
    "",
    "--replicas 3",
    "--mode global",
    "--constraint node.hostname==n2",
    "--constraint node.role==manager",
    "--restart-condition none",
    "--reserve-cpu 3",
    "--replicas 2 --replicas-max-per-node 1",
    "--mount source=v{0},target=/rows",
    "--mount source=v{0},target=/rows,volume-label=swarm.volume.stay=false",
    "--mount source=v{0},target=/rows,volume-driver=replicated,volume-opt=size=256M",
    (
        "--mount source=v{0},target=/rows,volume-driver=replicated,volume-opt=size=256M,"
        "volume-opt=max-loss=1m"
    ),
)


@pytest.mark.parametrize("seed", range(int(os.environ.get("SWARM_SIM_SEEDS", "8"))))
def test_answer_is_what_happens(seed):
    """Drawn services on drawn clusters, of which some lose their quorum."""
    rng = random.Random(seed)
    managers, workers = rng.choice([(3, 0), (3, 0), (1, 2), (3, 1), (2, 1)])
    with open_cluster(seed) as cluster:
        tell = Player(cluster).perform
        tell(f"cluster {managers} {workers} replica")
        for number, shape in enumerate(rng.choices(_SHAPES, k=10)):
            options = f"-d --no-resolve-image --name s{number}x {shape.format(number)}"
            cluster.require("n1", f"service create {options} web:1")
        cluster.wait(40)
        victim = rng.choice(sorted(cluster.hosts))
        said = cluster.require("n1", f"simulate --kill {victim}").splitlines()
        before = cluster.list_running("s")
        tell(f"after 0 unplug {victim} for 900")
        cluster.wait(90)
        fences = cluster.features["replica"].databases.fences
        fenced = {key for key, fence in fences.items() if not fence.passes()}
        for name in {container.service for container in before}:
            after = [c for c in cluster.list_running(name) if c.config.id not in fenced]
            effect = "goes on" if any(c in before for c in after) else "fails over"
            (line,) = (line for line in said if line.startswith(f"{name} "))
            assert line.startswith(f"{name} {effect if after else 'stops'}")


def test_doctor_warns_of_a_route_that_one_node_takes_down():
    """Because of its data, and of its name until the leader keeps that."""
    with open_cluster(3) as cluster:
        Player(cluster).perform("cluster 3 0 replica route doctor")
        options = "-d --no-resolve-image --route blog.example.com:80 --name blog"
        cluster.require("n1", f"service create {options} --mount source=b,target=/rows web:1")
        cluster.wait(20)
        (task,) = cluster.list_running("blog")
        other = next(host for host in cluster.hosts.values() if host is not task.host)
        cluster.loop.network.names["blog.example.com"] = other.address
        said = " ".join(cluster.run("n1", "doctor").output.split())
        assert f"If node {task.host.name} dies, blog stops: the volume b is only on" in said
        assert (
            f"If node {other.name} dies, blog stops: the name blog.example.com leads only" in said
        )
        address = f"swarm.public-address={other.address}"
        cluster.require("n1", f"node update --label-add {address} {other.name}")
        cluster.require(
            "n1", f"node update --label-add swarm.public-address=192.0.2.9 {task.host.name}"
        )
        cluster.require("n1", "proxy enable --dns-name '*.example.com'")
        assert "blog fails over" in cluster.require("n1", f"simulate --kill {other.name}")
