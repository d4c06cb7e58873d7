"""The trash of volumes, with real containers, copies and power cuts."""

import fcntl
import os
import random
import re
import struct
import threading
import time

import pytest

from proto.objects import RemovalReason
from tests.integration.backups.conftest import (
    create_service,
    find_content,
    list_running,
    run_cluster,
    wait_for,
)
from tests.integration.cluster.test_full_disk import MOUNTS, MOVE
from tests.integration.replication.conftest import (
    OPTIONS,
    inspect_volume,
    run_in_task,
    wait_for_copies,
)
from tests.integration.replication.images import run, with_own_mounts
from tests.support import needs
from tests.support.repetitions import choose_cases
from worker.trash.store import Trash
from worker.volume.store import VolumeStore

pytestmark = pytest.mark.integration

_SHUTDOWN, _WITHOUT_FLUSH = 0x8004587D, 2


@pytest.fixture(scope="module")
def cluster():
    """One manager and one worker."""
    needs.root()
    with run_cluster("trash", 1, 1) as found:
        yield found


def list_trash(cluster):
    """Return the trash of all nodes."""
    return cluster.api("m1", "GET", "/volumes/v1/trash")["Volumes"]


def stop(cluster, service):
    """Stop a service, and wait for the end of its containers."""
    cluster.swarm("m1", "service", "scale", "--detach", f"{service}=0")
    wait_for(lambda: not list_running(cluster, service), f"{service} stops")


@pytest.mark.capability("the trash of volumes")
def test_stopped_database_survives_a_prune_and_a_removal(cluster):
    """The command that the removal prints brings the data back to the service."""
    create_service(cluster, "db", "w1")
    run_in_task(cluster, "db", "echo orders > /data/rows")
    stop(cluster, "db")
    wait_for(lambda: not cluster.api("w1", "GET", "/containers/json"), "the container ends")
    assert "db" not in cluster.swarm("w1", "volume", "prune", "--all", "--force").stdout
    hint = cluster.swarm("m1", "volume", "rm", "--node", "w1", "db").stderr
    assert cluster.api("w1", "GET", "/volumes")["Volumes"] == []
    cluster.swarm("m1", *hint.partition("run: swarm ")[2].split())
    cluster.swarm("m1", "service", "scale", "--detach", "db=1")
    assert run_in_task(cluster, "db", "cat /data/rows") == "orders"


def test_anonymous_volume_of_a_container_is_kept_unless_it_ran_with_rm(cluster):
    """`container rm --volumes` says how to get it back."""
    arguments = ("--volume", "/cache", "web:1", "touch", "/cache/page")
    cluster.swarm("m1", "container", "run", "--rm", "--name", "brief", *arguments)
    cluster.swarm("m1", "container", "run", "--name", "wiki", *arguments)
    hint = cluster.swarm("m1", "container", "rm", "--volumes", "wiki").stderr
    assert [row["Origin"] for row in list_trash(cluster) if row["Origin"]] == [
        "container wiki at /cache"
    ]
    name = cluster.swarm("m1", *hint.partition("run: swarm ")[2].split()).stdout.strip()
    assert (find_content(cluster, "m1", name) / "page").exists()


def test_creation_warns_of_an_images_volume_below_a_named_mount(cluster, tmp_path):
    """A mount at exactly that path is right. The data outlives the service anyway."""
    (tmp_path / "Dockerfile").write_text("FROM web:1\nVOLUME /srv/data\n")
    cluster.swarm("m1", "build", "-t", "nested:1", tmp_path)

    def create(name, target):
        options = ("--detach", "--init", "--name", name, "--mount", f"src={name},dst={target}")
        return cluster.swarm("m1", "service", "create", *options, "nested:1").stderr

    assert "mount above at /srv/data" in create("above", "/srv")
    assert "VOLUME" not in create("exact", "/srv/data")
    said = cluster.swarm("m1", "container", "create", "--volume", "own:/srv", "nested:1").stderr
    assert "mount own at /srv/data" in said
    run_in_task(cluster, "above", "echo orders > /srv/data/rows")
    cluster.swarm("m1", "service", "rm", "above", "exact")
    create("above", "/srv")
    assert run_in_task(cluster, "above", "cat /srv/data/rows").strip() == "orders"


@pytest.mark.long
def test_replicated_volume_comes_back_after_a_power_cut(cluster):
    """Its owner loses power at once after the removal."""
    needs.program("btrfs")
    cluster.swarm("m1", "volume", "create", "--driver", "replicated", *OPTIONS, "shop")
    wait_for_copies(cluster, "shop")  # The service's constraint allows no new copy on m1.
    create_service(cluster, "shop", "w1")
    run_in_task(cluster, "shop", "echo orders > /data/rows")
    cluster.swarm("m1", "volume", "snapshot", "create", "shop", "before")
    wait_for_copies(cluster, "shop")
    cluster.swarm("m1", "service", "rm", "shop")
    cluster.swarm("m1", "volume", "rm", "shop")
    cluster.lab.kill("w1")
    cluster.lab.start("w1")
    wait_for(lambda: ["w1", "m1"] in [row["Nodes"] for row in list_trash(cluster)], "both copies")
    cluster.swarm("m1", "volume", "trash", "restore", "shop")
    create_service(cluster, "shop", "")
    assert run_in_task(cluster, "shop", "cat /data/rows") == "orders"
    assert sorted(wait_for_copies(cluster, "shop")) == ["m1", "w1"]
    assert "before" in cluster.swarm("m1", "volume", "snapshot", "ls", "-q", "shop").stdout.split()


