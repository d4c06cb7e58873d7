"""The decisions about a target that is away, full, shared with other programs, or was left."""

import random

import pytest
from msgspec.structs import replace

from manager.backups import formertargets, jobs, settings
from manager.backups.retention import reapply_retention
from manager.backups.targets import space
from manager.backups.targets.s3errors import is_s3_outage
from manager.backups.targets.sshlogin import is_ssh_outage
from manager.controllers.backups.former import parse_key
from manager.controllers.backups.layout import is_foreign
from manager.store.backup_sets import get_keys
from proto.errors import ConflictError, InvalidError
from proto.objects import BackupEntry, BackupJob, BackupKeys, BackupSet
from proto.volumes.backuplabels import parse_policy
from proto.volumes.backupwire import TargetAccess, TargetSpec
from tests.unit.backups.conftest import DAY, HOUR, KEYS, TARGET

MIB, NAME = 1 << 20, "ab" * 32


def test_only_errors_that_may_pass_are_outages():
    """A full bucket and a rejected login are not."""
    passing = ((0, ""), (503, "SlowDown"), (500, ""), (429, ""), (400, "RequestTimeout"))
    lasting = ((403, "AccessDenied"), (404, "NoSuchBucket"), (507, "XMinioStorageFull"), (501, ""))
    assert [is_s3_outage(*error) for error in (*passing, *lasting)] == [True] * 5 + [False] * 4
    assert is_ssh_outage(["ssh: connect to host nas port 22: No route to host"])
    assert is_ssh_outage(["kex_exchange_identification: read: Connection reset by peer"])
    assert not is_ssh_outage(["backup@nas: Permission denied (publickey)."])
    assert not is_ssh_outage(["@ WARNING: REMOTE HOST IDENTIFICATION HAS CHANGED! @"])


def test_names_of_other_programs_are_foreign_only_in_our_folders():
    """A successor's directory has an equals sign."""
    own = (
        *("swarm-backups.json", "@eaDir/", "records/", "records/a.b_c-1=x2.00000000000000000007"),
        *(f"states/{NAME}", "reserve/12", "repositories/db-1=x/", "repositories/db/config"),
        *("repositories/db/data/0f/", f"repositories/db/data/ab/{NAME}", "repositories/db/keys/"),
    )
    foreign = (
        *("records/.DS_Store", "records/._db.1", "spare-records/@eaDir/", "repositories/#recycle/"),
        *("repositories/db/locks/@eaDir/", f"repositories/db/index/{NAME}/", "states/Thumbs.db"),
    )
    assert [path for path in (*own, *foreign) if is_foreign(path)] == list(foreign)


def test_reserve_grows_with_the_index_and_only_so_far_with_the_data():
    """Its files have 4 MiB."""
    sizes = ({}, {"data/a": 1000 * MIB}, {"data/a": 1 << 40, "index/a": 100 * MIB})
    assert [space.count_reserve_files(files) for files in sizes] == [1, 11, 58]


def test_only_a_lower_label_expires_backups_without_a_new_one():
    """However long the target has been full."""
    entries = tuple(BackupEntry(str(n), 100 * DAY + n * HOUR) for n in range(6))
    for label, count in (("within=24h", 6), ("last=2", 2)):
        retention = parse_policy({"swarm.backup.keep": label}).retention
        assert reapply_retention(entries, retention, 130 * DAY) == entries[-count:]


def test_no_prune_follows_a_failed_backup(story):
    """The next attempt uses what has arrived."""
    row = story.get(story.deploy_volume("db"))
    story.put(replace(row, is_dirty=True, foreign=()))
    story.run(lambda tx: jobs.queue_job(tx, row, BackupJob(id="job")))
    story.run(lambda tx: jobs.record_failure(tx, "job", "the target is away"))
    assert list(jobs.find_due(story.view, story.now + 1, story.rng)) == []


def _leave(story, number, records=()):
    keys = BackupKeys(key=bytes([number]) * 32, lineage=f"lineage{number}", owner=f"owner{number}")
    target = replace(TARGET, url=f"/mnt/{number}", recipient="new")
    story.run(lambda tx: settings.store_target(tx, target, keys, random.Random(1), records))


def test_cluster_remembers_its_last_targets(story):
    """The one to which it returns is not among them."""
    for number in (*range(2, 30), 25):
        _leave(story, number)
    urls = [former.url for former in formertargets.list_former(story.view)]
    assert urls == [f"/mnt/{n}" for n in range(29, 8, -1) if n != 25]
    assert "\\x" not in repr(formertargets.list_former(story.view))


def test_return_lists_the_recorded_backups_and_makes_none_at_once(story):
    """A record for an earlier recipient is written again."""
    story.add_backup(set_id := story.deploy_volume("db"))
    record = replace(story.get(set_id), record="db.1", recipient="old", error="failed")
    _leave(story, 1)
    story.now += 30 * DAY
    _leave(story, 2, [record])
    row = story.get(set_id)
    assert (row.entries, row.record, row.error) == (record.entries, "", "")
    due = {row.id: job.kind for row, job in jobs.find_due(story.view, story.now, story.rng)}
    assert due == {"cluster": "backup"}
    assert story.view.table(BackupSet).get("cluster").directory == "cluster-owner2"


def test_return_needs_force_and_gives_a_restored_copy_another_owner(story):
    """Both remember the same targets."""
    story.add_backup(story.deploy_volume("db"))
    former, marker = BackupKeys(lineage="old"), settings.Marker(1, "old", "someone")

    def choose(**given):
        return settings.choose_keys(story.view, marker, story.rng, is_empty=False, **given)

    with pytest.raises(ConflictError, match="add --identity"):
        choose(is_forced=True)
    with pytest.raises(ConflictError, match="again: use --force"):
        choose(is_forced=False, former=former)
    assert choose(is_forced=True, former=former) is former
    owner = formertargets.derive_owner(story.view, "old")
    story.run(lambda tx: settings.take_over(tx, "copy"))
    assert get_keys(story.view).lineage == KEYS.lineage
    assert formertargets.derive_owner(story.view, "old") != owner


def test_key_is_checked_and_never_shown():
    """It opens all records."""
    assert (parse_key(""), parse_key(NAME)) == (b"", b"\xab" * 32)
    for text in ("ab", "x" * 64):
        with pytest.raises(InvalidError, match="32 bytes"):
            parse_key(text)
    assert NAME not in repr(TargetSpec(access=TargetAccess(url="/mnt"), key=NAME))
