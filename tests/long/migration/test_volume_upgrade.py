"""Replicated volumes and migrations while a worker still runs a release without them."""

import subprocess

from lab.image import make_web_archive
from tests.integration.backups.conftest import create_service
from tests.integration.replication.conftest import (
    OPTIONS,
    inspect_volume,
    run_in_task,
    wait_for_copies,
)
from tests.long.migration.test_proxy_upgrade import RELEASE
from tests.long.migration.test_upgrade import PRESENT, using
from tests.support.packages import PACKAGES, ROOT


def test_older_worker_takes_no_volume_until_it_is_upgraded(make_cluster, eventually, tmp_path):
    """Then it gets the missing copy, and the volume that the release has created can move."""
    archive = subprocess.check_output(["git", "archive", RELEASE, *PACKAGES], cwd=ROOT)
    subprocess.run(["tar", "-x", "-C", tmp_path], input=archive, check=True)
    with using(tmp_path):
        cluster = make_cluster("voup", 1, 1, is_formed=True)
    make_web_archive(image := tmp_path / "web.tar")
    for node in ("m1", "w1"):
        cluster.swarm(node, "image", "load", "--input", str(image))
    create_service(cluster, "old", "w1")
    run_in_task(cluster, "old", "echo kept > /data/note")
    cluster.swarm("m1", "service", "update", "--constraint-rm", "node.hostname==w1", "old")

    def upgrade(node):
        cluster.lab.kill_daemon(node, "TERM")
        with using(PRESENT):
            cluster.lab.start(node)

    def migrate(*arguments):
        return cluster.swarm("m1", "volume", "migrate", *arguments, check=False).stderr

    assert "upgrade swarmd" in migrate("old", "m1")
    upgrade("m1")
    eventually(lambda: cluster.nodes("m1")["w1"]["Status"]["State"] == "ready")
    create = ("m1", "volume", "create", "--driver", "replicated", *OPTIONS, "db")
    eventually(lambda: "feature level" not in cluster.swarm(*create, check=False).stderr)
    eventually(lambda: "1 of 2 copies" in "".join(inspect_volume(cluster, "db")["Problems"]))
    assert "upgrade swarmd on it" in migrate("db", "w1")
    assert "node w1" in migrate("old", "m1")

    upgrade("w1")
    assert wait_for_copies(cluster, "db") == ["m1", "w1"]
    assert migrate("old", "m1") == ""
    assert run_in_task(cluster, "old", "cat /data/note") == "kept"