@pytest.mark.repeated
@pytest.mark.long
@pytest.mark.parametrize("seed", choose_cases(range(2), range(12)))
def test_power_cut_during_removals_and_restores_loses_no_volume(cluster, seed):
    """Each volume is in place or in the trash afterwards, once, and whole."""
    names = [f"cut{seed}-{i}" for i in range(4)]
    for name in names:
        cluster.api("w1", "POST", "/volumes/create", {"Name": name})
        (find_content(cluster, "w1", name) / "rows").write_text(name)
    busy, errors = threading.Event(), []

    def repeat(name):
        try:
            while True:
                cluster.api("w1", "DELETE", f"/volumes/{name}")
                cluster.api("w1", "POST", "/volumes/v1/trash/restore", {"Volume": name})
                busy.set()
        except Exception as error:  # noqa: BLE001 -- the cut breaks a connection in any way
            errors.append((time.monotonic(), error))

    threads = [threading.Thread(target=repeat, args=(name,)) for name in names]
    for thread in threads:
        thread.start()
    assert busy.wait(60)
    time.sleep(random.Random(seed).uniform(0, 0.3))
    cut_at = time.monotonic()
    cluster.lab.kill("w1")
    for thread in threads:
        thread.join()
    cluster.lab.start("w1")
    assert [error for at, error in errors if at < cut_at] == []
    for row in cluster.api("w1", "GET", "/volumes/v1/trash")["Volumes"]:
        if row["Name"] in names:
            cluster.api("w1", "POST", "/volumes/v1/trash/restore", {"Volume": row["ID"]})
    assert [(find_content(cluster, "w1", name) / "rows").read_text() for name in names] == names


@pytest.mark.long
def test_trash_gives_way_on_a_small_disk():
    """First to a replicated volume, but not to one that is too large, and then to a full disk."""
    needs.root()
    needs.program("btrfs")
    with run_cluster("small", 1, 0) as cluster:

        def run_script(script):
            done = cluster.host("m1").exec("sh", "-c", script, "sh", str(cluster.host("m1").state))
            return done.stdout

        def list_names():
            return [row["Name"] for row in list_trash(cluster)]

        cluster.lab.kill_daemon("m1", "TERM")
        run_script(MOVE.format(mount=MOUNTS["ext4"].format(bytes=1500 << 20)))
        cluster.lab.start("m1")
        for name, size in (("older", "800M"), ("newer", "50M")):
            cluster.swarm("m1", "volume", "create", name)
            run_script(f'fallocate -l {size} "$1/worker/volumes/{name}/_data/file"')
            cluster.swarm("m1", "volume", "rm", name)
        create = ("m1", "volume", "create", "-d", "replicated", "-o", "copies=1", "-o")
        cluster.swarm(*create, "size=2G", "huge")
        wait_for(lambda: "too little" in str(inspect_volume(cluster, "huge")), "a refusal")
        assert list_names() == ["newer", "older"]
        cluster.swarm("m1", "volume", "rm", "huge")
        cluster.swarm(*create, "size=600M", "fitting")
        wait_for_copies(cluster, "fitting")
        assert list_names() == ["newer"]
        run_script('fallocate -l 550M "$1/filler"')
        wait_for(lambda: not list_names(), "the trash gives way")
        events = cluster.swarm(
            "m1", "events", "--since=1", "--until=0s", "-f", "event=purge"
        ).stdout
        assert re.findall(r"cause=(\w+)", events) == ["request", "disk"]


@pytest.mark.long
@with_own_mounts
def test_each_step_survives_the_loss_of_unsynced_writes(tmp_path):
    """An ext4 in a file is shut down without a flush, which the lab's power cuts do not do."""
    image, disk = tmp_path / "disk.img", tmp_path / "disk"
    disk.mkdir()
    run("mkfs.ext4", "-q", image, "64M")

    def cut_power():
        descriptor = os.open(disk, os.O_RDONLY)
        fcntl.ioctl(descriptor, _SHUTDOWN, struct.pack("I", _WITHOUT_FLUSH))
        os.close(descriptor)
        run("umount", disk)
        run("mount", "-o", "loop,commit=600", image, disk)
        entries = Trash(volumes).list_entries()
        return volumes.list_names(), [entry.name for entry in entries if entry.is_kept]

    run("mount", "-o", "loop,commit=600", image, disk)
    try:
        trash = Trash(volumes := VolumeStore(disk))
        (disk / volumes.create("db", now=1.0).path / "rows").write_text("orders")
        run("sync", "--file-system", disk)
        trash.put("db", RemovalReason.NAME)
        assert cut_power() == (["db"], [])
        trash.finish(entry := trash.put("db", RemovalReason.NAME))
        assert cut_power() == ([], ["db"])
        trash.restore(entry, "copy", "/")
        assert cut_power() == (["copy"], [])
        assert (disk / volumes.inspect("copy").path / "rows").read_text() == "orders"
    finally:
        run("umount", disk)
