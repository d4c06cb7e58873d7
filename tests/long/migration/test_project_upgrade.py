"""`swarm up` in a cluster that still has nodes of 0.2.0."""

from proto.levels import FEATURE_LEVEL
from tests.integration.backups.conftest import wait_for
from tests.integration.cluster.test_up import await_text, write_project
from tests.long.migration.test_binding_upgrade import folder, upgrade
from tests.long.migration.test_upgrade import has_risen, using

__all__ = ["folder"]


def test_stack_serves_on_until_its_worker_is_upgraded(make_cluster, folder, tmp_path):
    """Then its task gets the files, and still has its data."""
    with using(folder):
        cluster = make_cluster("upup", 1, 1, is_formed=True)
        cluster.swarm("m1", "update", "--dispatcher-heartbeat", "20s")
        cluster.swarm("w1", "image", "load", "--input", str(folder / "web.tar"))
    placement = {"placement": {"constraints": ["node.role==worker"]}}
    web = {"volumes": ["./page:/page:ro", "/data"], "deploy": placement}
    options = *write_project(tmp_path, web=web), "shop"
    (tmp_path / "page").write_text("one ")
    cluster.swarm("m1", "stack", "deploy", "--wait", *options)
    cluster.swarm("m1", "exec", "shop_web", "sh", "-c", "printf row > /data/rows")
    assert (
        "upgrade swarmd on all managers" in cluster.swarm("m1", "up", *options, check=False).stderr
    )
    upgrade(cluster, "m1")
    wait_for(lambda: has_risen(cluster, FEATURE_LEVEL), "the level has risen")
    done = cluster.swarm("m1", "up", "--yes", "-d", *options, check=False)
    assert (done.returncode, "upgrade" in done.stderr) == (1, True), done
    cluster.swarm("m1", "up", "-d", *options[:-1], "new")
    waiting = ("m1", "service", "ps", "--no-trunc", "new_web")
    wait_for(lambda: "no suitable node" in cluster.swarm(*waiting).stdout, "the task waits")
    upgrade(cluster, "w1")
    await_text(cluster, "new_web", "/page", text="one ")
    cluster.swarm("m1", "up", "--yes", *options)
    (tmp_path / "page").write_text("only in the folder")
    await_text(cluster, "shop_web", "/page", "/data/rows", text="one row")
