"""The state of a disk: its thresholds, the forecast, and how rarely it changes."""

import pytest

from node.doctor.checks import NodeReadings, checks_of
from node.space import judgement
from node.space.judgement import DiskSample, is_worth_reporting, judge_disk
from proto.objects import DiskState

MIB, GIB = 1 << 20, 1 << 30
FILLING, LOW, FULL = DiskState


def state_of(total, free, growth=0.0, former=None):
    """Return the state of a disk, or None."""
    status = judge_disk(DiskSample(total, free), growth, former)
    return status and status.state


def growth_of(used_at, hours):
    """Return the estimates of a node that looks at its disk once a minute."""
    trend, found = (), []
    for now in range(0, hours * 3600, 60):
        trend = judgement.extend_trend(trend, 100 * GIB - used_at(now), now)
        found.append(judgement.estimate_growth(trend))
    assert len(trend) == judgement.TREND_STEPS + 1
    return found


@pytest.mark.parametrize(
    ("total", "free", "state"),
    [
        (2 * GIB, 420 * MIB, None),
        (2 * GIB, 400 * MIB, LOW),
        (2 * GIB, 200 * MIB, FULL),
        (10 * GIB, 1900 * MIB, LOW),
        (100 * GIB, 11 * GIB, None),
        (100 * GIB, 9 * GIB, LOW),
        (100 * GIB, 1000 * MIB, FULL),
        (4000 * GIB, 21 * GIB, None),
        (0, 0, None),
    ],
)
def test_the_warning_comes_well_before_the_reserve(total, free, state):
    """Also on a small disk; and the node cleans up before it warns."""
    assert state_of(total, free) == state
    assert state is None or judgement.is_under_pressure(DiskSample(total, free))


@pytest.mark.parametrize(("free", "state"), [(200_000, None), (90_000, LOW), (9_000, FULL)])
def test_inodes_count(free, state):
    """A disk with free space but few inodes has the same states."""
    status = judge_disk(DiskSample(100 * GIB, 50 * GIB, 1_000_000, free))
    assert (status and status.state) == state
    assert status is None or "out of inodes" in judgement.describe_status(status, "/x")


def test_a_state_lasts_beyond_its_threshold():
    """Free space that moves around a threshold does not change the state."""
    assert state_of(2 * GIB, 220 * MIB, former=FULL) == FULL
    assert state_of(2 * GIB, 300 * MIB, former=FULL) == LOW
    assert state_of(2 * GIB, 220 * MIB, former=LOW) == LOW
    assert state_of(2 * GIB, 420 * MIB, former=LOW) == LOW
    assert state_of(2 * GIB, 500 * MIB, former=LOW) is None
    in_30_hours = 49 * GIB / (30 * 3600)
    assert state_of(100 * GIB, 50 * GIB, in_30_hours) is None
    assert state_of(100 * GIB, 50 * GIB, in_30_hours, former=FILLING) == FILLING


def test_steady_growth_is_forecast():
    """The time is that until the reserve is reached."""
    growth = growth_of(lambda now: now * MIB, hours=3)[-1]
    status = judge_disk(DiskSample(100 * GIB, 50 * GIB), growth)
    assert (status.state, status.seconds_until_full) == (FILLING, 49 * 1024)


@pytest.mark.parametrize("minutes", [1, 30, 60])
@pytest.mark.parametrize("start", [0, 2300, 9000])
def test_one_pull_or_build_is_no_growth(start, minutes):
    """However large it is, and wherever it falls between the samples."""

    def used_at(now):
        return int(30 * GIB * min(1, max(0, now - start) / (minutes * 60)))

    assert set(growth_of(used_at, hours=6)) == {0}


def test_a_status_is_replaced_rarely():
    """Each replacement is a write to the replicated state."""
    low, lower, full = (judge_disk(DiskSample(2 * GIB, n * MIB)) for n in (400, 300, 100))
    assert not is_worth_reporting(None, None, 1e6)
    assert not is_worth_reporting(low, lower, 600)
    assert not is_worth_reporting(low, low, 1e6)
    assert is_worth_reporting(low, lower, 3600)
    assert all(is_worth_reporting(*pair, 0) for pair in ((None, low), (low, full), (low, None)))


@pytest.mark.parametrize(("free", "grade"), [(1000, "ok"), (400, "warning"), (100, "failure")])
def test_doctor_fails_at_the_reserve(free, grade):
    """Before that, it warns."""
    readings = NodeReadings(state_dir="/x", state_disk=judge_disk(DiskSample(2 * GIB, free * MIB)))
    assert [check.grade for check in checks_of(readings) if check.topic == "disk"] == [grade]
