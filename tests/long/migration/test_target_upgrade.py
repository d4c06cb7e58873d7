"""A cluster reads a backup target that it has left before its upgrade."""

import pytest

from lab.image import make_web_archive
from proto.levels import FEATURE_LEVEL
from tests.integration.backups.conftest import (
    create_service,
    find_content,
    is_busy,
    set_directory_target,
    wait_for,
)
from tests.long.migration.test_binding_upgrade import upgrade
from tests.long.migration.test_upgrade import has_risen, using
from tests.support.releases import extract_release, list_release_parameters


@pytest.mark.parametrize("commit", list_release_parameters("fa885199"))
def test_private_key_opens_a_target_that_the_release_has_left(commit, make_cluster, tmp_path):
    """The way back needs no key."""
    make_web_archive(tmp_path / "web.tar")
    (new := tmp_path / "new").mkdir()

    def set_target(*options, check=True):
        wait_for(lambda: not is_busy(cluster), "the jobs have ended")
        return cluster.swarm("m1", "backup-target", "set", *options, "--force", check=check)

    with using(extract_release(commit, tmp_path / "release")):
        cluster = make_cluster("tgup", 1, 0, is_formed=True)
        cluster.swarm("m1", "image", "load", "--input", tmp_path / "web.tar")
        create_service(cluster, "db", "m1")
        (file := find_content(cluster, "m1", "db") / "rows").write_text("orders")
        set_directory_target(cluster, tmp_path)
        cluster.swarm("m1", "backup-target", "run")
        set_target(new)
        file.write_text("mistake")
        cluster.swarm("m1", "backup-target", "run")
    upgrade(cluster, "m1")
    wait_for(lambda: has_risen(cluster, FEATURE_LEVEL), "the level has risen")
    set_target(tmp_path / "target", "--identity", tmp_path / "key")
    cluster.swarm("m1", "volume", "restore", "db")
    assert file.read_text() == "orders"
    set_target(new)
    cluster.swarm("m1", "volume", "restore", "db")
    assert file.read_text() == "mistake"
    for command in ("run", "verify"):
        cluster.swarm("m1", "backup-target", command)
