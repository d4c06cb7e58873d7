"""The decisions about databases' logs, and the files that have them."""

import os
import struct
import time
from datetime import datetime

import pytest
from msgspec.structs import replace

from cli.commands.backups.moments import describe_moment, parse_moment
from cli.errors import CommandError
from manager.backups import chains, settings
from manager.controllers.backups.layout import is_foreign
from proto.databases import wal, walcommands
from proto.errors import InvalidError, PreconditionError, RuntimeFailedError
from proto.objects import BackupEntry, BackupSet, LogChain
from proto.volumes.backuplabels import parse_policy
from tests.unit.backups.conftest import DAY, KEYS, TARGET
from worker.backups.datadirectory import DataDirectory, has_slot
from worker.backups.logfiles import NO_DIGEST, LogFile, open_file, parse_name, seal_file
from worker.backups.messages import DatabaseState

SEGMENT = 1 << 20
LABEL = "swarm.backup.continuous"


def digest(number):
    """Return the digest at the end of a file."""
    return f"{number:016x}"


# File n has segment n, and all commits until the time 100 n.
FILES = [
    LogFile("a", n * SEGMENT, digest(n - 1), (n + 1) * SEGMENT, digest(n), 100.0 * n)
    for n in range(1, 7)
]
CHAIN = LogChain("a", 7, 1, SEGMENT, 18, ".", "", "w1", 7 * SEGMENT, digest(6), 650.0)
BASE = BackupEntry("b" * 64, 250.5, "pause", chain="a", log_position=3 * SEGMENT)
ROW = BackupSet(id="s", node_id="w1", labels={LABEL: "true"}, entries=(BASE,), chains=(CHAIN,))
STATE = DatabaseState(
    task_id="t",
    system_id=7,
    timeline=1,
    segment_bytes=SEGMENT,
    major=18,
    directory=".",
    position=8 * SEGMENT,
)


@pytest.mark.parametrize(
    ("moment", "last", "target"), [(260, 3, 260), (400, 4, 400), (620, 6, 0), (0, 6, 0)]
)
def test_plan_reaches_from_before_the_base_to_the_moment(moment, last, target):
    """After the last file the database was idle, so that file's end is the state."""
    plan = chains.plan_replay(ROW, BASE, FILES, moment)
    assert (plan.files, plan.moment) == (FILES[1:last], target)


@pytest.mark.parametrize("lost", [1, 3, 5])
def test_missing_file_is_a_gap_also_at_either_end(lost):
    """PostgreSQL would take it for the end of the log."""
    with pytest.raises(PreconditionError, match="has a gap"):
        chains.plan_replay(ROW, BASE, FILES[:lost] + FILES[lost + 1 :], 0)


def test_moment_before_a_gap_is_restored_and_one_after_the_log_is_not():
    """The error names the last moment."""
    assert chains.plan_replay(ROW, BASE, FILES[:3] + FILES[4:], 300).files == FILES[1:3]
    with pytest.raises(PreconditionError, match="--at 1970-01-01T00:10:50Z is its last"):
        chains.plan_replay(ROW, BASE, FILES, 651)


def test_file_of_another_history_fills_no_gap():
    """A leader has stored it just before a fail-over."""
    other = FILES[3]._replace(digest=digest(99), reached_at=390.0)
    assert chains.plan_replay(ROW, BASE, [*FILES, other], 0).files == FILES[1:]
    with pytest.raises(PreconditionError, match="has a gap"):
        chains.plan_replay(ROW, BASE, [*FILES[:3], other, *FILES[4:]], 0)


def test_restored_cluster_replays_files_that_its_record_does_not_know():
    """The record is as old as the base."""
    stale = replace(CHAIN, position=3 * SEGMENT, digest=digest(2), reached_at=200.0)
    row = replace(ROW, chains=(stale,))
    assert chains.plan_replay(row, BASE, FILES, 0).files == FILES[1:]
    assert chains.plan_replay(row, BASE, FILES[:2], 0) is None


def test_chain_ends_where_a_failover_may_have_lost_part_of_a_base():
    """Otherwise only the database's identity and position count."""
    assert chains.can_continue(replace(ROW, node_id="w2"), STATE)
    late = replace(ROW, entries=(replace(BASE, taken_at=700.0),))
    assert chains.can_continue(late, STATE)
    assert not chains.can_continue(replace(late, node_id="w2"), STATE)
    for change in ({"timeline": 2}, {"system_id": 8}, {"position": 6 * SEGMENT}):
        assert not chains.can_continue(ROW, replace(STATE, **change))


