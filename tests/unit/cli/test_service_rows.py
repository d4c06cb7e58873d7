"""What `service ls` shows beyond Docker's columns."""

from __future__ import annotations

from datetime import datetime

from cli.formats.service import service_rows


def test_a_crash_loop_says_when_it_tries_again() -> None:
    """In the table only, as programs read the number of replicas from the other formats."""
    at = datetime.fromisoformat("2026-06-01T14:03:10+00:00")
    status = {"RunningTasks": 0, "DesiredTasks": 3, "NextTryAt": "2026-06-01T14:03:10Z"}
    spec = {"Name": "web", "Mode": {"Replicated": {"Replicas": 3}}, "TaskTemplate": {}}
    service = {"ID": "s1", "Spec": spec, "ServiceStatus": status}
    (row,) = service_rows([service], at.timestamp() - 60)
    assert row["_Replicas"] == f"0/3 restarting, next try {at.astimezone():%H:%M:%S}"
    assert row["Replicas"] == "0/3"
    (row,) = service_rows([service], at.timestamp() + 1)
    assert row["_Replicas"] == "0/3"
