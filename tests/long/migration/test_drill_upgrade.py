"""Drills in a cluster whose worker still runs 0.2.0."""

from proto.levels import FEATURE_LEVEL
from tests.integration.backups.conftest import (
    create_service,
    list_running,
    set_directory_target,
    wait_for,
)
from tests.integration.backups.test_drills import drill
from tests.long.migration.test_binding_upgrade import folder, upgrade
from tests.long.migration.test_upgrade import has_risen, using

__all__ = ["folder"]


def test_old_node_gets_no_check_and_runs_it_after_its_upgrade(make_cluster, folder):
    """Its backups work meanwhile, and its task is not restarted for the label."""
    with using(folder):
        cluster = make_cluster("drup", 1, 1, is_formed=True)
        cluster.swarm("m1", "update", "--dispatcher-heartbeat", "20s")
        cluster.swarm("w1", "image", "load", "--input", str(folder / "web.tar"))
        set_directory_target(cluster, folder)
    upgrade(cluster, "m1")
    wait_for(lambda: has_risen(cluster, FEATURE_LEVEL), "the level has risen")
    create_service(cluster, "db", "w1", "touch /data/a", labels=("swarm.backup.check=rm /data/a",))
    assert not cluster.api("w1", "GET", "/volumes/db")["Labels"]
    cluster.swarm("m1", "backup-target", "run")
    assert "node w1 cannot run drills" in drill(cluster, check=False)
    tasks = list_running(cluster, "db")
    upgrade(cluster, "w1")
    assert "its check has passed" in drill(cluster)
    assert list_running(cluster, "db") == tasks
