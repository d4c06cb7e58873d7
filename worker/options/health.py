"""Decides when a container's health check runs and what its results mean. Pure.

The rules are Docker's. The state begins as STARTING. After the first successful check it is
HEALTHY. After `retries` failed checks in a row it is UNHEALTHY; failures in the start period do not
count as long as no check has succeeded. The pause between two checks counts from the end of the
earlier one. In the start period, until the first success, the pause is the start interval.

Swarm can add *early* checks between these, until the first success. Their failures do not count,
and they move a regular check only if they are still running when it is due.

Docker Compose ends no container for its health, so its files often lack a start period. Without
one, a *patient* monitor stays STARTING for some minutes, however many checks fail.

Source: Docker's Dockerfile reference, HEALTHCHECK (30 s, 30 s, 3, 0 s, 5 s).
"""

from __future__ import annotations

from enum import Enum

import msgspec

from proto.objects import NANOSECONDS, HealthConfig

INTERVAL_SECONDS = 30.0
TIMEOUT_SECONDS = 30.0
RESULTS_KEPT = 5
RETRIES = 3
START_INTERVAL_SECONDS = 5.0
EARLY_SECONDS_MIN, EARLY_SECONDS_MAX = 1.0, 5.0
"""The pause before an early check: a tenth of the container's age, within these bounds."""
PATIENCE_SECONDS = 300.0


class Health(Enum):
    """The health of a container by its checks so far."""

    STARTING = "starting"
    HEALTHY = "healthy"
    UNHEALTHY = "unhealthy"


def merged(spec: HealthConfig | None, image: HealthConfig | None) -> HealthConfig | None:
    """Merge the health checks of the spec and the image; None if there is no check.

    As in Docker, settings that are empty in the spec come from the image, and the test `NONE`
    disables the check.
    """
    base = image if image is not None else HealthConfig()
    if spec is not None:
        base = HealthConfig(
            test=spec.test or base.test,
            interval_ns=spec.interval_ns or base.interval_ns,
            timeout_ns=spec.timeout_ns or base.timeout_ns,
            retries=spec.retries or base.retries,
            start_period_ns=spec.start_period_ns or base.start_period_ns,
            start_interval_ns=spec.start_interval_ns or base.start_interval_ns,
        )
    return base if command_of(base) else None


def command_of(config: HealthConfig) -> tuple[str, ...]:
    """Return the command line of the check; empty if there is nothing to run."""
    match config.test:
        case ("CMD", *argv):
            return tuple(argv)
        case ("CMD-SHELL", *words) if words:
            return ("/bin/sh", "-c", " ".join(words))
        case _:
            return ()


class HealthResult(msgspec.Struct, frozen=True, kw_only=True):
    """The result of one health check; times are seconds since the epoch."""

    started_at: float
    ended_at: float
    exit_code: int
    output: str


def with_result(results: tuple[HealthResult, ...], new: HealthResult) -> tuple[HealthResult, ...]:
    """Return the newest results of a container's checks, which `inspect` shows."""
    return (*results, new)[-RESULTS_KEPT:]


class HealthMonitor:
    """The health of one running container.

    `next_check_at` is None while a check is running. The result is reported by `finished`.
    """

    def __init__(
        self,
        config: HealthConfig,
        now: float,
        *,
        checks_early: bool = False,
        is_patient: bool = False,
    ) -> None:
        """Begin in the state STARTING; the first regular check is one interval after `now`."""
        self.argv = command_of(config)
        assert self.argv
        self.timeout_seconds = _seconds(config.timeout_ns, TIMEOUT_SECONDS)
        self.health = Health.STARTING
        self.failing_streak = 0
        self._interval = _seconds(config.interval_ns, INTERVAL_SECONDS)
        self._start_interval = _seconds(config.start_interval_ns, START_INTERVAL_SECONDS)
        self._retries = config.retries or RETRIES
        self._start_period_end = now + config.start_period_ns / NANOSECONDS
        self._counts_from = self._start_period_end
        if is_patient and not config.start_period_ns:
            self._counts_from += PATIENCE_SECONDS
        self._checks_early = checks_early
        self._started_at = self._began_at = now
        self._regular_at = now + self._pause(now)
        self.next_check_at: float | None = self._find_next_time(now)

    def begin(self, now: float) -> None:
        """Record that a check has begun."""
        assert self.next_check_at is not None
        self._began_at = now
        self.next_check_at = None

    def finished(self, *, is_success: bool, now: float) -> None:
        """Record the result of a check, and schedule the next one."""
        assert self.next_check_at is None
        if is_success:
            self.health = Health.HEALTHY
            self.failing_streak = 0
        elif self._counts_failure():
            self.failing_streak += 1
            if self.failing_streak >= self._retries:
                self.health = Health.UNHEALTHY
        self._schedule(now)

    def skipped(self, now: float) -> None:
        """Schedule the next check after one that the node could not run."""
        assert self.next_check_at is None
        self._schedule(now)

    def _was_early(self) -> bool:
        is_starting = self._checks_early and self.health is Health.STARTING
        return is_starting and self._began_at < self._regular_at

    def _counts_failure(self) -> bool:
        if self.health is not Health.STARTING:
            return True
        return self._began_at >= self._counts_from and not self._was_early()

    def _schedule(self, now: float) -> None:
        if not self._was_early():
            self._regular_at = now + self._pause(now)
        self.next_check_at = self._find_next_time(now)

    def _find_next_time(self, now: float) -> float:
        if not self._checks_early or self.health is not Health.STARTING:
            return self._regular_at
        pause = min(max((now - self._started_at) / 10, EARLY_SECONDS_MIN), EARLY_SECONDS_MAX)
        return min(now + pause, max(self._regular_at, now))

    def _pause(self, now: float) -> float:
        is_within_start = self.health is Health.STARTING and now < self._start_period_end
        return self._start_interval if is_within_start else self._interval


def _seconds(value_ns: int, default: float) -> float:
    return value_ns / NANOSECONDS if value_ns else default
