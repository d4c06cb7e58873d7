"""A whole cluster comes back from a damaged target."""

import shutil

import pytest

from tests.integration.backups.conftest import wait_for
from tests.long.restores.damage import cut, flip, lose, run_site, sort_by_size

VOLUMES = ("db", "files")


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """Everything was backed up twice; only the later state has the network `second`."""
    with run_site(tmp_path_factory.mktemp("disaster"), 2) as site:
        site.deploy(*VOLUMES, has_image=True)
        for network in ("first", "second"):
            site.first_files = {path.name for path in site.target.rglob("*")}
            site.swarm("network", "create", "--driver", "overlay", network)
            for name in VOLUMES:
                site.write(name, "rows")
            site.swarm("backup-target", "run")
            site.settle()
            site.note_backups("db")
        yield site


@pytest.fixture
def target(site):
    """A copy of the target."""
    with site.copy_target() as copy:
        yield copy


def _list_states(site):
    return [
        b["ID"] for b in site.cluster.api("m1", "GET", "/backups/v1/target")["Cluster"]["Backups"]
    ]


def _check_restored(site, *, is_newest=True):
    assert ("second" in site.swarm("network", "ls", host="m2").stdout) == is_newest
    for name in VOLUMES:
        assert site.read(name, "m2") == site.read(name)


@pytest.mark.parametrize(
    ("pattern", "harm"),
    [("data/*/*", lose), ("data/*/*", flip), ("index/*", cut), ("config", lose), ("keys/*", flip)],
)
def test_state_and_volumes_come_back_without_the_images(site, target, pattern, harm):
    """The command names the missing image, and fails at its end."""
    for path in (target / "repositories/cluster").glob(pattern):
        harm(path)
    done = site.recover()
    assert (done.returncode, "could not be restored: app" in done.stderr) == (1, True)
    _check_restored(site)


def _take_over_and_drill(site, key):
    for command in (["takeover"], ["run"], ["drill", "--identity", site.directory / key]):
        site.swarm("backup-target", *command, host="m2")


def test_damage_that_a_restore_has_met_is_repaired_before_the_next_backup(site, target):
    """The size of the repository does not show it."""
    flip(sort_by_size(target.glob("repositories/cluster/data/*/*"))[-1])
    assert site.recover().returncode == 1
    assert "do not verify" in site.swarm("backup-target", "inspect", host="m2").stdout
    _take_over_and_drill(site, "key")


def test_images_can_be_left_out(site, target):
    """Their repository is not needed then."""
    shutil.rmtree(target / "repositories/cluster")
    assert site.recover("--no-images").returncode == 0
    _check_restored(site)


def test_images_come_from_another_backup(site, target):
    """The newest state is still taken."""
    lose(target / "repositories/cluster/snapshots" / _list_states(site)[0])
    assert site.recover().returncode == 0
    _check_restored(site)
    site.swarm("service", "create", "--init", "--name", "app", "app:1", host="m2")


def test_earlier_state_is_taken_only_on_request(site, target):
    """The volumes still get their newest backups, and backups go on."""
    newest, earlier, *_ = _list_states(site)
    flip(target / "states" / newest)
    assert site.recover("--dry-run").returncode == 0
    lose(target / "repositories/cluster/snapshots" / newest)
    done = site.recover()
    assert (done.returncode, earlier[:12] in done.stderr) == (1, True)
    assert site.cluster.state("m2") == "inactive"
    assert site.recover("--state", earlier[:12]).returncode == 0
    _check_restored(site, is_newest=False)
    site.swarm("backup-target", "takeover", host="m2")
    site.swarm("backup-target", "run", host="m2")


@pytest.mark.parametrize("harm", [lose, flip])
def test_spare_records_are_used(site, target, harm):
    """The marker is not needed either."""
    lose(target / "swarm-backups.json")
    for path in target.glob("records/*"):
        harm(path)
    assert site.recover().returncode == 0
    _check_restored(site)
    site.swarm("backup-target", "takeover", host="m2")


def test_volume_without_any_record_does_not_start_empty(site, target):
    """The state has its password."""
    for path in target.glob("*records/db-*"):
        lose(path)
    done = site.recover()
    assert (done.returncode, "volume db on m1 has no record" in done.stderr) == (0, True)
    assert site.read("db", "m2") in site.expected.values()


def test_damaged_volume_holds_up_no_other_and_the_advice_works(site, target):
    """Its service waits until the user takes the earlier backup."""
    packs = target.glob("repositories/db-*/data/*/*")
    flip(sort_by_size(path for path in packs if path.name not in site.first_files)[-1])
    done, (_, first) = site.recover(), site.list_conditions("db")
    command = f"volume restore --id {first[:12]} --node m2 db"
    assert (done.returncode, command in done.stderr) == (1, True)
    assert site.read("files", "m2") == site.read("files")
    site.swarm(*command.split(), host="m2")
    assert site.read("db", "m2") == site.expected[first]
    assert site.recover().returncode == 0


def test_volume_without_index_config_and_key_is_repaired_after_the_takeover(site, target):
    """Before that, a verification writes nothing."""
    for pattern in ("index/*", "keys/*", "config"):
        for path in target.glob(f"repositories/db-*/{pattern}"):
            lose(path)
    before = set(target.rglob("*"))
    assert "backup-target takeover" in site.recover().stderr
    assert "takeover" in site.swarm("backup-target", "verify", host="m2", check=False).stderr
    assert set(target.rglob("*")) == before
    site.swarm("backup-target", "takeover", host="m2")
    assert "repaired" in site.swarm("backup-target", "verify", host="m2", check=False).stderr
    wait_for(
        lambda: "awaiting" not in site.swarm("volume", "backups", host="m2").stdout,
        "the restore is tried again",
        120,
    )
    _check_restored(site)


def test_new_recipient_has_all_records_when_set_returns(site):
    """The former key opens none, and a state from before the change does not bring it back."""
    earlier = _list_states(site)[0]
    site.swarm("backup-key", site.directory / "new")
    site.swarm("backup-target", "set", site.target, "--recipient", site.directory / "new.pub")
    records = list(site.target.glob("*records/*-*"))
    assert len(records) == 2 * len(VOLUMES)
    for record in records:
        site.swarm("backup-target", "password", "--identity", site.directory / "new", record)
    with site.copy_target():
        assert "different key" in site.recover("--dry-run").stderr
        assert "another key" not in site.recover("--dry-run", key="new").stderr
        assert "another key" not in site.recover("--state", earlier, key="new").stderr
        _take_over_and_drill(site, "new")
