"""Early health checks find a ready container sooner, and never fail a slow one sooner."""

import pytest

from proto.objects import NANOSECONDS, HealthConfig
from worker.options.health import Health, HealthMonitor


def run_checks(is_ready, *, checks_early=True, is_patient=False, seconds=0.0, **settings):
    """Return the time and the resulting health of each check, until ten minutes or a failure."""
    config = HealthConfig(test=("CMD", "true"), **settings)
    monitor = HealthMonitor(config, 0.0, checks_early=checks_early, is_patient=is_patient)
    checks = []
    while (now := monitor.next_check_at) < 600 and monitor.health is not Health.UNHEALTHY:
        monitor.begin(now)
        monitor.finished(is_success=is_ready(now), now=now + seconds)
        checks.append((now, monitor.health))
    return checks


def test_early_checks_end_with_the_first_success():
    """From then on the interval applies, and each failure counts."""
    checks = run_checks(lambda now: 2.5 < now < 10)
    assert [now for now, _ in checks] == [1, 2, 3, 33, 63, 93]
    assert (checks[2][1], checks[-1][1]) == (Health.HEALTHY, Health.UNHEALTHY)


@pytest.mark.parametrize(
    "settings",
    [{}, {"retries": 1}, {"start_period_ns": 62 * NANOSECONDS}, {"interval_ns": NANOSECONDS // 5}],
)
def test_container_fails_at_the_same_time_as_without_them(settings):
    """The regular checks keep their times, and only they count."""
    early = run_checks(lambda _: False, **settings)
    regular = run_checks(lambda _: False, checks_early=False, **settings)
    assert early[-1] == regular[-1]
    assert set(regular) <= set(early)


def test_hanging_early_checks_do_not_displace_the_regular_ones():
    """A regular check that became due meanwhile runs at once."""
    checks = run_checks(lambda _: False, seconds=30.0, retries=2)
    assert [now for now, _ in checks] == [1, 31, 66, 96]
    assert checks[-1][1] is Health.UNHEALTHY


def test_patience_lasts_until_the_first_success_unless_there_is_a_start_period():
    """A slow program gets healthy, and a broken one fails in the end."""
    settings = {"is_patient": True, "interval_ns": 2 * NANOSECONDS, "retries": 2}
    assert run_checks(lambda now: now > 200, **settings)[-1][1] is Health.HEALTHY
    assert run_checks(lambda _: False, **settings)[-1] == (302, Health.UNHEALTHY)
    assert run_checks(lambda now: now < 2, **settings)[-1] == (5, Health.UNHEALTHY)
    limited = run_checks(lambda _: False, start_period_ns=10 * NANOSECONDS, **settings)
    assert limited[-1] == (12, Health.UNHEALTHY)
