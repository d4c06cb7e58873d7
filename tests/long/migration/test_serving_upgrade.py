"""A manager is upgraded during a paused update, and its workers stay at 0.2.0."""

import pytest

from proto.levels import FEATURE_LEVEL
from tests.integration.backups.conftest import list_running, set_directory_target, wait_for
from tests.integration.replication.conftest import OPTIONS, run_in_task, wait_for_copies
from tests.long.migration.test_binding_upgrade import folder, upgrade
from tests.long.migration.test_upgrade import has_risen, using

__all__ = ["folder"]


def _update(cluster, name, *options):
    return cluster.swarm(
        "m1", "service", "update", "--no-resolve-image", *options, name, check=False
    )


@pytest.fixture(scope="module")
def cluster(make_cluster, folder):
    """`web` has a local volume and a failed start-first update; `db` has a replicated volume."""
    with using(folder):
        cluster = make_cluster("svup", 1, 2, is_formed=True)
        cluster.swarm("m1", "update", "--dispatcher-heartbeat", "20s")
        for node in ("m1", "w1", "w2"):
            cluster.swarm(node, "image", "load", "--input", str(folder / "web.tar"))
        cluster.swarm("m1", "volume", "create", "--driver", "replicated", *OPTIONS, "db")
        for name in ("web", "db"):
            cluster.swarm(
                *("m1", "service", "create", "--init", "--name", name, "--no-resolve-image"),
                *("--constraint", "node.role==worker", "--restart-delay", "1s"),
                *("--mount", f"source={name},target=/data", "web:1"),
            )
            run_in_task(cluster, name, "echo kept >/data/note")
        assert _update(
            cluster, "web", "--update-order=start-first", "--entrypoint=false"
        ).returncode
    upgrade(cluster, "m1")
    wait_for(lambda: has_risen(cluster, FEATURE_LEVEL), "the level has risen")
    wait_for_copies(cluster, "db")
    return cluster


def test_restore_restarts_the_version_that_served(cluster, folder):
    """The release has not recorded which one that is."""
    old = list_running(cluster, "web")
    set_directory_target(cluster, folder)
    cluster.swarm("m1", "volume", "backup", "web")
    cluster.swarm("m1", "volume", "restore", "web")
    assert list_running(cluster, "web") not in (old, [])
    assert run_in_task(cluster, "web", "cat /data/note") == "kept"


def test_old_worker_checks_a_successor(cluster):
    """It prepares the new task beside the old one."""
    old = list_running(cluster, "db")
    failed = _update(cluster, "db", "--mount-add", "type=bind,source=/missing,target=/x")
    assert "bind source path does not exist" in failed.stderr
    assert list_running(cluster, "db") == old
    assert _update(cluster, "db", "--mount-rm", "/x", "--env-add", "V=2").returncode == 0
    assert run_in_task(cluster, "db", "echo $V $(cat /data/note)") == "2 kept"


@pytest.mark.parametrize("name", ["web", "db"])
def test_volume_moves_between_old_workers(cluster, name):
    """They cannot check an image beforehand, which does not stop the move."""
    ps = ("m1", "service", "ps", "-f", "desired-state=running", "--format", "{{.Node}}", name)
    (other,) = {"w1", "w2"} - {cluster.swarm(*ps).stdout.strip()}
    cluster.swarm("m1", "volume", "migrate", name, other)
    assert cluster.swarm(*ps).stdout.strip() == other
    assert run_in_task(cluster, name, "cat /data/note") == "kept"
