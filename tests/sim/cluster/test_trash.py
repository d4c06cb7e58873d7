"""Removed volumes go into the trash and come back, in a cluster of real daemons."""

import json
import re
from pathlib import Path

import pytest

from proto.objects import LocalVolume, RemovalReason, TrashedVolume, VolumeContent
from worker.diskspace import TRASH_RESERVES, low_bytes, reserve_bytes

from . import faults
from .client import run_command
from .cluster import open_cluster
from .play import Player

_CREATE = "service create -d --no-resolve-image --constraint node.hostname==n2 --name"


@pytest.fixture
def cluster():
    """The service db has written to its volume `rows` on the worker n2."""
    with open_cluster(1) as cluster:
        Player(cluster).perform("cluster 1 1")
        cluster.require("n1", f"{_CREATE} db --mount source=rows,target=/rows web:1")
        cluster.wait(5)
        locate(cluster, "rows").write_text("orders")
        cluster.wait(15)
        yield cluster


def locate(cluster, name, host="n2"):
    """Return the path of a file in a local volume."""
    return cluster.hosts[host].config.worker_dir / "volumes" / name / "_data" / "file"


def fill(cluster, name, options="", host="n2"):
    """Create a volume that holds its name."""
    cluster.require("n1", f"volume create --node {host} {options} {name}")
    locate(cluster, name, host).write_text(name)


def list_names(cluster, host="n1"):
    """Return the names in the trash."""
    return sorted(row["Name"] for row in cluster.list(host, "volume trash ls"))


def get_row(cluster):
    """Return the leader's row of the volume `rows`."""
    (row,) = cluster.committed.table(LocalVolume).find("name", "rows")
    return row


def stop(cluster):
    """Stop the service, whose containers then go."""
    cluster.require("n1", "service scale -d db=0")
    cluster.wait(15)


def test_restored_volume_keeps_its_identity_and_the_binding_of_a_removed_service(cluster):
    """The hint of the removal is a command that works on a manager."""
    before = get_row(cluster)
    cluster.require("n1", "service rm db")
    cluster.wait(15)
    hint = re.search("swarm (volume trash restore .*)", cluster.run("n2", "volume rm rows").errors)
    cluster.wait(8)
    gone = get_row(cluster)
    assert (gone.content, gone.removal) == (VolumeContent.MISSING, RemovalReason.NAME)
    assert cluster.require("n1", hint[1]) == "rows\n"
    cluster.wait(8)
    after = get_row(cluster)
    assert (after.volume_created_at, after.content) == (
        before.volume_created_at,
        VolumeContent.DATA,
    )
    assert [(b.service_name, b.slots) for b in after.bindings] == [("db", (1,))]
    assert locate(cluster, "rows").read_text() == "orders"
    assert list(cluster.committed.table(TrashedVolume)) == []


def test_leader_learns_the_reason_of_a_purge(cluster):
    """It claims nothing about the trash."""
    stop(cluster)
    assert cluster.run("n1", "volume rm --node n2 --purge rows").errors == ""
    cluster.wait(8)
    assert (get_row(cluster).removal, list_names(cluster)) == (RemovalReason.NAME, [])


@pytest.mark.parametrize("is_cut_off", [False, True])
def test_prune_passes_over_the_volume_of_a_stopped_service(cluster, is_cut_off):
    """A node that is cut off knows that after a restart too."""
    fill(cluster, "spare")
    stop(cluster)
    if is_cut_off:
        cluster.loop.create_task(faults.isolate(cluster, 100, cluster.hosts["n2"]))
        Player(cluster).perform("after 0 kill n2 for 1")
        cluster.wait(10)
    assert cluster.require("n2", "volume ls -q -f dangling=true") == "spare\n"
    cluster.require("n2", "volume prune --all --force")
    assert (cluster.require("n2", "volume ls -q"), list_names(cluster, "n2")) == (
        "rows\n",
        ["spare"],
    )


def test_container_in_the_history_holds_no_volume(cluster):
    """Its service goes on with another one."""
    cluster.require(
        "n1", "service update -d --accept leave-data --mount-add source=new,target=/rows db"
    )
    cluster.wait(30)
    cluster.require("n2", "volume rm rows")
    assert "in use" in cluster.run("n2", "volume rm new").errors


