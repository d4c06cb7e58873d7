"""One alert tells of the writes that an automatic fail-over may have lost."""

import pytest

from .cluster import open_cluster
from .play import Player


@pytest.mark.parametrize(
    ("fault", "command", "rules"),
    [
        ("unplug n2 for 18", "", ["volume-failed-over"]),
        ("isolate n2 for 18", "", ["volume-failed-over"]),
        ("unplug n2 for 900", "node rm n2", ["volume-failed-over"]),
        ("unplug n2 for 60", "", ["node-down"]),
        ("unplug n2 for 1", "", []),
        ("reboot n2 for 18", "", []),
    ],
)
def test_possible_loss_is_paged_once(fault, command, rules):
    """A new leader does not repeat it, and a clean shutdown loses nothing."""
    with open_cluster(1) as cluster:
        tell = Player(cluster).perform
        tell("cluster 1 2 replica pager")
        tell("replica n1 convert")
        cluster.require("n1", "volume migrate replica_data n2")
        cluster.wait(10)
        tell(f"after 0 {fault}")
        cluster.wait(16)
        if command:
            cluster.require("n1", command)
            del cluster.hosts["n2"]
        tell("after 80 restart n1 for 0.3")
        cluster.wait(110)
        messages = cluster.features["pager"]._messages.values()
        alerts = [message["Alert"] for message in messages if message["Status"] == "firing"]
        assert [alert["Rule"] for alert in alerts] == rules
        for alert in alerts:
            assert "The fail-over of replica_data" in alert["Summary"] + alert["Affects"]


@pytest.mark.parametrize("loss", ["5m", "none"])
def test_simulation_predicts_whether_a_service_fails_over(loss):
    """And it names the node."""
    with open_cluster(2989) as cluster:  # It draws a single volume.
        tell = Player(cluster).perform
        tell("cluster 1 2 replica")
        tell("replica n1 convert")
        cluster.require("n1", "volume migrate replica_data n2")
        cluster.require("n1", f"volume update -o max-loss={loss} replica_data")
        cluster.wait(30)
        said = cluster.require("n1", "simulate --kill n2")
        rows = cluster.list("n1", "simulate --kill n2")
        tell("after 0 unplug n2 for 900")
        cluster.wait(60)
        hosts = [container.host.name for container in cluster.list_running("replica_db")]
        assert [row["To"] for row in rows if row["Name"].startswith("replica_db")] == hosts
        assert ("loses up to 300s" in said, "replica_db: 1 task" in said) == (
            bool(hosts),
            not hosts,
        )
        assert bool(hosts) == (loss != "none")


def test_unsent_writes_outlast_the_snapshot_of_an_update():
    """The owner fails while that snapshot has its last state, and the new owner lacks it."""
    with open_cluster(2989) as cluster:  # It draws a single volume.
        tell = Player(cluster).perform
        tell("cluster 1 2 replica")
        tell("replica n1 convert")
        cluster.require("n1", "volume migrate replica_data n2")
        cluster.require("n1", "volume update -o max-loss=none -o interval=10m replica_data")
        cluster.wait(10)
        cluster.require("n1", "service update -d --no-resolve-image --image web:2 replica_db")
        root, end = cluster.hosts["n2"].config.state_dir, cluster.loop.time() + 1
        while not all(any(live.parent.glob("update.*")) for live in root.rglob("mnt/live")):
            assert cluster.loop.time() < end
            cluster.wait(0.0002)
        tell("after 0 unplug n2 for 30")
        cluster.wait(10)
        cluster.require("n1", "volume promote -f --ignore-obstacles replica_data")
        cluster.wait(40)
        assert "unsent-" in cluster.require("n1", "volume snapshot ls replica_data")
