"""A cluster is converted with its last manager, which keeps a copy of the former state."""

import pytest

from proto.levels import FEATURE_LEVEL, PREVIOUS_LEVEL

from .cluster import open_cluster
from .play import Player

COPY = f"level-{PREVIOUS_LEVEL}.tar"


def upgrade(cluster, tell, name):
    """Restart a daemon with the present level."""
    tell(f"upgrade {name}")
    tell(f"after 0 restart {name} for 1")
    cluster.wait(30)


def has_copy(host):
    """Tell whether a host's disk has the copy."""
    return any(path.name == COPY for path in host.disk.files.paths())


def test_level_rises_with_the_last_manager_and_no_task_restarts():
    """The worker stays at the previous release."""
    with open_cluster(1) as cluster:
        tell = Player(cluster).perform
        tell("cluster 3 1 upgrade")
        cluster.require("n1", "service create -d --no-resolve-image --name web --replicas 4 web:1")
        cluster.wait(10)
        tasks = {task.id for task in cluster.committed.tasks}
        for name in ("n1", "n2", "n3"):
            assert cluster.committed.feature_level == PREVIOUS_LEVEL
            upgrade(cluster, tell, name)
            assert has_copy(cluster.hosts[name])
        assert cluster.committed.feature_level == FEATURE_LEVEL
        assert {task.id for task in cluster.committed.tasks} == tasks
        assert len(cluster.list_running("web")) == 4


@pytest.mark.parametrize("end", ["week", "autolock"])
def test_copy_ends_after_a_week_or_with_its_keys(end, monkeypatch):
    """With autolock, the copy's key would still be on the disk."""
    monkeypatch.setattr("node.managers.upgradecopy.KEPT_SECONDS", 60)
    monkeypatch.setattr("node.managers.upgradecopy.CHECK_SECONDS", 10)
    with open_cluster(1) as cluster:
        tell = Player(cluster).perform
        tell("cluster 1 0 upgrade")
        upgrade(cluster, tell, "n1")
        assert has_copy(cluster.hosts["n1"])
        if end == "week":
            cluster.wait(60)
        else:
            cluster.require("n1", "update --autolock")
        assert not has_copy(cluster.hosts["n1"])
