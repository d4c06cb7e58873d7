"""A job of `swarm run` whose client never comes starts no process, and is removed."""

import pytest

from cli.commands.project import run

from .cluster import open_cluster
from .play import Player


@pytest.mark.parametrize(
    "fault", ["wait 1", "after 0.1 kill n1 for 20", "after 0.1 isolate n4 for 200"]
)
def test_abandoned_run_lets_its_service_start_again(fault, monkeypatch, tmp_path):
    """Also if the leader changes, or its node is cut off."""
    monkeypatch.chdir(tmp_path)
    for step in ("_converse", "_remove"):  # The client is killed before these.
        monkeypatch.setattr(run, step, lambda *_, **__: 0)
    with open_cluster(1) as cluster:
        player = Player(cluster)
        player.perform("cluster 3 1")
        mount = "--mount source=rows,target=/var/lib/mysql --constraint node.hostname==n4"
        cluster.require("n1", f"service create -d --no-resolve-image --name db {mount} web:1")
        cluster.wait(10)
        cluster.require("n1", "service stop db")
        cluster.require("n1", "run -T db true")
        (name,) = set(cluster.require("n1", "service ls --format {{.Name}}").split()) - {"db"}
        cluster.require("n1", "service start -d db")
        cluster.wait(5)
        assert not cluster.list_running("db") + cluster.list_running(name)
        player.perform(fault)
        cluster.wait(100)
        assert cluster.run("n2", "service ls --format {{.Name}}").output == "db\n"
        cluster.wait(200)
        assert len(cluster.list_running("db")) == 1
