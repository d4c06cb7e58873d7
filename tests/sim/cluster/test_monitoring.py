"""A version that crashes fails its update, also if no leader hears of that at the time."""

import json

import pytest

from .cluster import open_cluster
from .play import Player


@pytest.mark.parametrize("fault", ["isolate leader", "isolate n2"])
@pytest.mark.parametrize("seed", [1, 2])
def test_crash_during_a_partition_fails_the_update(seed, fault):
    """The link fails between the task's start and its crash; the user is at a follower."""
    with open_cluster(seed) as cluster:
        player = Player(cluster)
        player.perform("cluster 3 1")
        options = "--constraint node.role==worker --update-failure-action rollback"
        options += " --update-monitor 1s --no-resolve-image"
        cluster.require("n1", f"service create --name web {options} web:1")
        strike = [f"after 0.2 {fault} for 8"]
        cluster.hosts["n4"].on_start.append(lambda *_: strike and player.perform(strike.pop()))

        outcome = cluster.run("n2", "service update --no-resolve-image --image crash:1 web")

        assert (outcome.code, "rolled back" in outcome.errors, strike) == (1, True, [])
        (service,) = json.loads(cluster.require("n2", "service inspect web"))
        assert service["UpdateStatus"]["State"] == "rollback_completed"
