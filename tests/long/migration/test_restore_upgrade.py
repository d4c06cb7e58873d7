"""A cluster of the last release is lost, and this version restores it."""

import pytest

from lab.image import make_web_archive
from tests.long.migration.test_upgrade import PRESENT, using
from tests.long.restores.damage import Site
from tests.support.releases import extract_release, list_release_parameters

VOLUMES = ("db", "files")


@pytest.mark.parametrize("commit", list_release_parameters())
def test_state_images_and_volumes_are_restored_and_backups_go_on(commit, make_cluster, tmp_path):
    """m1 runs the release and makes the backups; m2 is empty, and runs the present code."""
    make_web_archive(tmp_path / "web.tar")
    with using(extract_release(commit, tmp_path / "release")):
        cluster = make_cluster("rsup", 2, 0, is_formed=False)
        site = Site(cluster, tmp_path)
        for host in ("m1", "m2"):
            site.swarm("image", "load", "--input", tmp_path / "web.tar", host=host)
        site.deploy(*VOLUMES, has_image=True)
        for name in VOLUMES:
            site.write(name, "rows")
        site.swarm("backup-target", "run")
    cluster.lab.kill_daemon("m2", "TERM")
    with using(PRESENT):
        cluster.lab.start("m2")
        with site.copy_target():
            assert site.recover().returncode == 0
            for name in VOLUMES:
                assert site.read(name, "m2") == site.read(name)
            site.swarm("service", "create", "--init", "--name", "app", "app:1", host="m2")
            for command in ("takeover", "run", "verify"):
                site.swarm("backup-target", command, host="m2")
