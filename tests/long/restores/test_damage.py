"""Files of each kind get lost or corrupt, and clocks move."""

import shutil

import pytest

from tests.integration.backups.conftest import wait_for
from tests.long.restores.damage import cut, flip, lose, run_site, sort_by_size

DAY = 86_400


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    """A single server with one volume."""
    with run_site(tmp_path_factory.mktemp("damage"), 1) as site:
        site.deploy("db")
        site.back_up("db")
        yield site


@pytest.fixture
def site(lab):
    """The volume has two backups, which share one file."""
    lab.swarm("volume", "rm-backups", "--force", "db")
    lab.write("db", "constant", 1000)
    lab.write("db", "changing")
    lab.back_up("db")
    lab.first_files = set(lab.target.rglob("*"))
    lab.write("db", "changing")
    lab.back_up("db")
    return lab


def _list_packs(site, *, is_first):
    """Return the packs of the first or the second backup: trees, and then data."""
    packs = site.find_repository("db").glob("data/*/*")
    return sort_by_size(path for path in packs if (path in site.first_files) == is_first)


def _check_healing(site):
    assert site.can_restore("db", site.back_up("db"))
    assert site.verify().returncode == 0
    assert site.swarm("volume", "backups").stderr == ""
    return site.check_list("db")


@pytest.mark.parametrize("harm", [lose, flip, cut])
@pytest.mark.parametrize("kind", ["data", "tree", "snapshots", "index", "keys", "config"])
def test_list_is_true_after_damage_and_the_next_backup_heals(site, kind, harm):
    """The first backup does not need the damaged file, or that can be made again."""
    repository = site.find_repository("db")
    if kind in {"data", "tree"}:
        files = _list_packs(site, is_first=False)
        files = files[-1:] if kind == "data" else files[:-1]
    elif kind == "snapshots":
        files = [repository / kind / next(iter(site.list_conditions("db")))]
    else:
        files = list(repository.glob(kind if kind == "config" else f"{kind}/*"))
    for path in files:
        harm(path)
    assert site.verify().returncode == 1
    assert "do not verify" in site.swarm("volume", "backups").stderr
    newest, first = site.check_list("db")
    assert first == "whole"
    assert (newest == "whole") == (kind in {"index", "keys", "config"})
    healed = _check_healing(site)
    assert (healed[0], healed[-1]) == ("whole", "whole")
    assert kind != "data" or set(healed) == {"whole"}


@pytest.mark.parametrize("has_index", [True, False])
def test_repair_keeps_the_intact_blobs_of_a_corrupt_pack(site, has_index):
    """The second backup needs one of them. Space is freed once the damaged one is gone."""
    flip(_list_packs(site, is_first=True)[-1])
    if not has_index:
        shutil.rmtree(site.find_repository("db") / "index")
    site.verify()
    assert site.check_list("db") == ["whole", "damaged"]
    assert _check_healing(site) == ["whole", "whole", "damaged"]
    damaged = list(site.list_conditions("db"))[-1][:12]
    assert f"rm-backups --id {damaged} db" in site.swarm("doctor", check=False).stdout
    site.swarm("volume", "rm-backups", "--force", "--id", damaged, "db")
    assert _check_healing(site) == ["whole"] * 3


def test_damaged_backup_is_skipped_with_a_notice_until_its_file_returns(site):
    """Before a verification, the failed restore names the earlier backup."""
    newest, first = site.list_conditions("db")
    pack = _list_packs(site, is_first=False)[-1]
    kept = pack.rename(site.directory / "pack")
    restore = ("volume", "restore", "db", "--to", "earlier")
    assert f"--id {first[:12]}" in site.swarm(*restore, check=False).stderr
    site.verify()
    assert f"the newer backup {newest[:12]}" in site.swarm(*restore).stdout
    assert site.read("earlier") == site.expected[first]
    kept.rename(pack)
    assert site.verify().returncode == 0
    assert site.check_list("db") == ["whole", "whole"]


def test_backup_notices_expired_files_without_a_verification(site):
    """The index still names them, so restic alone would not store their data again."""
    lose(_list_packs(site, is_first=True)[-1])
    assert site.can_restore("db", site.back_up("db"))
    assert list(site.list_conditions("db").values())[::2] == ["unverified", "damaged"]


def test_incomplete_copy_of_the_target_is_not_listed_as_whole(site):
    """The original is whole again once it is set and verified."""
    site.verify()
    copy = shutil.copytree(site.target, site.directory / "moved")
    shutil.rmtree(copy / "repositories" / site.find_repository("db").name / "data")
    site.swarm("backup-target", "set", copy, "--accept=same-disk")
    assert "whole" not in site.list_conditions("db").values()
    wait_for(lambda: "damaged" in site.list_conditions("db").values(), "the copy is verified")
    site.settle()
    site.swarm("backup-target", "set", site.target, "--accept=same-disk")
    site.verify()
    assert site.check_list("db") == ["whole", "whole"]


def test_backups_go_on_after_the_whole_repository_is_lost(site):
    """So it is after a bucket's rule has expired all its files."""
    shutil.rmtree(site.find_repository("db"))
    site.verify()
    assert site.check_list("db") == ["damaged", "damaged"]
    assert _check_healing(site)[0] == "whole"


@pytest.mark.parametrize("harm", [lose, cut])
def test_marker_and_records_are_written_again(site, harm):
    """The cluster recognises its snapshots."""
    marker = site.target / "swarm-backups.json"
    content = marker.read_bytes()
    for path in (marker, *site.target.glob("*records/*"), *site.target.glob("states/*")):
        harm(path)
    assert site.verify().returncode == 0
    assert marker.read_bytes() == content
    assert list(site.target.glob("states/*"))
    records = list(site.target.glob("*records/*"))
    assert len(records) == 4
    for record in records:
        site.swarm("backup-target", "password", "--identity", site.directory / "key", record)
    harm(marker)
    site.swarm("backup-target", "set", site.target)
    site.settle()
    assert site.check_list("db") == ["whole", "whole"]


def test_unmounted_target_is_no_damage(site):
    """Nothing is written to the empty mount point."""
    site.verify()
    away = site.target.rename(site.directory / "away")
    site.target.mkdir()
    assert site.verify().returncode == 1
    warnings = site.swarm("volume", "backups").stderr
    site.target.rmdir()
    away.rename(site.target)
    assert ("did not finish" in warnings, "do not verify" in warnings) == (True, False)
    assert site.check_list("db") == ["whole", "whole"]
    assert site.verify().returncode == 0


def test_moved_clock_neither_clears_damage_nor_verifies_later_backups(site):
    """Eight days ahead, a backup and a sampled verification are due."""
    _, first = site.list_conditions("db")
    flip(_list_packs(site, is_first=True)[-1])
    site.verify()
    site.move_clock(8 * DAY)
    wait_for(lambda: "sampled" in site.list_conditions("db").values(), "the weekly check", 180)
    site.settle()
    assert list(site.list_conditions("db").values()) == ["sampled", "whole", "damaged"]
    for seconds in (-3600, 0):
        site.move_clock(seconds)
        site.back_up("db")
        newest = site.back_up("db")
        conditions = site.list_conditions("db")
        assert (conditions[newest], conditions.get(first, "damaged")) == ("unverified", "damaged")
    site.verify()
    assert site.check_list("db").count("whole") >= 3