def test_chain_asks_for_one_base_unless_its_target_is_a_former_one():
    """An inconsistent backup is not repeated at once."""
    row = replace(ROW, created_at=1.0, entries=())
    assert chains.needs_base(row)
    assert not chains.needs_base(replace(row, entries=(replace(BASE, flaw="late"),)))
    assert not chains.needs_base(replace(row, attempted_at=1.0))
    assert not chains.needs_base(replace(row, chains=(replace(CHAIN, digest=NO_DIGEST),)))


def test_copied_target_ends_the_chain_and_keeps_its_period(story):
    """The copy lacks what was shipped last."""
    set_id = story.deploy_volume("db", labels={LABEL: "true"})
    story.put(replace(story.get(set_id), entries=(BASE,), chains=(CHAIN,)))
    assert chains.can_continue(story.get(set_id), STATE)
    moved = replace(TARGET, url="/mnt/copy")
    story.run(lambda tx: settings.store_target(tx, moved, KEYS, story.rng))
    assert not chains.can_continue(story.get(set_id), STATE)
    assert chains.list_periods(story.get(set_id)) == [(251, 650)]


def test_log_expires_a_week_after_the_next_base():
    """Files of unknown chains go too, and those for the next backup stay."""
    later = replace(BASE, id="c" * 64, taken_at=550.0, log_position=6 * SEGMENT)
    row, stray = replace(ROW, entries=(BASE, later)), FILES[5]._replace(chain="x")
    kept = chains.expire_bases(row, 549 + 7 * DAY)
    assert chains.list_expired(kept, [*FILES, stray]) == [FILES[0], stray]
    assert chains.list_periods(kept) == [(251, 650)]
    expired = chains.expire_bases(row, 550 + 7 * DAY)
    assert chains.list_expired(expired, FILES) == FILES[:4]
    assert chains.list_periods(expired) == [(550, 650)]
    assert chains.list_expired(replace(ROW, entries=()), FILES) == FILES[:5]
    longer = replace(row, labels={"swarm.backup.keep": "within=30d"})
    assert chains.expire_bases(longer, 29 * DAY) == longer


def test_listed_second_means_its_backup_only_without_a_log():
    """With one, nothing later than the moment may come back."""
    later = replace(BASE, id="c" * 64, taken_at=400.5)
    assert chains.choose_base(replace(ROW, entries=(BASE, later)), 400.0) == BASE
    plain = (replace(BASE, chain=""), replace(later, chain=""))
    assert chains.choose_base(replace(ROW, entries=plain, chains=()), 400.0) == plain[1]


def test_file_opens_only_with_its_name_and_password():
    """Its name is one of ours."""
    file, log = FILES[0], os.urandom(SEGMENT)
    content = seal_file(file, "secret", log, bytes(12))
    assert open_file(parse_name(file.name), "secret", content) == log
    assert not is_foreign(f"logs/db-1/{file.name}")
    assert is_foreign("logs/db-1/@eaDir/")
    for arguments in (
        (file._replace(reached_at=1.0), "secret", content),
        (file, "other", content),
        (file, "secret", b""),
    ):
        with pytest.raises(RuntimeFailedError, match="missing or damaged"):
            open_file(*arguments)


@pytest.mark.parametrize(
    ("own", "lacks"),
    [
        (b"a" * 5000, True),
        (b"a" * 5000 + bytes(50) + b"a" * 50, True),
        (b"a" * 8192 + b"recycled" * 512, True),
        (b"a" * 20_000, False),
        (b"a" * 30_000, False),
        (b"a" * 5000 + b"other", None),
        (b"other", None),
        (None, None),
    ],
    ids=["shorter", "unfinished", "recycled", "same", "longer", "diverged", "foreign", "missing"],
)
def test_base_is_compared_with_the_stored_log(tmp_path, own, lacks):
    """Only a log that continues it is replayed."""
    (tmp_path / "pg_wal").mkdir()
    if own is not None:
        (tmp_path / "pg_wal/000000010000000000000001").write_bytes(own.ljust(SEGMENT, b"\0"))
    directory = DataDirectory(tmp_path, CHAIN)
    directory.create_replay_folder()
    directory.write_log(SEGMENT, b"a" * 20_000)
    if lacks is None:
        with pytest.raises(RuntimeFailedError, match="does not continue"):
            directory.lacks_log(SEGMENT, SEGMENT + 20_000)
    else:
        assert directory.lacks_log(SEGMENT, SEGMENT + 20_000) is lacks


