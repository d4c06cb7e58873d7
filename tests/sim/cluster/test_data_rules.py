"""Services keep their data and host names with each client, and through the loss of any node."""

import pytest

from .cluster import open_cluster
from .features.way import CLIENTS
from .play import Player


@pytest.mark.parametrize("seed", range(3))
def test_each_client_keeps_each_kind_of_storage(seed):
    """The seed chooses the client that creates the services. The feature checks each start."""
    with open_cluster(seed) as cluster:
        player = Player(cluster)
        player.perform("cluster 1 2 way")
        for edition, client in enumerate(reversed(CLIENTS), 1):
            player.perform("wait 20")
            player.perform(f"way n1 {client} {edition}")
            player.perform("wait 30")
            editions = {c.variables["EDITION"] for c in cluster.list_running("way_")}
            assert (client, editions) == (client, {str(edition)})
            if edition <= 2:
                player.perform(f"after 0 kill n{edition + 1} for 30")
                player.perform("wait 40")
        player.perform("way n1 rm")
        player.perform("way n1 docker 2")
        player.perform("wait 30")
        assert len(cluster.list_running("way_")) == 5
