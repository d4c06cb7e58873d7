"""Durations and sizes that 0.2.0 cannot read, in a cluster that still has such nodes."""

from proto.levels import FEATURE_LEVEL
from tests.integration.backups.conftest import create_service, list_running, wait_for
from tests.long.migration.test_binding_upgrade import folder, upgrade
from tests.long.migration.test_upgrade import has_risen, using

__all__ = ["folder"]


def test_new_forms_wait_for_managers_and_are_rewritten_for_workers(make_cluster, folder):
    """The worker's upgrade does not restart the task."""
    with using(folder):
        cluster = make_cluster("unup", 2, 1, is_formed=True)
        cluster.swarm("m1", "update", "--dispatcher-heartbeat", "20s")
        cluster.swarm("w1", "image", "load", "--input", str(folder / "web.tar"))
    create_service(cluster, "web", "w1", "", "--restart-window", "1d", "--limit-memory", "64Mi")

    def is_rejected_by_new_leader():
        words = ("service", "update", "-d", "--drain-delay", "0.5h", "web")
        done = cluster.swarm("m1", *words, check=False)
        assert done.returncode == 1
        if "use a duration" in done.stderr:  # m2 leads.
            cluster.lab.kill_daemon("m2", "TERM")
            with using(folder):
                cluster.lab.start("m2")
        return 'upgrade all managers, or write "30m"' in done.stderr

    upgrade(cluster, "m1")
    wait_for(is_rejected_by_new_leader, "m1 leads", 180)
    upgrade(cluster, "m2")
    wait_for(lambda: has_risen(cluster, FEATURE_LEVEL), "the level has risen")
    options = ("--drain-timeout", "0.5m", "--log-opt", "max-size=1e")
    create_service(cluster, "db", "w1", "", *options, labels=("swarm.backup.keep=within=7d",))
    assert cluster.api("w1", "GET", "/volumes/db")["Labels"] == {"swarm.backup.keep": "within=168h"}
    tasks = list_running(cluster, "db")
    upgrade(cluster, "w1")
    assert list_running(cluster, "db") == tasks
