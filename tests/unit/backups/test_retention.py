"""Which backups are kept."""

from datetime import UTC, datetime

import pytest
from hypothesis import given
from hypothesis import strategies as st

from manager.backups.retention import apply_retention, find_last_good
from proto.errors import InvalidError
from proto.objects import BackupEntry
from proto.volumes.backuplabels import KEEP_DEFAULT, KEPT_MAX, parse_policy, parse_retention

DAY = 86_400
NEW_YEAR = datetime(2026, 1, 1, 3, tzinfo=UTC).timestamp()


def take(times_and_flaws, keep=KEEP_DEFAULT):
    """Apply the retention after each backup, as the leader does."""
    kept = ()
    for number, (time, flaw) in enumerate(times_and_flaws):
        entry = BackupEntry(str(number), time, flaw=flaw)
        kept = apply_retention((*kept, entry), parse_retention(keep), time)
    return kept


def test_default_keeps_7_daily_4_weekly_and_6_monthly():
    """The last day of 2026 is a Thursday."""
    kept = take((NEW_YEAR + day * DAY, "") for day in range(365))
    days = [datetime.fromtimestamp(entry.taken_at, UTC).strftime("%m-%d") for entry in kept]
    months = ["07-31", "08-31", "09-30", "10-31", "11-30"]
    assert days == [*months, "12-13", "12-20", *(f"12-{day}" for day in range(25, 32))]


def test_second_backup_of_a_day_does_not_displace_the_first_at_once():
    """Somebody backs up before a migration, and again after it has gone wrong."""
    assert len(take([(NEW_YEAR, ""), (NEW_YEAR + 600, "")])) == 2


@given(st.lists(st.tuples(st.integers(1, 40 * DAY), st.booleans()), min_size=1, max_size=40))
def test_inconsistent_backups_displace_no_consistent_one(steps):
    """The good ones are those that would be kept without the others."""
    time, taken = NEW_YEAR, []
    for pause, is_flawed in steps:
        taken.append((time := time + pause, "torn" * is_flawed))
    keep = "last=2,weekly=2"
    good = [entry.taken_at for entry in take(taken, keep) if not entry.flaw]
    assert good == [entry.taken_at for entry in take([t for t in taken if not t[1]], keep)]


def test_backups_every_minute_stay_within_the_limit_and_keep_the_days():
    """The recent ones give way."""
    days = [(NEW_YEAR + day * DAY, "") for day in range(3)]
    minutes = [(NEW_YEAR + 3 * DAY + 60 * minute, "") for minute in range(KEPT_MAX + 5)]
    kept = take([*days, *minutes])
    assert (len(kept), kept[0].taken_at) == (KEPT_MAX, NEW_YEAR)


def test_restore_takes_the_last_consistent_backup_until_a_time():
    """It never takes a later one."""
    entries = [BackupEntry("a", 10), BackupEntry("b", 20, flaw="torn"), BackupEntry("c", 30)]
    found = [find_last_good(entries, before) for before in (0, 29, 9)]
    assert found == [entries[2], entries[0], None]


@pytest.mark.parametrize(
    ("label", "text", "message"),
    [
        ("", "no", "use true or false"),
        (".metod", "stop", "did you mean swarm.backup.method"),
        (".method", "dump", "needs two commands"),
        (".dump", "pg_dumpall", "needs two commands"),
        (".keep", "7", "use a list such as"),
        (".keep", "daily=0", "must keep 1 to 500"),
        (".keep", "daily=501", "must keep 1 to 500"),
        (".schedule", "nightly", "not a valid cron expression"),
        (".max-pause", "30", "use a duration"),
    ],
)
def test_wrong_label_is_rejected(label, text, message):
    """The error says what to write."""
    with pytest.raises(InvalidError, match=message):
        parse_policy({f"swarm.backup{label}": text})
