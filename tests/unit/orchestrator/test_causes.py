"""Messages keep the wording of 0.3, and those of earlier releases give the same causes."""

import pytest

from manager.store.tasks.stops import stop_task
from nodeport.access.validation import checked_status
from proto.errors import InvariantViolationError
from proto.objects import (
    FailureCause,
    StopReason,
    Task,
    TaskStatus,
    UpdateCause,
    UpdateReport,
    UpdateState,
    UpdateStatus,
    WaitKind,
)
from proto.services import causes, oldmessages
from proto.services.updatereports import format_report, with_report
from proto.services.waits import Awaited, Blocks, make_wait
from proto.states import TaskState

MESSAGES = [
    ("updating", "in-progress", "update in progress"),
    ("updating", "in-progress", "update in progress; step 1 of 2, 1 of 4 tasks"),
    ("updating", "in-progress", "update in progress; it is waiting for service db to run"),
    ("updating", "in-progress", "update in progress; waiting for task t: a; it is; waiting for b"),
    ("updating", "resumed", "update resumed by a user; monitoring the canary until 23:59:07 UTC"),
    ("rollback_started", "resumed", "rollback resumed by a user"),
    ("rollback_started", "rollback-requested", "manually requested rollback"),
    ("rollback_started", "task-failed", "update rolled back due to failure or early termination"),
    ("rollback_paused", "task-stuck", "rollback paused because task t did not start within 5 s"),
    ("paused", "requests-failed", "update paused because task t does not listen on routed port 8"),
    ("paused", "service-failed", "update paused because service migrate was rolled back"),
    ("paused", "held-too-long", "update paused while still waiting for service db to run"),
    ("paused", "step-pause", "update paused as asked for, 1 of 4 tasks are updated"),
    ("paused", "paused-by-user", "update paused by a user"),
    ("rollback_paused", "cancelled", "rollback cancelled by a user; updated tasks are kept"),
    ("paused", "rollback-refused", "update paused because it cannot be rolled back: no image"),
    ("paused", "port-taken", "update paused because it cannot be rolled back: port '80' is"),
    ("rollback_completed", "completed", "rollback completed"),
    ("completed", "left-pending", "update completed, but no node could take 1 of its tasks: x"),
    ("completed", "password-kept", "update completed, but the password could not be changed"),
    ("paused", "unknown", "{a wording of the future}"),
]


@pytest.mark.parametrize(("state", "cause", "message"), MESSAGES)
def test_message_of_update_is_parsed_and_rendered_again(state, cause, message):
    """So the migration keeps the message."""
    status = UpdateStatus(state=UpdateState(state), message=message)
    report = oldmessages.parse_update_message(message, status.state)
    assert (report.cause, format_report(report, status.state)) == (cause, message)
    assert with_report(status, report).message == message


def test_each_cause_and_each_wait_has_a_wording():
    """A new value needs one."""
    assert {cause for _, cause, _ in MESSAGES} == set(UpdateCause)
    objects = [Awaited("volume", "v", "v")] * 4
    assert all(make_wait(kind, Blocks.PLACE, *objects, detail="x").reason for kind in WaitKind)


def test_typed_cause_wins_over_the_message():
    """An application's error can contain any words."""
    status = UpdateStatus(state=UpdateState.ROLLBACK_STARTED)
    report = UpdateReport(cause=UpdateCause.TASK_FAILED, detail="x; it is; waiting for y")
    assert causes.read_update_report(with_report(status, report)) == report
    waiting = TaskStatus(err="no suitable node", wait=WaitKind.ADDRESS)
    assert oldmessages.convert_task(Task(id="t", status=waiting)).status.wait is WaitKind.ADDRESS


@pytest.mark.parametrize(
    ("err", "cause"),
    [
        ("task: container exited while it was not monitored", FailureCause.UNMONITORED),
        ("task: non-zero exit (137): its memory limit was reached", FailureCause.MEMORY_LIMIT),
        ("task: non-zero exit (137): its node ran out of memory", FailureCause.NODE_MEMORY),
        ("task: non-zero exit (1)", None),
    ],
)
def test_failure_from_a_node_of_an_earlier_release(err, cause):
    """It reports only the error."""
    assert oldmessages.convert_status(TaskStatus(state=TaskState.FAILED, err=err)).failure is cause


def test_node_cannot_report_a_wait_or_endless_lists():
    """They would be stored."""
    status = TaskStatus(wait=WaitKind.NODE, closed_ports=(80, 0, 2**40), image_volumes=("",) * 9999)
    checked = checked_status(status, since=0, now=1)
    assert (checked.wait, checked.closed_ports, checked.image_volumes) == (None, (80,), None)


def test_stopped_task_keeps_its_first_reason():
    """Its desired state only rises."""
    running = Task(id="t", status=TaskStatus(state=TaskState.RUNNING))
    stopped = stop_task(running, StopReason.CONSTRAINTS, drain_seconds=3)
    assert (stopped.desired_state, stopped.drain_seconds) == (TaskState.SHUTDOWN, 3)
    assert stopped.status.err == "assigned node no longer meets constraints"
    assert stop_task(stopped, StopReason.UPDATED) is stopped
    removed = stop_task(stopped, StopReason.SCALED_DOWN)
    assert (removed.desired_state, removed.stop_reason) == (TaskState.REMOVE, "constraints")
    with pytest.raises(InvariantViolationError):
        stop_task(removed, StopReason.UPDATED)
    assert stop_task(Task(id="t"), StopReason.CONSTRAINTS).desired_state is TaskState.REMOVE
