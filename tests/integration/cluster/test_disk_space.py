"""A manager and a worker on small disks: what they report, what they remove, and what stays."""

import contextlib
import json
import os
from functools import partial
from urllib.parse import quote

import pytest

from tests.integration.access.teams import SHOP, user
from tests.integration.cluster.conftest import _eventually as eventually
from tests.support.bundles import Bundle
from tests.support.smalldisks import (
    MIB,
    REGISTRY,
    Releases,
    free_bytes,
    list_images,
    measure_disks,
    shrink_disk,
)

pytestmark = pytest.mark.long

NODES = ("m1", "w1")
DISK_BYTES = 400 * MIB
QUICK = ("--quiet", "--init", "--update-monitor", "1ms")


@pytest.fixture(scope="module")
def cluster(make_cluster, rootfs):
    """The lab, with the image web:1 in its store."""
    made = make_cluster("space", 1, 1, is_formed=True)
    for node in NODES:
        shrink_disk(made, node, DISK_BYTES)
    made.docker("m1", "import", rootfs, "web:1")
    made.swarm("m1", "image", "publish", "web:1")
    return made


@contextlib.contextmanager
def filled(cluster, node, left_bytes):
    """Fill a node's disk by a volume, which must survive that."""
    cluster.docker(node, "volume", "create", "filler")
    file = cluster.api(node, "GET", "/volumes/filler")["Mountpoint"] + "/data"
    cluster.host(node).exec("fallocate", "-l", str(free_bytes(cluster, node) - left_bytes), file)
    try:
        yield
    finally:
        cluster.host(node).exec("rm", file)


def build(cluster, folder, *flags, check=True):
    """Build a new image on the manager; return the command's result."""
    (folder / "Dockerfile").write_text("FROM web:1\nCOPY data /\n")
    (folder / "data").write_bytes(os.urandom(MIB))
    return cluster.swarm("m1", "build", "--quiet", *flags, folder, check=check)


@pytest.mark.capability("disk space")
def test_a_full_disk_is_reported_with_what_takes_it(cluster, tmp_path):
    """By the error of a build, doctor, info, and system df, which accounts for the whole disk."""
    with filled(cluster, "m1", 20 * MIB):
        error = build(cluster, tmp_path, check=False).stderr
        assert "no space left on device" in error
        assert "most is taken by volumes (" in error
        assert "filler" not in error
        doctor = cluster.swarm("m1", "doctor", check=False)
        (failure,) = (line for line in doctor.stdout.splitlines() if line.startswith("failure"))
        assert (doctor.returncode, "volume filler" in failure) == (2, True)
        assert "WARNING: the disk of" in cluster.swarm("m1", "info").stderr
        rows = measure_disks(cluster)
        assert {node: row["State"] for node, row in rows.items()} == {"m1": "full", "w1": ""}
        assert rows["m1"]["Largest"][0]["Name"] == "volume filler"
        assert all(row["Outside"] < MIB for row in rows.values())
        assert "volume filler" in cluster.swarm("m1", "system", "df").stdout
    assert cluster.swarm("w1", "system", "df").stdout.startswith("w1: ")
    assert cluster.api("m1", "GET", "/info")["Warnings"] is None
    build(cluster, tmp_path)


def test_a_log_without_a_limit_is_cut_before_builds_are_rejected(cluster, tmp_path, eventually):
    """The program writes more than the disk has left above its reserve."""
    script = "yes $(printf %01000d 1) | head -n 70000; touch /done; while echo; do sleep 1; done"
    with filled(cluster, "m1", 100 * MIB):
        run = ("run", "-d", "--name", "chatty", "--log-opt", "max-size=-1", "web:1")
        cluster.docker("m1", *run, "sh", "-c", script)
        eventually(lambda: "/done" in cluster.docker("m1", "diff", "chatty").stdout)
        eventually(lambda: free_bytes(cluster, "m1") > 50 * MIB)
        build(cluster, tmp_path)
        cluster.docker("m1", "rm", "--force", "chatty")


