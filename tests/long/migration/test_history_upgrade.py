"""The history while the nodes of a release without it are upgraded one by one."""

import subprocess

from tests.long.migration.test_proxy_upgrade import RELEASE
from tests.long.migration.test_upgrade import PRESENT, using
from tests.support.packages import PACKAGES, ROOT


def test_older_nodes_are_named_until_they_are_upgraded(make_cluster, eventually, tmp_path):
    """First the manager is too old, and then only the worker."""
    archive = subprocess.check_output(["git", "archive", RELEASE, *PACKAGES], cwd=ROOT)
    subprocess.run(["tar", "-x", "-C", tmp_path], input=archive, check=True)
    with using(tmp_path):
        cluster = make_cluster("hiup", 1, 1, is_formed=True)

    def upgrade(node):
        cluster.lab.kill_daemon(node, "TERM")
        with using(PRESENT):
            cluster.lab.start(node)

    def list_errors():
        return [row["Error"] for row in cluster.api("m1", "GET", "/history/v1/nodes")]

    assert (
        "this manager keeps no history" in cluster.swarm("m1", "node", "stats", check=False).stderr
    )
    upgrade("m1")
    message = "node w1 needs feature level 11 to keep a history: upgrade swarmd on it"
    assert list_errors() == ["", message]
    assert message in cluster.swarm("m1", "node", "stats", "w1", check=False).stderr
    upgrade("w1")
    eventually(lambda: list_errors() == ["", ""])
    eventually(lambda: cluster.api("m1", "GET", "/history/v1/nodes/w1")["Points"])