def test_anonymous_volume_comes_back_with_a_name(cluster):
    """The list says whose it was. Only a job's goes with its task."""
    cluster.require("n1", f"{_CREATE} web --mode replicated-job --mount target=/cache web:1")
    cluster.wait(5)
    (name,) = set(cluster.require("n2", "volume ls -q").split()) - {"rows"}
    locate(cluster, name).write_text("pages")
    cluster.require("n1", "service rm web")
    cluster.wait(20)
    (row,) = cluster.list("n1", "volume trash ls")
    assert (row["Origin"], row["Reason"], row["Node"]) == (
        "service web at /cache",
        "container",
        "n2",
    )
    restored = cluster.require("n1", f"volume trash restore {row['ID']}").strip()
    cluster.require("n2", "volume prune --force")
    assert locate(cluster, restored).read_text() == "pages"


def test_restore_replaces_nothing_and_never_guesses(cluster):
    """Two removed volumes and a present one have the name."""
    for _ in range(2):
        fill(cluster, "files")
        cluster.require("n2", "volume rm files")
    fill(cluster, "files")
    assert "2 volumes named files" in cluster.run("n1", "volume trash restore files").errors
    key = cluster.require("n1", "volume trash ls -q").split()[0]
    assert "is taken" in cluster.run("n1", f"volume trash restore {key}").errors
    assert cluster.require("n1", f"volume trash restore --name copy {key}") == "copy\n"


def test_entry_expires_by_the_clusters_setting(cluster):
    """A jump of the node's clock does not count."""
    cluster.require("n1", "update --volume-trash 5m")
    fill(cluster, "files")
    cluster.require("n2", "volume rm files")
    cluster.wait(10)
    Player(cluster).perform("after 0 advance-clock n2 for 20")
    cluster.wait(240)
    assert list_names(cluster) == ["files"]
    cluster.wait(60)
    assert list_names(cluster) == []
    assert cluster.run("n1", "update --volume-trash forever").code == 1


def test_trash_gives_way_before_the_disk_is_short(cluster):
    """Not in vain, and an event says so."""
    fill(cluster, "files")
    cluster.require("n2", "volume rm files")
    cluster.hosts["n2"].free_share = 0.101
    cluster.wait(8)
    assert list_names(cluster) == ["files"]
    total = 100 << 30
    wanted = low_bytes(total) + TRASH_RESERVES * reserve_bytes(total)
    cluster.hosts["n2"].free_share = (wanted - 1) / total
    cluster.wait(60)
    assert list_names(cluster) == []
    events = cluster.require("n2", "events --since 1 --until 0s --filter event=purge")
    assert ("files" in events, "cause=disk" in events) == (True, True)
    fill(cluster, "more")
    assert "--purge" in cluster.run("n2", "volume rm more").errors


def connect(cluster, user, actions, collection):
    """Return a function that runs the commands of a new user."""
    bundle = cluster.root / f"bundle-{user}"
    for line in (
        f"user create {user}",
        f"role create {user} --action {','.join(f'volume.{verb}' for verb in actions.split())}",
        f"grant create --subject {user} --role {user} --collection {collection}",
        f"client create {user} --user {user} -o {bundle}",
    ):
        cluster.require("n1", line)
    return lambda line: run_command(cluster.loop, cluster.hosts["n1"], line, bundle)


def test_trash_is_seen_only_by_the_volumes_own_collection(cluster):
    """A later collection with the same path is another one, and never gets the data."""
    cluster.require("n1", "collection create /Shared/team")
    run = connect(cluster, "anna", "list create remove", "/Shared/team")
    fill(cluster, "ours", "--collection /Shared/team")
    fill(cluster, "theirs")
    cluster.require("n2", "volume rm theirs")
    assert "volume.purge" in run("volume rm --node n2 --purge ours").errors
    assert run("volume rm --node n2 ours").code == 0
    assert run("volume trash ls --format {{.Name}}").output == "ours\n"
    assert "has no volume" in run("volume trash restore theirs").errors
    assert "volume.purge" in run("volume trash purge -f ours").errors
    assert run("volume trash restore ours").output == "ours\n"
    cluster.require("n2", "volume rm ours")
    cluster.wait(5)
    cluster.require("n1", "collection rm /Shared/team")
    cluster.require("n1", "collection create /Shared/team")
    run = connect(cluster, "bert", "list create purge", "/Shared/team")
    assert run("volume trash ls -q").output == ""
    assert "has no volume" in run("volume trash restore ours").errors
    cluster.require("n1", "volume trash restore ours")
    assert json.loads(cluster.require("n2", "volume inspect ours"))[0]["Collection"] == "/Shared"