def test_pressure_removes_only_what_nothing_needs(cluster, tmp_path, eventually):
    """A worker removes nothing while it is cut off, and a manager removes its build cache."""
    releases = Releases()
    ids = {tag: releases.add(tag) for tag in ("unused", "pulled", "tagged", "run", "kept", "now")}
    app, on_worker = f"{REGISTRY}/app", ("--constraint", "node.hostname==w1")
    cluster.swarm("m1", "update", "--task-history-limit", "1")
    with releases.serve_on(cluster, NODES):
        for tag in ("unused", "pulled", "tagged", "run", "kept"):
            cluster.swarm(
                "m1", "service", "create", *QUICK, *on_worker, "--name", tag, f"{app}:{tag}"
            )
        cluster.swarm("m1", "service", "update", "--quiet", "--image", f"{app}:now", "kept")
        cluster.swarm("m1", "service", "scale", "--detach", "kept=0")
        cluster.docker("w1", "pull", f"{app}:pulled")
    cluster.docker("w1", "tag", ids["tagged"], "mine:1")
    cluster.docker("w1", "create", "--name", "stopped", ids["run"])
    cluster.swarm("m1", "service", "rm", "unused", "pulled", "tagged", "run")
    eventually(lambda: len(cluster.api("w1", "GET", "/containers/json?all=1")) == 1)
    replaced, built = (
        build(cluster, tmp_path, "--local", "-t", "a:1").stdout.strip() for _ in "ab"
    )
    unnamed = build(cluster, tmp_path).stdout.strip()

    with cluster.patience(), filled(cluster, "m1", 65 * MIB), filled(cluster, "w1", 65 * MIB):
        cluster.lab.cut("w1")
        eventually(lambda: "unused_images_kept" in cluster.host("w1").log.read_text())
        assert list_images(cluster, "w1") >= set(ids.values())
        cluster.lab.heal()
        eventually(lambda: ids["unused"] not in list_images(cluster, "w1"))
        eventually(lambda: replaced not in list_images(cluster, "m1"))
        assert cluster.api("m1", "GET", "/build/v1/cache") == []
    assert list_images(cluster, "w1") >= set(ids.values()) - {ids["unused"]}
    assert list_images(cluster, "m1") >= {built, unnamed}
    cluster.swarm("m1", "service", "rm", "kept")
    cluster.docker("w1", "rm", "stopped")


def test_every_prune_works_on_another_node(cluster, rootfs):
    """The manager's own objects, and the cluster's networks, stay."""
    cluster.swarm("m1", "network", "create", "--driver", "overlay", "shared")
    for node in NODES:
        cluster.docker(node, "import", "--message", "old", rootfs, "old:1")
        cluster.docker(node, "create", "--name", "old", "old:1", "true")
        cluster.docker(node, "network", "create", "old")
        cluster.docker(node, "volume", "create", "old")
    for prune in ("container", "image --all", "network", "volume --all", "builder"):
        kind, *flags = prune.split()
        cluster.swarm("m1", kind, "prune", "--force", "--node", "w1", *flags)
    for kind, name in (
        ("container", "old"),
        ("image", "old:1"),
        ("network", "old"),
        ("volume", "old"),
    ):
        codes = [cluster.docker(n, kind, "inspect", name, check=False).returncode for n in NODES]
        assert codes == [0, 1], kind
    cluster.docker("m1", "network", "rm", "shared")


def test_names_of_the_store_expire(cluster, tmp_path, eventually):
    """By a rule or a prune, unless a service runs them; the builder's copy follows."""

    def list_names():
        rows = cluster.api("m1", "GET", "/imagestore/v1/images")
        return sorted(name for row in rows for name in row["Names"])

    ids = [build(cluster, tmp_path, "-t", f"shop:{i}").stdout.strip() for i in range(5)]
    cluster.swarm("m1", "service", "create", "--detach", "--replicas", "0", "shop:0")
    cluster.swarm("m1", "image", "rm", "--cluster", "shop:1")
    with filled(cluster, "m1", 60 * MIB):
        cluster.swarm("m1", "image", "retention", "set", "--keep", "names=shop:*,last=2")
        assert cluster.swarm("m1", "image", "retention", "ls").stdout.split()[-2:] == [
            "shop:*",
            "2",
        ]
        eventually(lambda: list_names() == ["shop:0", "shop:3", "shop:4", "web:1"])
        prune = ("image", "prune", "--cluster", "--all", "--force", "--filter")
        assert cluster.swarm("m1", *prune, "until=1h").stdout == ""
        assert cluster.swarm("m1", *prune, "reference=shop:[03]").stdout == "Untagged: shop:3\n"
        eventually(lambda: list_images(cluster, "m1").isdisjoint(ids[2:4]))
    assert list_images(cluster, "m1") >= {ids[0], ids[1], ids[4]}


