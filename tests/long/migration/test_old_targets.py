"""The backup targets of earlier releases stay readable. The tests of `site` build on each other."""

import pytest

from lab.image import make_web_archive
from tests.integration.backups.conftest import (
    create_service,
    find_content,
    is_busy,
    set_directory_target,
    set_target,
    wait_for,
)
from tests.long.migration.upgrading import PRESENT, await_level, install
from tests.long.restores.damage import Site, flip, lose, sort_by_size
from tests.support.releases import extract_release, using

VOLUMES = ("db", "files")


@pytest.fixture(scope="module")
def site(make_cluster, tmp_path_factory):
    """m1 runs 0.2 and has made backups; m2 is empty, and runs the present code."""
    folder = extract_release("de41b6a1", tmp_path_factory.mktemp("release"))
    make_web_archive(folder / "web.tar")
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


def test_damage_from_before_the_upgrade_heals(site):
    """The release has no copy of a repository's key, so that volume gets a new repository."""
    flip(sort_by_size(site.find_repository("db").glob("data/*/*"))[-1])
    lose(*(closed := site.find_repository("files")).glob("keys/*"))
    before = set(closed.rglob("*"))
    assert site.verify().returncode == 1
    install(site.cluster, "m1")
    await_level(site.cluster)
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


def test_private_key_opens_a_target_that_0_3_has_left(make_cluster, tmp_path):
    """The way back needs no key."""
    make_web_archive(tmp_path / "web.tar")
    (new := tmp_path / "new").mkdir()

    def change_target(*options):
        wait_for(lambda: not is_busy(cluster), "the jobs have ended")
        set_target(cluster, *options, "--force")

    with using(extract_release("fa885199", tmp_path / "release")):
        cluster = make_cluster("tgup", 1, 0, is_formed=True)
        cluster.swarm("m1", "image", "load", "--input", tmp_path / "web.tar")
        create_service(cluster, "db", "m1")
        (file := find_content(cluster, "m1", "db") / "rows").write_text("orders")
        set_directory_target(cluster, tmp_path)
        cluster.swarm("m1", "backup-target", "run")
        change_target(new)
        file.write_text("mistake")
        cluster.swarm("m1", "backup-target", "run")
    install(cluster, "m1")
    await_level(cluster)
    change_target(tmp_path / "target", "--identity", tmp_path / "key")
    cluster.swarm("m1", "volume", "restore", "db")
    assert file.read_text() == "orders"
    change_target(new)
    cluster.swarm("m1", "volume", "restore", "db")
    assert file.read_text() == "mistake"
    for command in ("run", "verify"):
        cluster.swarm("m1", "backup-target", command)
