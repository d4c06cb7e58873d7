"""Disk space through an upgrade: nothing of the former version is removed or rotated."""

import subprocess

from tests.long.migration.test_upgrade import PRESENT, using
from tests.support.packages import PACKAGES, ROOT
from tests.support.smalldisks import MIB, REGISTRY, Releases, free_bytes, list_images, shrink_disk

RELEASE = "69c3d727"
"""The last one whose images have no provenance."""


def test_an_upgrade_keeps_images_and_the_default_of_logs(make_cluster, eventually, tmp_path):
    """Until then, commands for other nodes fail instead of acting on the wrong one."""
    archive = subprocess.check_output(["git", "archive", RELEASE, *PACKAGES], cwd=ROOT)
    subprocess.run(["tar", "-x", "-C", tmp_path], input=archive, check=True)
    with using(tmp_path):
        cluster = make_cluster("dkup", 1, 1, is_formed=True)
        cluster.swarm("m1", "update", "--dispatcher-heartbeat", "20s")
        shrink_disk(cluster, "w1", 400 * MIB)
    releases = Releases()
    ids = {tag: releases.add(tag) for tag in ("old", "new", "now")}

    def run(tag):
        flags = ("--quiet", "--init", "--constraint", "node.hostname==w1", "--name", tag)
        cluster.swarm("m1", "service", "create", *flags, f"{REGISTRY}/app:{tag}")

    def upgrade(name):
        sessions = cluster.host(name).log.read_text().count("session_opened")
        cluster.lab.kill_daemon(name, "TERM")
        with using(PRESENT):
            cluster.lab.start(name)
        eventually(lambda: cluster.host(name).log.read_text().count("session_opened") > sessions)

    def prune():
        return cluster.swarm("m1", "image", "prune", "-af", "--node", "w1", check=False).stderr

    with releases.serve_on(cluster, ("m1", "w1")):
        run("old")
        assert "upgrade swarmd" in prune()
        upgrade("m1")
        assert "node w1 needs feature level 11" in prune()
        usage = cluster.swarm("m1", "system", "df", check=False)
        assert (usage.returncode, usage.stdout[:3]) == (1, "m1:")
        assert "cannot measure node w1" in usage.stderr
        upgrade("w1")
        run("new")
        run("now")
    cluster.swarm("m1", "service", "rm", "old", "new")
    assert "are not rotated: now.1." in cluster.swarm("m1", "doctor", check=False).stdout

    filler = (str(free_bytes(cluster, "w1") - 60 * MIB), str(cluster.host("w1").state / "filler"))
    cluster.host("w1").exec("fallocate", "-l", *filler)
    eventually(lambda: ids["new"] not in list_images(cluster, "w1"))
    assert list_images(cluster, "w1") == {ids["old"], ids["now"]}
    eventually(lambda: "filler" in cluster.swarm("m1", "alert", "ls", "--format", "json").stdout)
