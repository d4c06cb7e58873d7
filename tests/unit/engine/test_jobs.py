"""What clients see of jobs is what Docker Swarm shows them."""

from unittest.mock import Mock

import pytest

from engine.convert.service import service_to_json
from engine.convert.task import task_to_json
from engine.listing.filters import select_tasks
from engine.routes.services.tasks import task_facts
from manager.control.specs.service_changes import ServiceStatus
from proto.objects import (
    GlobalJobMode,
    ReplicatedJobMode,
    ReplicatedMode,
    Service,
    ServiceSpec,
    Task,
    TaskStatus,
)
from proto.states import TaskState


@pytest.mark.parametrize("mode", [ReplicatedJobMode(), GlobalJobMode(), ReplicatedMode()])
@pytest.mark.parametrize(
    ("stored", "state", "of_job"),
    [
        ("running", "pending", "complete"),
        ("running", "running", "complete"),
        ("running", "complete", "complete"),
        ("shutdown", "complete", "complete"),
        ("ready", "ready", "ready"),
        ("shutdown", "failed", "shutdown"),
        ("shutdown", "running", "shutdown"),
        ("remove", "complete", "remove"),
    ],
)
def test_tasks_of_jobs_are_to_be_complete_unless_they_were_given_up(mode, stored, state, of_job):
    """The filter agrees with what is shown; other services show what is stored."""
    status = TaskStatus(state=TaskState[state.upper()])
    task = Task(id="t", desired_state=TaskState[stored.upper()], status=status)
    spec, control = ServiceSpec(mode=mode), Mock()
    control.tasks.spec_of.return_value = spec
    expected = stored if isinstance(mode, ReplicatedMode) else of_job

    assert expected == task_to_json(task, spec)["DesiredState"]
    for word in ("ready", "running", "complete", "shutdown", "remove"):
        filters = {"desired-state": (word,)}
        found = select_tasks([task], filters, task_facts(control, filters))
        assert [task] * (word == expected) == found


def test_a_replicated_job_that_has_completed_shows_how_many_tasks_may_run_at_a_time():
    """The stock client writes `0/2 (5/5 completed)`."""
    mode = ReplicatedJobMode(max_concurrent=2, total_completions=5)
    job = Service(id="s", spec=ServiceSpec(mode=mode))
    shown = service_to_json(job, status=ServiceStatus(completed_tasks=5))["ServiceStatus"]
    assert shown == {"RunningTasks": 0, "DesiredTasks": 2, "CompletedTasks": 5}
