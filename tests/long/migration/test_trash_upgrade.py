"""The trash while a cluster is upgraded from 0.3. The tests build on each other."""

import pytest

from lab.image import make_web_archive
from proto.levels import FEATURE_LEVEL
from tests.integration.backups.conftest import find_content, wait_for
from tests.integration.replication.conftest import OPTIONS, run_in_task, wait_for_copies
from tests.long.migration.test_binding_upgrade import create, upgrade
from tests.long.migration.test_upgrade import has_risen, using
from tests.support.releases import extract_release

RELEASE = "fa885199"


@pytest.fixture(scope="module")
def cluster(make_cluster, tmp_path_factory):
    """The manager is upgraded. The worker is not, and has the volume of a stopped service."""
    folder = extract_release(RELEASE, tmp_path_factory.mktemp("release"))
    make_web_archive(folder / "web.tar")
    with using(folder):
        cluster = make_cluster("trup", 1, 1, is_formed=True)
    cluster.swarm("m1", "update", "--dispatcher-heartbeat", "20s")
    cluster.swarm("w1", "image", "load", "--input", folder / "web.tar")
    cluster.swarm("m1", "role", "create", "cleaner", "--action", "volume.list,volume.remove")
    create(cluster, "db", "rows", "w1")
    run_in_task(cluster, "db", "echo orders > /data/rows")
    cluster.swarm("m1", "service", "stop", "db")
    upgrade(cluster, "m1")
    wait_for(lambda: has_risen(cluster, FEATURE_LEVEL), "the level has risen")
    return cluster


def test_role_that_removes_volumes_may_purge_them(cluster):
    """A later role has only what it is given."""
    cluster.swarm("m1", "role", "create", "careful", "--action", "volume.remove")
    assert "volume.purge" in cluster.swarm("m1", "role", "inspect", "cleaner").stdout
    assert "volume.purge" not in cluster.swarm("m1", "role", "inspect", "careful").stdout


def test_removal_on_the_old_node_promises_nothing(cluster):
    """That holds for a replicated volume that it owns too."""
    cluster.swarm("w1", "volume", "create", "spare")
    (find_content(cluster, "w1", "spare") / "file").touch()
    assert cluster.swarm("m1", "volume", "rm", "--node", "w1", "spare").stderr == ""
    cluster.swarm("m1", "volume", "create", "-d", "replicated", *OPTIONS, "big")
    wait_for_copies(cluster, "big")
    cluster.swarm("m1", "volume", "migrate", "big", "w1")
    assert cluster.swarm("m1", "volume", "rm", "big").stderr == ""
    wait_for(lambda: not list(cluster.host("w1").state.glob("replicas/*/")), "its copy is gone")


def test_old_node_is_not_pruned_of_a_stopped_services_volume(cluster):
    """After its upgrade it passes over the volume by itself, and has a trash."""
    prune = ("volume", "prune", "--all", "--force")
    assert (
        "would delete volume rows" in cluster.swarm("m1", *prune, "--node=w1", check=False).stderr
    )
    upgrade(cluster, "w1")
    assert "rows" not in cluster.swarm("w1", *prune).stdout
    assert "trash restore" in cluster.swarm("w1", "volume", "rm", "rows").stderr
    cluster.swarm("m1", "volume", "trash", "restore", "rows")
    cluster.swarm("m1", "service", "start", "db")
    assert run_in_task(cluster, "db", "cat /data/rows") == "orders"