def test_links_lead_to_no_file_outside_the_volume(tmp_path):
    """Neither that of a segment, nor that of its folder."""
    name = wal.name_segment(1, SEGMENT, SEGMENT)
    (tmp_path / name).write_bytes(b"private")
    (folder := tmp_path / "volume/pg_wal").mkdir(parents=True)
    (folder / name).symlink_to(tmp_path / name)
    directory = DataDirectory(folder.parent, CHAIN)
    assert directory.read_log(SEGMENT, SEGMENT + 7) == b""
    (folder / name).unlink()
    folder.rmdir()
    folder.symlink_to(tmp_path)
    with pytest.raises(OSError, match="cross-device"):
        directory.read_log(SEGMENT, SEGMENT + 7)


def test_slot_is_found_in_the_layout_of_version_18(tmp_path):
    """That is two folders deep."""
    assert not has_slot(tmp_path)
    (tmp_path / "18/docker/pg_replslot/swarm_backup").mkdir(parents=True)
    assert has_slot(tmp_path)


@pytest.mark.parametrize(
    ("reached", "end", "length", "is_complete"),
    [
        (8000, 8000, 0, True),
        (8192, 8216, 0, True),
        (8000, 8192, 500, True),
        (8000, 8523, 500, True),
        (8000, 8524, 500, False),
        (8000, 9000, 0, False),
    ],
)
def test_replay_may_stop_only_before_a_partial_record(reached, end, length, is_complete):
    """The header of a page counts."""
    assert (
        wal.has_replayed(reached, end, SEGMENT, lambda _: struct.pack("=I", length)) is is_complete
    )


def test_names_limits_and_options_are_those_of_postgresql():
    """A segment's name has its number within 4 GiB."""
    assert wal.name_segment(2, (5 << 32) + (33 << 20), 16 << 20) == "000000020000000500000002"
    assert [walcommands.compute_kept_megabytes(n << 20) for n in (0, 3072, 6000)] == [
        31,
        1023,
        1023,
    ]
    for words in (("-N", "9"), ("postgres", "-N", "9"), ("entry.sh", "/bin/postgres", "-N", "9")):
        assert walcommands.list_server_options(words) == ("-N", "9")
    assert walcommands.list_server_options(("sh", "-c", "exec postgres")) == ()


def test_label_has_an_interval_and_needs_a_consistent_method():
    """`true` is a minute."""
    seconds = [parse_policy({LABEL: text}).log_seconds for text in ("true", "false", "10s")]
    assert seconds == [60, 0, 10]
    for labels in ({LABEL: "yes"}, {LABEL: "2h"}, {LABEL: "1m", "swarm.backup.method": "live"}):
        with pytest.raises(InvalidError, match=LABEL):
            parse_policy(labels)


@pytest.fixture
def now(monkeypatch):
    """14:30 on a machine that is an hour ahead of UTC."""
    with monkeypatch.context() as patch:
        patch.setenv("TZ", "CET-1")
        time.tzset()
        yield datetime.fromisoformat("2027-01-05T13:30:00Z").timestamp()
    time.tzset()


@pytest.mark.parametrize(
    ("text", "minutes_ago"),
    [
        *(("10m", 10), ("10 minutes ago", 10), ("1 hour 5 min", 65), ("2d", 2880)),
        *(("14:02", 28), ("9:30", 300), ("14:31", 1439), ("yesterday 14:02:00", 1468)),
        *(("13:02Z", 28), ("13:02 UTC", 28), ("today 14:31", -1), ("2027-01-05 14:02", 28)),
        *(("2027-01-05T13:02:00Z", 28), ("2027-01-05 13:02:00+00", 28), ("1799154120", 28)),
    ],
)
def test_times_are_read_as_people_type_them(now, text, minutes_ago):
    """Without a zone they are local."""
    assert parse_moment(text, now) == now - 60 * minutes_ago


@pytest.mark.parametrize("text", ["", "10", "25:00", "soon", "99999999999999999999"])
def test_unclear_times_are_rejected(now, text):
    """A number without a unit would be a time in 1970."""
    with pytest.raises(CommandError, match="invalid --at"):
        parse_moment(text, now)


def test_understood_moment_is_named_in_both_zones(now):
    """The cluster's messages have UTC."""
    assert describe_moment(now) == "Tue 2027-01-05 14:30:00 CET (2027-01-05T13:30:00Z)"
