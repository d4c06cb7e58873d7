"""The rows of `service runs`."""

from __future__ import annotations

import pytest

from cli.errors import CommandError
from cli.formats.runs import run_rows


def test_the_next_run_comes_before_the_latest() -> None:
    """A run that did not begin has a reason, and neither a number nor a duration."""
    runs = [
        {
            "JobIteration": {"Index": 7},
            "DueAt": "2026-06-01T10:00:00Z",
            "StartedAt": "2026-06-01T10:01:00Z",
            "EndedAt": "2026-06-01T10:05:00Z",
            "Outcome": "complete",
        },
        {"DueAt": "2026-06-01T11:00:00Z", "Outcome": "left out", "Reason": "20 ran"},
    ]
    job = {"NextExecution": "2026-06-01T12:00:00Z", "Runs": runs}
    rows = run_rows({"Spec": {"Name": "nightly"}, "JobStatus": job}, now=1780313400.0)
    assert [list(row.values()) for row in rows] == [
        ["", "2026-06-01T12:00:00Z (in 30 minutes)", "", "next"],
        ["", "2026-06-01T11:00:00Z", "", "left out: 20 ran"],
        ["7", "2026-06-01T10:00:00Z", "4 minutes", "complete"],
    ]


def test_a_service_without_a_schedule_has_no_runs() -> None:
    """The message says how to give it one."""
    with pytest.raises(CommandError, match="--schedule"):
        run_rows({"Spec": {"Name": "web"}}, now=0)
