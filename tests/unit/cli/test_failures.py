"""When whoever waits for a service is told that it fails."""

from __future__ import annotations

from typing import Any

import pytest

from cli.output.convergence import ServiceSnapshot
from cli.output.failures import Failures, rollback_reason, update_began
from proto.deployments.outcomes import FAILURES_MAX


def view(*tasks: tuple[str, str, int], **policy: Any) -> ServiceSnapshot:
    """Show tasks, each with an ID, a state and a slot."""
    service = {"Spec": {"TaskTemplate": {"RestartPolicy": policy}}}
    listed = [
        {"ID": name, "Slot": slot, "Status": {"State": state, "Err": f"{name} is bad"}}
        for name, state, slot in tasks
    ]
    return ServiceSnapshot(service, listed, frozenset())


@pytest.mark.parametrize(
    ("policy", "limit"),
    [
        ({}, FAILURES_MAX),
        ({"Condition": "none"}, 1),
        ({"Condition": "any", "MaxAttempts": 1}, 2),
        ({"Condition": "any", "MaxAttempts": 100}, FAILURES_MAX),
    ],
)
def test_a_slot_that_fails_again_and_again_fails_its_service(
    policy: dict[str, Any], limit: int
) -> None:
    """Although the manager forgets old tasks, and however often one looks."""
    failures = Failures()
    assert not failures.observe(view(("old", "failed", 1), **policy))
    for number in range(1, limit):
        for _ in range(2):
            assert not failures.observe(view((f"t{number}", "rejected", 1), **policy))
    assert failures.observe(view(("last", "failed", 1), **policy)) == "last is bad"


def test_a_failure_in_each_slot_is_usual() -> None:
    """All replicas may have begun too early."""
    failures = Failures()
    assert not failures.observe(view())
    tasks = [(f"t{slot}", "failed", slot) for slot in range(1, 2 * FAILURES_MAX)]
    assert not failures.observe(view(*tasks))


@pytest.mark.parametrize(
    ("state", "is_failure"),
    [
        ("updating", False),
        ("completed", False),
        ("rollback_started", True),
        ("rollback_paused", True),
        ("rollback_completed", True),
    ],
)
def test_a_service_that_is_rolled_back_has_failed(state: str, *, is_failure: bool) -> None:
    """Its tasks run, but in the former version; a rollback from before does not count."""
    status = {"State": state, "StartedAt": "2026-01-02T00:00:00Z", "Message": "task x failed"}
    service = {"UpdateStatus": status}
    assert rollback_reason(service, "") == ("task x failed" if is_failure else "")
    assert not rollback_reason(service, update_began(service))
    assert not rollback_reason({}, update_began(None))


def test_a_slot_without_restarts_left_fails_at_the_first_look():
    """Nothing would ever run, so waiting would not end."""
    snapshot = view(("old", "failed", 1), Condition="none")
    snapshot.tasks[0]["DesiredState"] = "shutdown"
    assert Failures().observe(snapshot) == "old is bad"


def test_tasks_that_exit_with_0_fail_only_a_service_that_restarts_them():
    """Such a service never converges."""
    tasks = [(str(i), "complete", 1) for i in range(4)]
    for condition, is_failure in (("any", True), ("on-failure", False)):
        failures = Failures()
        failures.observe(view(Condition=condition))
        assert ("exit with 0" in failures.observe(view(*tasks, Condition=condition))) == is_failure
