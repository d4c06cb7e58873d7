"""Searches in logs while a cluster is upgraded from 0.3."""

from lab.image import make_rootfs_tar
from tests.integration.cluster.conftest import _eventually as eventually
from tests.long.migration.test_binding_upgrade import upgrade
from tests.long.migration.test_upgrade import using
from tests.support.releases import extract_release

RELEASE = "fa885199"


def test_old_node_is_searched_and_keeps_its_logs_once_upgraded(make_cluster, tmp_path):
    """Its containers do not know their collection. A node that is down is named."""
    folder = extract_release(RELEASE, tmp_path)
    make_rootfs_tar(folder / "rootfs.tar")
    with using(folder):
        cluster = make_cluster("lgup", 1, 1, is_formed=True)
    cluster.swarm("m1", "update", "--dispatcher-heartbeat", "20s")
    for node in ("m1", "w1"):
        cluster.swarm(node, "image", "import", folder / "rootfs.tar", "plain:1")
    cluster.swarm(
        *("m1", "service", "create", "--name=talk", "--mode=global", "--init", "--quiet"),
        *("--update-monitor=1ms", "plain:1", "sh", "-c", "echo rare; echo usual; exec sleep 1000"),
    )

    def search(*flags, check=True):
        words = ("service", "logs", "--all", "--raw", "--grep=rare", *flags, "talk")
        return cluster.swarm("m1", *words, check=check)

    assert "need version 0.4" in search(check=False).stderr
    upgrade(cluster, "m1")
    eventually(lambda: search(check=False).stdout == "rare\n" * 2)
    assert search("--tail=1").stdout == "rare\n"
    upgrade(cluster, "w1")
    cluster.swarm("m1", "service", "rm", "talk")
    eventually(lambda: not cluster.docker("w1", "ps", "-aq").stdout)
    assert search().stdout == "rare\n" * 2
    cluster.lab.kill_daemon("w1", "TERM")
    partial = search(check=False)
    assert (partial.returncode, partial.stdout) == (1, "rare\n")
    assert "the logs are incomplete: node w1" in partial.stderr