def test_a_user_prunes_only_the_teams_own(cluster, rootfs):
    """On another node and in the store; the disk's usage and the rules are for administrators."""
    cluster.swarm("m1", "collection", "create", SHOP)
    user(cluster, "alice", "restricted-control", SHOP)
    cluster.docker("w1", "import", "--message", "theirs", rootfs, "theirs:1")
    cluster.docker("w1", "network", "create", "theirs")
    releases, in_shop = Releases(), ("--collection", SHOP)
    hers = releases.add("1")
    with releases.serve_on(cluster, ("w1",)):
        create = ("container", "create", "--node", "w1", *in_shop, "--name", "hers")
        cluster.swarm("m1", *create, f"{REGISTRY}/hers:1")
    cluster.docker("w1", "rm", "hers")
    assert hers in list_images(cluster, "w1")
    cluster.swarm("m1", "image", "tag", *in_shop, "web:1", "hers:1")
    cluster.swarm("m1", "image", "publish", *in_shop, "hers:1")
    ask = partial(Bundle(cluster.lab.data / "bundle-alice").ask, cluster.host("m1"))

    assert ask("GET", "/disk/v1?node=w1")[0] == 403
    assert ask("PUT", "/imagestore/v1/retention", {"Retention": []})[0] == 403
    assert ask("POST", "/imagestore/v1/unneeded", [])[0] == 403
    assert json.loads(ask("POST", "/imagestore/v1/prune")[1]) == {"NamesDeleted": ["hers:1"]}
    assert json.loads(ask("POST", "/networks/v1/prune?node=w1")[1]) == {"NetworksDeleted": None}
    everything = quote('{"dangling":["false"]}')
    assert ask("POST", f"/images/prune?node=w1&filters={everything}")[0] == 200
    assert hers not in list_images(cluster, "w1")
    cluster.docker("w1", "image", "inspect", "theirs:1")


def test_kept_logs_give_way_before_the_trash(cluster):
    """The disk drops below both thresholds at once, and the logs alone make up for that."""

    def list_kept():
        return cluster.api("m1", "GET", "/logs/v1/tasks?service=chatty")["Tasks"]

    cluster.swarm("w1", "volume", "create", "spare")
    cluster.host("w1").exec(
        "touch", cluster.api("w1", "GET", "/volumes/spare")["Mountpoint"] + "/a"
    )
    cluster.swarm("w1", "volume", "rm", "spare")
    cluster.swarm(
        *("m1", "service", "create", "--name=chatty", "--mode=replicated-job", "--quiet"),
        *("--constraint=node.role==worker", "web:1", "seq", "500000"),
    )
    cluster.swarm("m1", "service", "rm", "chatty")
    eventually(lambda: not cluster.docker("w1", "ps", "-aqf", "name=chatty").stdout)
    assert [task["Size"] > 20 * MIB for task in list_kept()] == [True]
    assert "logs of removed tasks" in json.dumps(measure_disks(cluster)["w1"]["Largest"])
    with filled(cluster, "w1", 75 * MIB):
        eventually(lambda: not list_kept())
        assert "spare" in cluster.swarm("w1", "volume", "trash", "ls").stdout


def test_removal_that_the_trash_cannot_keep_needs_purge(cluster):
    """Docker's client is not refused, and a volume that would not end the shortage stays."""
    for name in ("ours", "dockers"):
        cluster.swarm("w1", "volume", "create", name)
        path = cluster.api("w1", "GET", f"/volumes/{name}")["Mountpoint"]
        cluster.host("w1").exec("touch", f"{path}/a")
    with filled(cluster, "w1", 60 * MIB):
        assert "--purge" in cluster.swarm("w1", "volume", "rm", "ours", check=False).stderr
        assert cluster.api("m1", "GET", "/volumes/v1/trash?node=w1")["KeptSeconds"] == 0
        cluster.docker("w1", "volume", "rm", "dockers")
        cluster.swarm("w1", "volume", "rm", "--purge", "ours")
    cluster.swarm("w1", "volume", "trash", "restore", "dockers")
