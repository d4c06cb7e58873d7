"""A service waits for a volume that is gone, with real containers and restic."""

import re
import shutil

import pytest

from tests.integration.backups.conftest import (
    create_service,
    find_content,
    list_running,
    run_cluster,
    set_directory_target,
    wait_for,
)

pytestmark = pytest.mark.integration


def follow_wait(cluster):
    """Wait until db names its two commands, and restore the volume with the first."""

    def list_commands():
        errors = cluster.swarm("m1", "service", "ps", "--no-trunc", "db").stdout
        return re.findall(r"`swarm ([^`]+)`", errors)

    restore, empty = wait_for(list_commands, "the task waits")
    assert (empty, list_running(cluster, "db")) == ("volume recover --empty db", [])
    assert restore in " ".join(cluster.swarm("m1", "doctor", check=False).stdout.split())
    cluster.swarm("m1", *restore.split())
    wait_for(lambda: list_running(cluster, "db"), "db runs")
    assert cluster.swarm("m1", "exec", "db", "cat", "/data/rows").stdout == "orders"


@pytest.mark.capability("waits for missing volumes")
def test_service_waits_for_a_deleted_directory_and_a_removed_node(tmp_path):
    """The first restart may be placed before the leader knows that the directory is gone."""
    with run_cluster("missing", 1, 1) as cluster:
        set_directory_target(cluster, tmp_path)
        cluster.swarm("m1", "node", "update", "--availability", "pause", "m1")
        create_service(cluster, "db", "", "", "--restart-delay", "0s")
        cluster.swarm("m1", "node", "update", "--availability", "active", "m1")
        content = find_content(cluster, "w1", "db")
        (content / "rows").write_text("orders")
        cluster.swarm("m1", "volume", "backup", "db")
        shutil.rmtree(content.parent)
        cluster.swarm("m1", "exec", "db", "--", "sh", "-c", "kill 1", check=False)
        follow_wait(cluster)
        cluster.lab.kill("w1")
        done = cluster.swarm("m1", "node", "rm", "--force", "w1")
        assert "tasks of service db wait for their volumes" in done.stderr
        follow_wait(cluster)
