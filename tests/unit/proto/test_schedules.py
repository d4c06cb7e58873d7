"""Cron lines: when runs are due, also when the clocks change, and which lines are refused."""

from datetime import datetime, timedelta
from zoneinfo import ZoneInfo

import pytest
from hypothesis import given
from hypothesis import strategies as st

from proto.errors import InvalidError
from proto.services.schedules import Schedule, schedule_of

BERLIN = "Europe/Berlin"


def at(text, zone=BERLIN):
    """Return a local time in seconds since the epoch."""
    return datetime.fromisoformat(text).replace(tzinfo=ZoneInfo(zone)).timestamp()


def test_due_times_are_those_of_the_time_zone():
    """The moment itself counts as the latest, not as the following one."""
    daily = schedule_of({"swarm.job.schedule": "30  2 * * *", "swarm.job.zone": BERLIN})
    assert daily == Schedule("30 2 * * *", BERLIN)
    now = at("2026-06-01 02:30")
    assert daily.latest(now) == now
    assert daily.latest(now - 1) == at("2026-05-31 02:30")
    assert daily.following(now) == at("2026-06-02 02:30")
    assert schedule_of({}) is None


def test_clocks_that_change():
    """The hour that is left out runs right after it; the one that comes twice runs once."""
    daily = Schedule("30 2 * * *", BERLIN)
    assert daily.following(at("2026-03-29 01:00")) == at("2026-03-29 03:00")
    first = daily.following(at("2026-10-25 01:00"))
    assert daily.following(first) == at("2026-10-26 02:30")


@given(
    line=st.sampled_from(["30 2 * * *", "45 1 * * *", "*/15 * * * *", "0 3 * * 0", "5 1,2 * * *"]),
    change=st.sampled_from(
        [
            ("2026-03-29 03:00", BERLIN),
            ("2026-10-25 02:00", BERLIN),
            ("2026-11-01 01:00", "America/New_York"),
            ("2026-04-05 01:30", "Australia/Lord_Howe"),
        ]
    ),
    offset=st.timedeltas(timedelta(days=-1), timedelta(days=1)),
)
def test_both_directions_agree_while_clocks_change(line, change, offset):
    """Otherwise a leader would be woken for a run that is never due, again and again."""
    schedule, now = Schedule(line, change[1]), at(*change) + offset.total_seconds()
    latest, following = schedule.latest(now), schedule.following(now)
    assert latest <= now < following
    assert schedule.following(latest) == following
    assert schedule.latest(following) == following


@pytest.mark.parametrize(
    ("line", "zone", "message"),
    [
        ("61 * * * *", "UTC", "bad minute"),
        ("* * * *", "UTC", "not a valid cron expression"),
        ("* * * * * *", "UTC", "not a valid cron expression"),
        ("0 0 30 2 *", "UTC", "not a valid cron expression"),
        ("@often", "UTC", "five fields"),
        ("@daily", "Europe/Atlantis", "unknown time zone"),
        ("@daily", "../../etc/passwd", "unknown time zone"),
    ],
)
def test_what_is_no_schedule_is_refused(line, zone, message):
    """The sentence says what to write."""
    with pytest.raises(InvalidError, match=message) as caught:
        Schedule(line, zone).check()
    assert ": use " in str(caught.value)


def test_nicknames():
    """As in crontab."""
    Schedule("@hourly", "UTC").check()
    assert Schedule("@hourly", "UTC").following(0) == 3600
