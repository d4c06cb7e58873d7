"""Follows backup jobs, which go on in the cluster whatever becomes of the command."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator, Sequence
from typing import Any

from cli.errors import CommandError, DaemonError
from cli.parsing.flags import Flag
from cli.program import Console
from gotext.units import human_size
from proto.volumes.backupwire import JOBS_PATH, STATUS_PATH

DETACH = Flag("detach", "", "Do not wait for the end", "d")
OUTAGE_SECONDS_MAX = 60.0
"""How long the daemon may be unreachable, as during its restart."""
_POLL_SECONDS_MIN, _POLL_SECONDS_MAX = 0.05, 1.0
_LINE_SECONDS = 5.0
_WAIT_SECONDS, _WAIT_LINE_SECONDS = 2.0, 60.0
"""When a queued job is first shown, and how often at most with another reason."""


def describe_job(job: Any) -> str:
    """Say what a job does, or how it has ended."""
    sizes = "/".join(human_size(size) for size in (job["Done"], job["Total"]) if size)
    progress = f" ({sizes})" if job["State"] == "running" and job["Done"] else ""
    return f"{job['Title']}: {job['Message'] or job['State']}{progress}"


class JobFollower:
    """Prints each new step of jobs, and their progress from time to time."""

    def __init__(self, console: Console) -> None:
        """Begin to follow."""
        self._console = console
        self._started = console.monotonic
        self._shown: dict[str, tuple[str, float]] = {}

    def fetch(self, path: str) -> Any:
        """Return the JSON at a path, once the daemon responds."""
        deadline = self._console.monotonic + OUTAGE_SECONDS_MAX
        while True:
            try:
                with self._report_interruption():
                    return self._console.engine.get(path)
            except (CommandError, DaemonError) as error:
                is_final = isinstance(error, DaemonError) and error.status < 500  # noqa: PLR2004 -- HTTP
                if is_final or self._console.monotonic > deadline:
                    raise CommandError(f"{error}; the work goes on in the cluster") from error
                self._console.engine.close()
                time.sleep(_POLL_SECONDS_MAX)

    def show(self, job: Any) -> None:
        """Print a job if there is news; failures are left to the caller."""
        step, now = f"{job['State']} {job['Message']}", self._console.monotonic
        known, shown_at = self._shown.get(job["ID"], ("", 0.0))
        is_due = job["State"] == "running" and job["Done"] and now - shown_at >= _LINE_SECONDS
        is_worth = job["State"] in {"running", "done"} and job["Message"] != "starting"
        if job["State"] == "queued":
            is_repeat = known.startswith("queued") and now - shown_at < _WAIT_LINE_SECONDS
            is_worth = now - self._started >= _WAIT_SECONDS and not is_repeat
        if is_worth and (step != known or is_due):
            self._shown[job["ID"]] = step, now
            self._console.line(describe_job(job))
            self._console.flush()

    def wait(self) -> None:
        """Pause until the next look, for longer as the jobs take longer."""
        seconds = (self._console.monotonic - self._started) / 100
        with self._report_interruption():
            time.sleep(min(max(seconds, _POLL_SECONDS_MIN), _POLL_SECONDS_MAX))

    @contextlib.contextmanager
    def _report_interruption(self) -> Iterator[None]:
        try:
            yield
        except KeyboardInterrupt:
            self._console.warn("Operation continuing in background.")
            raise


def warn_of_omitted(console: Console) -> None:
    """Name the bind mounts and standalone volumes that are neither backed up nor opted out."""
    for text in console.engine.get(STATUS_PATH).get("Omitted", ()):
        console.warn(f"WARNING: not backed up: {text}")


def follow_jobs(console: Console, jobs: Sequence[Any], *, is_detached: bool) -> None:
    """Wait for the end of jobs.

    Raises:
        CommandError: one has failed.
    """
    if is_detached:
        for job in jobs:
            console.line(f"{job['Title']}: {job['Kind']} queued")
        return
    follower, failures = JobFollower(console), []
    waiting = {job["ID"]: job for job in jobs}
    while waiting:
        follower.wait()
        found = {job["ID"]: job for job in follower.fetch(JOBS_PATH)}
        for job_id in list(waiting):
            job = found.get(job_id)
            if job is None:
                title = waiting.pop(job_id)["Title"]
                failures.append(f"{title}: the result is not known any more")
                continue
            follower.show(job)
            if job["State"] in {"done", "failed"}:
                del waiting[job_id]
                failures += [describe_job(job)] if job["State"] == "failed" else []
    if failures:
        raise CommandError("\n".join(failures))
