"""The commands that a wait for a missing volume names work, and `keep` notices undone fixes."""

import re
import shutil

import pytest

from manager.control.consequences.constraints import plan_homes
from manager.store.volumes import missing
from scheduler.filters import is_only_kept
from tests.support.planting import plant_mistake
from worker.trash.store import Trash
from worker.volume.store import VolumeStore

from .cluster import open_cluster
from .data.journal import read_rows
from .kernel import DATA_FILE
from .play import Player, play

_DATA = "keep_data"
_SEED_WITH_TARGET = 4


def list_commands(cluster, service):
    """Return the commands in the errors of a service's tasks."""
    errors = cluster.require("n1", f"service ps --no-trunc {service}")
    return re.findall(r"`swarm ([^`]+)`", errors)


def find_directory(cluster):
    """Return the directory of the volume that the database has now."""
    (container,) = cluster.list_running("keep_db")
    (source,) = (mount.source for mount in container.config.mounts if mount.target == "/keep")
    return cluster.root.joinpath(source).parent


def perform(player, *lines):
    """Play lines of the feature `keep`."""
    for line in lines:
        player.perform(f"keep n1 {line}")


@pytest.fixture
def story():
    """A cluster of three nodes with a backup target, and the player of its story."""
    with open_cluster(_SEED_WITH_TARGET) as cluster:
        player = Player(cluster)
        player.perform("cluster 1 2 keep")
        perform(player, "scale rm")
        yield cluster, player


def test_node_creates_no_volume_before_the_leader_knows_of_its_loss(story):
    """The task is placed at once, and the node reports the loss a moment later."""
    cluster, player = story
    directory = find_directory(cluster)
    rows = read_rows(directory)
    perform(player, f"back-up {_DATA}", f"boot-without {_DATA}", "rest", "rest")
    assert (directory.exists(), cluster.list_running("keep_db")) == (False, [])
    restore, empty = list_commands(cluster, "keep_db")
    cluster.wait(60)
    for line in ("doctor", "alert ls --format json"):
        said = " ".join(cluster.run("n1", line).output.split())
        assert restore in said
        assert empty in said
    cluster.require("n1", restore)
    cluster.wait(10)
    assert rows < read_rows(find_directory(cluster))


def test_task_starts_when_its_volume_is_mounted_again(story):
    """The node's digest is then that of before."""
    cluster, player = story
    perform(player, f"back-up {_DATA}", "stop", "rest", "rest", f"unmount {_DATA}", "start")
    perform(player, "mount", "rest")
    assert len(cluster.list_running("keep_db")) == 1


@pytest.mark.parametrize("choice", ["restore", "empty"])
def test_source_of_a_move_stands_in_for_a_removed_node(story, choice):
    """The copy is renamed, or else left as it is."""
    cluster, player = story
    source = cluster.list_running("keep_db")[0].host.name
    rows, other = read_rows(find_directory(cluster)), "n2" if source == "n3" else "n3"
    perform(player, f"migrate {_DATA} {other}", "rest", f"remove-node {_DATA}")
    *_, restore, empty = list_commands(cluster, "keep_db")
    assert restore == f"volume recover --from {source} {_DATA}"
    player._cluster.features["keep"]._journal.excused.add(_DATA)
    cluster.require("n1", restore if choice == "restore" else empty)
    cluster.wait(10)
    assert (rows <= read_rows(find_directory(cluster))) == (choice == "restore")
    assert "is missing" in cluster.run("n1", empty).errors


def lose_replicated(cluster, loss, copies):
    """Take a volume's owner or its copy away, and return the commands that the alert names."""
    Player(cluster).perform("cluster 1 3 replica backup")
    cluster.require("n1", "stack rm replica backup")
    cluster.require("n1", f"volume create -d replicated -o size=256M -o copies={copies} rows")
    options = "--constraint node.role==worker --mount source=rows,target=/keep"
    cluster.require("n1", f"service create -d --no-resolve-image --name keep_db {options} web:1")
    cluster.wait(10)
    (find_directory(cluster) / "_data" / DATA_FILE).write_text("orders")
    cluster.require("n1", "volume backup rows")
    cluster.wait(40)
    assert "is not missing" in cluster.run("n1", "volume recover --empty rows").errors
    host = cluster.list_running("keep_db")[0].host
    with cluster.disturb("unplug", [host]):
        host.kill(is_power_lost=True)
        if loss == "node":
            cluster.require("n1", f"node rm --force {host.name}")
        else:
            shutil.rmtree(host.config.state_dir / "replicas")
            host.start()
    cluster.wait(60)
    assert cluster.list_running("keep_db") == []
    (alert,) = (
        row for row in cluster.list("n1", "alert ls") if row["Rule"] == "volume-unavailable"
    )
    return re.findall(r"`swarm ([^`]+)`", alert["Advice"])


@pytest.mark.parametrize(("copies", "choice"), [(1, "restore"), (2, "promote"), (2, "recover")])
def test_replicated_volume_waits_after_the_removal_of_its_owner(copies, choice):
    """Its data is in a backup, or with a standby."""
    with open_cluster(1) as cluster:
        commands = lose_replicated(cluster, "node", copies)
        assert list_commands(cluster, "keep_db") == commands
        (command,) = (command for command in commands if command.split()[1] == choice)
        cluster.require("n1", command, "y")
        cluster.wait(30)
        assert read_rows(find_directory(cluster)) == (set() if choice == "recover" else {"orders"})


def test_replicated_volume_whose_only_copy_is_deleted_is_restored():
    """It needs an empty volume to restore into."""
    with open_cluster(1) as cluster:
        commands = lose_replicated(cluster, "directory", 1)
        for line in ("service stop keep_db", *commands, "service start keep_db"):
            cluster.require("n1", line)
        assert read_rows(find_directory(cluster)) == {"orders"}


_UNDONE = {
    "the trash": (
        (Trash.put, "is_kept=not is_purged and", "is_kept=False and"),
        (4, "stop", f"rm {_DATA}"),
        "an acknowledged write is lost",
    ),
    "the wait after a prune": (
        (missing.is_given_up, "row.removal is RemovalReason.NAME", "True"),
        (4, "scale 1", "rest", "prune keep-shard-2", "scale 2", "rest"),
        "a task starts without its data",
    ),
    "the wait after node rm": (
        (missing.is_gone, " or row.node_id not in view.nodes", ""),
        (4, f"migrate {_DATA} n2", "rest", f"migrate {_DATA} n3", "rest", f"remove-node {_DATA}"),
        "a task starts without its data",
    ),
    "the node's wait": (
        (VolumeStore.exists, "return ", "return True or "),
        (4, f"back-up {_DATA}", f"boot-without {_DATA}", "rest", "rest"),
        "a task starts without its data",
    ),
    "the move after a constraint": (
        (plan_homes, "if not filled:", "if True:"),
        (4, "deploy db n2", "rest", "rest", "deploy db n3", "rest", "rest"),
        "a task starts without its data",
    ),
    "the stay at a join": (
        (is_only_kept, "return is_kept", "return False"),
        (0, "join"),
        "a join stops a database",
    ),
}
"""By fix: a mistake that undoes it, a seed with the lines of `keep`, and the failure."""


@pytest.mark.parametrize("fix", _UNDONE)
def test_story_fails_if_a_fix_is_undone(fix):
    """And it passes with the fix."""
    mistake, (seed, *lines), failure = _UNDONE[fix]
    story = ["cluster 1 2 keep", *(f"keep n1 {line}" for line in lines)]
    assert play(seed, story).failure == ""
    with plant_mistake(*mistake):
        assert play(seed, story).kind == failure
