"""When the runs of a job with a schedule are due: cron expressions in a time zone. Pure.

Daylight saving time is treated as in Debian's cron: what is due in the hour that is left out runs
right after it, and what is due once a day runs once when an hour comes twice.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from proto.errors import InvalidError
from proto.objects import RunOutcome, Service
from proto.services.choices import SCHEDULE, TIME_ZONE

FIELDS = 5
NICKNAMES = {
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
    "@monthly": "0 0 1 * *",
    "@weekly": "0 0 * * 0",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@hourly": "0 * * * *",
}
"""Source: crontab(5)."""


_NO_ZONE = (KeyError, OSError, ValueError)


class Schedule(NamedTuple):
    """A cron expression with five fields, or a nickname for one, and the name of a time zone."""

    expression: str
    zone: str

    def latest(self, now: float) -> float | None:
        """Return the last time at which a run was due, `now` included; None if there was none.

        All times are in seconds since the epoch.
        """
        due = next(self._times(now + 1, is_reverse=True), None)
        # In an hour that comes twice, the library passes over what was due in the first of both.
        while due is not None and (later := self.following(due)) is not None and later <= now:
            due = later
        return due

    def following(self, now: float) -> float | None:
        """Return the first time after `now` at which a run is due; None if there is none."""
        # In the second of such hours, the library begins with the first one.
        return next((due for due in self._times(now, is_reverse=False) if due > now), None)

    def _times(self, start: float, *, is_reverse: bool) -> Iterator[float]:
        """Return the times before or after `start`; none of a schedule that is not known here.

        `check` refuses such a schedule. But another manager may have a newer list of time zones, or
        the label may be older than its meaning, and a leader has to go on with all other services.
        """
        from zoneinfo import ZoneInfo  # noqa: PLC0415 -- few services have a schedule

        from cronsim import CronSim, CronSimError  # noqa: PLC0415 -- the same

        try:
            at = datetime.fromtimestamp(int(start), UTC).astimezone(ZoneInfo(self.zone))
            times = CronSim(self._line(), at, is_reverse)
        except (*_NO_ZONE, CronSimError):
            return iter(())
        return (due.timestamp() for due in times)

    def _line(self) -> str:
        return NICKNAMES.get(self.expression, self.expression)

    def check(self) -> None:
        """Refuse an expression that is not one, or never due, and an unknown time zone.

        Raises:
            InvalidError: the message has an example.
        """
        from zoneinfo import ZoneInfo  # noqa: PLC0415 -- few services have a schedule

        from cronsim import CronSim, CronSimError  # noqa: PLC0415 -- the same

        try:
            ZoneInfo(self.zone)
        except _NO_ZONE as error:
            raise InvalidError(
                f"unknown time zone {self.zone[:60]!r} in the schedule: use a name such as UTC or "
                "Europe/Berlin"
            ) from error
        line, example = self._line(), "use five fields such as '*/5 * * * *', or @daily"
        if len(line.split()) != FIELDS:
            raise InvalidError(
                f"the schedule {self.expression[:60]!r} is not a valid cron expression: {example}"
            )
        try:
            is_ever_due = next(CronSim(line, _SOME_DAY), None) is not None
        except CronSimError as error:
            problem = str(error)[:60].lower()
            raise InvalidError(
                f"the schedule {self.expression[:60]!r} is not a valid cron expression "
                f"({problem}): {example}"
            ) from error
        if not is_ever_due:
            raise InvalidError(f"the schedule {self.expression[:60]!r} is never due: {example}")


_SOME_DAY = datetime(2026, 1, 1, tzinfo=UTC) - timedelta(seconds=1)


def schedule_of(labels: Mapping[str, str]) -> Schedule | None:
    """Return the schedule in a service's labels; None if it has none."""
    expression = " ".join(labels.get(SCHEDULE, "").split())
    return Schedule(expression, labels.get(TIME_ZONE, "") or "UTC") if expression else None


def is_in_progress(job: Service) -> bool:
    """Tell whether a job is to have tasks now: one with a schedule has them during its runs."""
    if schedule_of(job.spec.labels) is None:
        return True
    runs = job.job_schedule.runs if job.job_schedule is not None else ()
    return any(run.outcome is RunOutcome.RUNNING for run in runs)