@pytest.fixture
def replicated():
    """The volume `big` has data and a snapshot, its owner is n2, and n3 has a copy."""
    with open_cluster(1) as cluster:
        Player(cluster).perform("cluster 1 2 replica")
        cluster.require("n1", "node update --availability pause n1")
        cluster.require("n1", "volume create -d replicated -o size=256M big")
        cluster.wait(10)
        cluster.require("n1", "volume migrate big n2")
        find_live(cluster, "n2").write_text("orders")
        cluster.require("n1", "volume snapshot create big before")
        cluster.wait(15)
        yield cluster


def find_live(cluster, host):
    """Return the path of a file in the owner's copy of `big`."""
    return Path(json.loads(cluster.require(host, "volume inspect big"))[0]["Mountpoint"], "file")


def test_replicated_volume_comes_back_with_its_snapshots_and_copies(replicated):
    """Its other copy leaves the trash."""
    (before,) = json.loads(replicated.require("n1", "volume inspect big"))
    hint = re.search(
        "swarm (volume trash restore .*)", replicated.run("n1", "volume rm big").errors
    )
    assert [row["Node"] for row in replicated.list("n1", "volume trash ls")] == ["n2,n3"]
    replicated.require("n1", hint[1])
    replicated.wait(20)
    (after,) = json.loads(replicated.require("n1", "volume inspect big"))
    assert (after["CreatedAt"], after["Options"]) == (before["CreatedAt"], before["Options"])
    assert [copy["State"] for copy in after["Status"]["Copies"]] == ["ready", "ready"]
    assert replicated.require("n1", "volume snapshot ls -q big") == "before\n"
    assert (find_live(replicated, "n2").read_text(), list_names(replicated)) == ("orders", [])


def test_copy_of_a_standby_is_restored_only_by_its_node(replicated):
    """It may lack the last writes."""
    replicated.require("n1", "volume rm big")
    replicated.wait(10)
    Player(replicated).perform("after 0 unplug n2 for 300")
    replicated.wait(30)
    assert "add --node n3" in replicated.run("n1", "volume trash restore big").errors
    replicated.require("n1", "volume trash restore --node n3 big")
    assert find_live(replicated, "n3").read_text() == "orders"


def test_purged_replicated_volume_leaves_no_copy(replicated):
    """The trash is skipped."""
    assert replicated.run("n1", "volume rm --purge big").errors == ""
    replicated.wait(10)
    assert list_names(replicated) == []


@pytest.mark.parametrize("holds_space", [False, True])
def test_newest_rollback_point_gives_way_only_for_space_and_with_an_alert(replicated, holds_space):
    """The older snapshot goes in any case. The next update ends the alert."""
    replicated.require("n1", f"{_CREATE} app --mount source=big,target=/rows web:1")
    for version in (1, 2):
        replicated.wait(20)
        replicated.require("n1", f"service update -d --env-add VERSION={version} app")
    replicated.wait(20)
    if holds_space:
        find_live(replicated, "n2").write_text("migrated")
    full = replicated.features["replica"]._btrfs.full
    full.append(find_live(replicated, "n2").parents[2])
    replicated.wait(20)
    full.clear()
    replicated.wait(60)

    def list_rules():
        return [row["Rule"] for row in replicated.list("n1", "alert ls") if "big" in row["Summary"]]

    kinds = [row["Kind"] for row in replicated.list("n1", "volume snapshot ls big")]
    assert kinds.count("update") == int(not holds_space)
    assert list_rules() == ["volume-rollback-lost"] * holds_space
    replicated.require("n1", "service update -d --env-add VERSION=3 app")
    replicated.wait(180)
    assert list_rules() == []


def test_removal_names_the_backups_which_go_on_after_a_restore():
    """The volume has one list of backups, from before and after."""
    with open_cluster(1) as cluster:
        Player(cluster).perform("cluster 1 1 backup")
        cluster.require("n1", f"{_CREATE} db --mount source=rows,target=/rows web:1")
        cluster.wait(5)
        locate(cluster, "rows").write_text("orders")
        cluster.require("n1", "volume backup rows")
        stop(cluster)
        assert "swarm volume backups rows" in cluster.run("n1", "volume rm --node n2 rows").errors
        cluster.wait(120)
        cluster.require("n1", "volume trash restore rows")
        cluster.require("n1", "service scale -d db=1")
        cluster.wait(30)
        cluster.require("n1", "volume backup rows")
        (row,) = (row for row in cluster.list("n1", "volume backups") if "rows" in row.values())
        assert "removed" not in row.values()
        assert len(cluster.list("n1", "volume backups rows")) >= 2
