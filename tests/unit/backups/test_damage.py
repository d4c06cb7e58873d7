"""What follows from damage in a target, and what does not count as damage."""

import pytest
from msgspec.structs import replace

from manager.backups import damage, jobs, settings
from manager.backups.moments import choose_recovery_backup
from manager.backups.problems import find_set_problems
from manager.backups.recovery import plan_recovery
from manager.backups.retention import apply_retention, find_last_good
from manager.backups.states import rank_states
from proto.errors import InvalidError
from proto.objects import BackupEntry, BackupJob, BackupSet
from proto.volumes.backuplabels import parse_policy
from tests.unit.backups.conftest import DAY, KEYS, TARGET
from worker.backups.retries import find_lasting_error

ROW = BackupSet("set", entries=tuple(BackupEntry(name, n) for n, name in enumerate("abcd", 1)))


def _list_conditions(row):
    return [damage.find_condition(row, entry) for entry in row.entries]


def test_sample_neither_clears_damage_nor_makes_a_backup_whole():
    """Nothing counts as verified between the discovery of damage and the repair."""
    row = damage.mark_verified(damage.mark_damage(ROW, {"d": "lost"}, 5), 6, is_full=False)
    assert _list_conditions(row) == [*["sampled"] * 3, "damaged"]
    row = damage.mark_verified(row, 7, is_full=True)
    assert _list_conditions(row) == [*["whole"] * 3, "damaged"]
    assert _list_conditions(replace(row, verify_error="lost")) == [*["unverified"] * 3, "damaged"]
    assert _list_conditions(damage.mark_damage(row, {}, 8))[-1] == "unverified"


@pytest.mark.parametrize(
    ("damaged_at", "kept"), [(0, "abcd"), (-31 * DAY, "ab"), (99 * DAY, "abcd")]
)
def test_damaged_backups_displace_no_whole_one(damaged_at, kept):
    """They expire after a month."""
    entries = damage.mark_damage(ROW, {"c": "lost", "d": "lost"}, damaged_at).entries
    retention = parse_policy({"swarm.backup.keep": "last=2"}).retention
    assert "".join(entry.id for entry in apply_retention(entries, retention, 10)) == kept
    assert find_last_good(entries).id == "b"


def test_recovery_prefers_an_inconsistent_backup_to_a_damaged_one(story):
    """It says so."""
    set_id = story.deploy_volume("db")
    usable, lost = story.add_backup(set_id, flaw="late"), story.add_backup(set_id, damage="lost")
    entry = choose_recovery_backup(story.view, story.get(set_id))
    assert entry.id == usable
    assert lost[:12] in damage.describe_skipped(story.get(set_id), entry)


def test_error_of_a_verification_is_no_damage(story):
    """The backups stay as they are listed."""
    story.add_backup(set_id := story.deploy_volume("db"), verified_at=1, read_at=1)
    story.run(lambda tx: jobs.queue_job(tx, story.get(set_id), BackupJob("job", kind="verify")))
    story.run(lambda tx: jobs.record_error(tx, "job", "access denied"))
    row = story.get(set_id)
    assert [p.rule for p in find_set_problems(story.view, row, story.now)] == ["backup-failed"]
    assert _list_conditions(row) == ["whole"]


def test_state_is_chosen_by_its_id_or_is_the_newest_with_images():
    """A wrong ID gets the list."""
    row = replace(ROW, entries=(*ROW.entries, BackupEntry("e", 5, flaw="no images")))
    assert rank_states(row)[0].id == "d"
    assert rank_states(row, needs_images=False)[0].id == "e"
    assert [entry.id for entry in rank_states(row, "b")] == ["b"]
    with pytest.raises(InvalidError, match="a of 1970"):
        rank_states(row, "x")


def test_earlier_state_gets_a_volume_that_was_removed_later(story):
    """A verification writes the records of removed volumes too."""
    story.add_backup(set_id := story.deploy_volume("db"))
    later = replace(story.get(set_id), version=story.view.version + 9, is_present=False, users=())
    view = plan_recovery(
        story.view, [story.get("cluster"), later], TARGET, (), "new", story.now
    ).view
    assert view.table(BackupSet).get(set_id).is_awaited


def test_records_of_a_restored_cluster_are_told_from_our_own(story):
    """Otherwise a lost marker would undo a takeover."""
    assert not settings.has_other_writer(story.view, [f"cluster.{story.view.version}", "notes"])
    assert settings.has_other_writer(story.view, ["cluster.00000000001000000007"])


def test_new_recipient_gets_the_records_of_removed_volumes(story):
    """Setting it twice queues the work once."""
    story.add_backup(set_id := story.deploy_volume("db"))
    story.put(replace(story.get(set_id), record="db.1", is_present=False))
    for _ in range(2):
        story.run(
            lambda tx: settings.store_target(tx, replace(TARGET, recipient="new"), KEYS, story.rng)
        )
        story.run(lambda tx: settings.queue_rewrites(tx, story.rng))
    assert [job.set_id for job in settings.list_rewrites(story.view)].count(set_id) == 1


@pytest.mark.parametrize(
    ("end", "is_lasting"),
    [
        ("720.25ms: <data/0d64> does not exist", False),
        ("11.9s: <data/0d64> does not exist", True),
        ("11.9s: unexpected HTTP response (416): partial out of bounds read", True),
        ("11.9s: unexpected HTTP response (500): Internal Server Error", False),
    ],
)
def test_restic_is_given_up_only_for_a_file_that_stays_missing(end, is_lasting):
    """Other errors may pass."""
    line = f"Load(<data/0d64>, 762, 0) returned error, retrying after {end}"
    assert bool(find_lasting_error(line)) == is_lasting
