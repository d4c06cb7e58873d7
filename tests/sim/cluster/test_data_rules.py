"""Services keep their data and host names with each client, and through the loss of any node."""

import pytest

from .cluster import open_cluster
from .features.way import CLIENTS
from .kernel import DATA_FILE
from .play import Player
from .test_trash import locate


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


@pytest.mark.parametrize("is_written", [True, False])
def test_successor_with_a_bind_mount_is_judged_by_what_the_folder_holds_now(is_written):
    """The node's last report is from before the write."""
    create = (
        "service create -d --name shop_app --label com.docker.stack.namespace=shop "
        "--constraint node.hostname==n2 --mount"
    )
    with open_cluster(1) as cluster:
        Player(cluster).perform("cluster 1 1")
        cluster.require("n1", f"{create} source=shop_data-0123abcd,target=/data web:1")
        cluster.wait(30)
        cluster.require("n1", "service rm shop_app")
        cluster.wait(30)
        file = locate(cluster, "shop_data-0123abcd").with_name(DATA_FILE)
        file.unlink()
        cluster.wait(30)
        if is_written:
            file.write_text("orders")
        errors = cluster.run("n1", f"{create} type=bind,source=/srv,target=/data web:1").errors
        assert ("would not get its data in volume shop_data-" in errors) == is_written
        assert bool(cluster.list("n1", "service ls")) != is_written
