"""Backups that 0.2.0 has made restore, also damaged ones. The tests build on each other."""

import pytest

from proto.levels import FEATURE_LEVEL
from tests.integration.backups.conftest import wait_for
from tests.long.migration.test_binding_upgrade import folder, upgrade
from tests.long.migration.test_upgrade import PRESENT, has_risen, using
from tests.long.restores.damage import Site, flip, lose, sort_by_size

__all__ = ["folder"]

VOLUMES = ("db", "files")


@pytest.fixture(scope="module")
def site(make_cluster, folder, tmp_path_factory):
    """m1 runs the release and has made backups; m2 is empty, and runs the present code."""
    with using(folder):
        cluster = make_cluster("bkup", 2, 0, is_formed=False)
        site = Site(cluster, tmp_path_factory.mktemp("backups"))
        for host in ("m1", "m2"):
            site.swarm("image", "load", "--input", folder / "web.tar", host=host)
        site.deploy(*VOLUMES, has_image=True)
        for name in VOLUMES:
            site.write(name, "rows")
            site.back_up(name)
        site.swarm("backup-target", "run")
    for name in VOLUMES:
        site.note_backups(name)
    assert not (site.target / "states").exists()
    cluster.lab.kill_daemon("m2", "TERM")
    with using(PRESENT):
        cluster.lab.start("m2")
    return site


def _check_volumes(site):
    assert [site.read(name, "m2") for name in VOLUMES] == [site.read(name) for name in VOLUMES]


def test_state_is_read_from_a_stream_whose_images_are_lost(site):
    """The newest state is in a small pack. One volume has also lost its only record."""
    with site.copy_target() as target:
        lose(sort_by_size(target.glob("repositories/cluster/data/*/*"))[-1])
        lose(*target.glob("records/db-*"))
        assert "could not be restored: app" in site.recover().stderr
        _check_volumes(site)


def test_everything_is_restored(site):
    """That includes the image."""
    with site.copy_target():
        assert site.recover().returncode == 0
        _check_volumes(site)
        site.swarm("service", "create", "--init", "--name", "app", "app:1", host="m2")


def test_damage_from_before_the_upgrade_heals(site):
    """The release has no copy of a repository's key, so that volume gets a new repository."""
    flip(sort_by_size(site.find_repository("db").glob("data/*/*"))[-1])
    lose(*(closed := site.find_repository("files")).glob("keys/*"))
    before = set(closed.rglob("*"))
    assert site.verify().returncode == 1
    upgrade(site.cluster, "m1")
    wait_for(lambda: has_risen(site.cluster, FEATURE_LEVEL), "the level has risen")
    for name in VOLUMES:
        assert site.can_restore(name, site.back_up(name))
    assert site.verify().returncode == 0
    assert site.check_list("db") == ["whole"] * 3
    assert site.check_list("files") == ["whole", "damaged", "damaged"]
    assert set(closed.rglob("*")) == before


def test_state_of_the_release_is_restored_with_later_records(site):
    """They have fields that its feature level lacks."""
    with site.copy_target():
        assert site.recover().returncode == 0
        _check_volumes(site)
    site.swarm("volume", "rm-backups", "--force", "files")
    assert list(site.target.glob("*/files-*")) == []
