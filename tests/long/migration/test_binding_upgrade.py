"""Upgrades a cluster of 0.2.0 with volumes of every kind. The tests build on each other."""

import subprocess

import pytest

from lab.image import make_web_archive
from proto.levels import FEATURE_LEVEL
from tests.integration.backups.conftest import (
    find_content,
    list_running,
    set_directory_target,
    wait_for,
)
from tests.integration.backups.test_bindings import list_volumes
from tests.integration.replication.conftest import OPTIONS, run_in_task, wait_for_copies
from tests.long.migration.test_upgrade import PRESENT, has_risen, prepare_downgrade, using
from tests.support.packages import PACKAGES, ROOT

RELEASE = "de41b6a1"
# Each service with its volume and node. Its data is these two words.
SERVICES = {
    "app": ("shared", "w1"),
    "worker": ("shared", "w1"),
    "left": ("split", "w1"),
    "right": ("split", "w2"),
    "moved": ("pages", "w2"),
    "stopped": ("resting", "w2"),
    "removed": ("orphan", "w2"),
    "db": ("rows", ""),
}


def create(cluster, name, volume, node=""):
    """Run a service."""
    cluster.swarm(
        *("m1", "service", "create", "-d", "--init", "--name", name, "--no-resolve-image"),
        *(("--constraint", f"node.hostname=={node}") if node else ()),
        *("--mount", f"source={volume},target=/data", "web:1"),
    )


def replace_task(cluster, name, *options):
    """Update a service, and wait for its new task."""
    old = list_running(cluster, name)
    cluster.swarm("m1", "service", "update", "-d", "--force", *options, name)
    wait_for(lambda: list_running(cluster, name) not in (old, []), f"{name} has a new task")


def upgrade(cluster, name, code=PRESENT):
    """Restart a daemon with the present code, or with other code."""
    log = cluster.host(name).log
    sessions = log.read_text().count("session_opened")
    cluster.lab.kill_daemon(name, "TERM")
    if code != PRESENT:
        prepare_downgrade(cluster.host(name))
    with using(code):
        cluster.lab.start(name)
    wait_for(lambda: log.read_text().count("session_opened") > sessions, f"{name} is back")


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    """It has the release's code, the backups and their key."""
    made = tmp_path_factory.mktemp("release")
    archive = subprocess.check_output(["git", "archive", RELEASE, *PACKAGES], cwd=ROOT)
    subprocess.run(["tar", "-x", "-C", made], input=archive, check=True)
    make_web_archive(made / "web.tar")
    return made


@pytest.fixture(scope="module")
def cluster(make_cluster, folder):
    """No service has a constraint in the end, so only what the cluster knows keeps it in place."""
    with using(folder):
        cluster = make_cluster("bdup", 1, 2, is_formed=True)
        cluster.swarm("m1", "update", "--dispatcher-heartbeat", "20s")
        for node in ("m1", "w1", "w2"):
            cluster.swarm(node, "image", "load", "--input", str(folder / "web.tar"))
        cluster.swarm("m1", "volume", "create", "--driver", "replicated", *OPTIONS, "rows")
        for name, (volume, node) in (SERVICES | {"moved": ("pages", "w1")}).items():
            create(cluster, name, volume, node)
        run_in_task(cluster, "moved", "echo pages w1 >/data/note")
        move = ("--constraint-rm", "node.hostname==w1", "--constraint-add", "node.hostname==w2")
        replace_task(cluster, "moved", *move)
        for name, (volume, node) in SERVICES.items():
            run_in_task(cluster, name, f"echo {volume} {node} >/data/note")
            if node:
                replace_task(cluster, name, "--constraint-rm", f"node.hostname=={node}")
        wait_for_copies(cluster, "rows")
        set_directory_target(cluster, folder)
        cluster.swarm("m1", "backup-target", "run")
        cluster.swarm("m1", "service", "stop", "stopped")
        cluster.swarm("m1", "service", "rm", "removed")
    wait_for(lambda: len(cluster.pids("m1")) == len(SERVICES) - 2, "two tasks have stopped")
    return cluster


def test_no_task_restarts(cluster):
    """Workers of the release report nothing, which takes no binding away."""
    tasks = cluster.pids("m1")
    upgrade(cluster, "m1")
    wait_for(lambda: has_risen(cluster, FEATURE_LEVEL), "the level has risen")
    for node in ("w1", "w2", ""):
        wait_for(lambda: len(list_volumes(cluster, "pages")) == 2, "both volumes are listed")
        assert sorted(list_volumes(cluster, "pages|orphan|resting|shared")) == [
            *("w1 in use: app, worker", "w1 left behind: moved"),
            *("w2 in use: moved", "w2 in use: stopped", "w2 left behind: removed"),
        ]
        if node:
            upgrade(cluster, node)
    wait_for_copies(cluster, "rows")
    assert cluster.pids("m1") == tasks
    assert "Volume split is split" in cluster.swarm("m1", "doctor", check=False).stdout


def test_each_service_keeps_its_data(cluster):
    """With new tasks; the removed one comes back under another name."""
    cluster.swarm("m1", "service", "start", "stopped")
    create(cluster, "renamed", "orphan")
    for former, words in SERVICES.items():
        name = former.replace("removed", "renamed")
        run_in_task(cluster, name, "true")
        replace_task(cluster, name)
        assert run_in_task(cluster, name, "cat /data/note") == " ".join(words).strip()


def test_each_earlier_backup_restores(cluster):
    """Also that of the volume that was left behind."""
    found = set()
    for row in cluster.api("m1", "GET", "/backups/v1/volumes"):
        for backup in row["Backups"]:
            copy = f"copy-{backup['ID'][:8]}"
            options = ("--id", backup["ID"], "--to", copy, "--node", "m1")
            cluster.swarm("m1", "volume", "restore", *options, row["Name"])
            found.add((find_content(cluster, "m1", copy) / "note").read_text().strip())
    assert found == {"pages w1", *(" ".join(words).strip() for words in SERVICES.values())}


def test_earlier_backup_of_the_cluster_restores(cluster, make_cluster, folder):
    """Its state has no bindings yet. The split volume needs a second node."""
    for node in ("m1", "w1", "w2"):
        cluster.lab.kill(node)
    new = make_cluster("bdnew", 1, 1, is_formed=False)
    for node in ("m1", "w1"):
        new.swarm(node, "image", "load", "--input", str(folder / "web.tar"))
    restore = ("restore", "--from", str(folder / "target"), "--identity", str(folder / "key"))
    assert "leave out volume pages of w1" in new.swarm("m1", *restore, check=False).stdout
    new.join("w1", "m1", new.tokens("m1")["Worker"])
    for name, words in SERVICES.items():
        assert run_in_task(new, name, "cat /data/note") == " ".join(words).strip()
