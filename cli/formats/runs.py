"""Turns what the daemon says of a job into the rows of `service runs`. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from cli.errors import CommandError
from cli.output.views import Listing, Row
from gotext.durations import human_duration, parse_instant

VIEW = Listing(
    headers={"Run": "RUN", "Due": "DUE", "Duration": "DURATION", "Outcome": "OUTCOME"},
    columns=("Run", "Due", "Duration", "Outcome"),
)


def run_rows(service: Mapping[str, Any], *, now: float) -> list[Row]:
    """Return the next run and the latest ones, newest first.

    Raises:
        CommandError: the service has no schedule.
    """
    name, job = service["Spec"]["Name"], service.get("JobStatus") or {}
    if "Runs" not in job:
        raise CommandError(
            f"service {name} has no schedule: to schedule a job, use swarm service update "
            f"--schedule '0 * * * *' {name}"
        )
    rows: list[Row] = []
    if "NextExecution" in job:
        seconds = _at(job["NextExecution"]) - now
        due = f"{job['NextExecution']} (in {human_duration(max(seconds, 0.0)).lower()})"
        rows.append({"Run": "", "Due": due, "Duration": "", "Outcome": "next"})
    for run in reversed(job["Runs"]):
        is_begun = "JobIteration" in run
        started_at = _at(run.get("StartedAt") or run["DueAt"])
        ended_at = _at(run["EndedAt"]) if "EndedAt" in run else now
        rows.append(
            {
                "Run": str(run["JobIteration"]["Index"]) if is_begun else "",
                "Due": run["DueAt"],
                "Duration": human_duration(ended_at - started_at) if is_begun else "",
                "Outcome": ": ".join(filter(None, (run["Outcome"], run.get("Reason")))),
            }
        )
    return rows


def _at(text: str) -> float:
    return parse_instant(text) or 0.0
