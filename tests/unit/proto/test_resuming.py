"""A node that opens a session keeps the assignments that it has."""

import msgspec
import pytest

from proto.objects import NetworkAddresses, PortConfig, ServiceSpec, Task, TaskStatus
from proto.sessions import resuming
from proto.sessions.assignments import Assignment, AssignmentChanges, CompleteAssignments
from proto.sessions.resuming import KnownAssignments, changes_since, fingerprint
from proto.states import TaskState


def assignment(task_id, ports=(), **fields):
    """Return an assignment whose task has these fields."""
    return Assignment(msgspec.structs.replace(Task(id=task_id), **fields), ServiceSpec(), ports)


@pytest.mark.parametrize(
    ("fields", "is_sent"),
    [
        ({"desired_state": TaskState.SHUTDOWN}, True),
        ({"spec_version": 2}, True),
        ({"networks": (NetworkAddresses(network_id="net", addresses=("10.0.0.2/24",)),)}, True),
        ({"ports": (PortConfig("", "tcp", 80, 8080),)}, True),
        ({"status": TaskStatus(state=TaskState.FAILED)}, True),
        ({"status": TaskStatus(state=TaskState.RUNNING), "version": 9}, False),
    ],
)
def test_what_changes_a_fingerprint(fields, is_sent):
    """The progress that the node reports itself does not."""
    assert (fingerprint(assignment("t", **fields)) != fingerprint(assignment("t"))) is is_sent


def test_the_first_changes_of_a_session_reach_the_agent_as_all_assignments():
    """Only the differences travel, and later changes are passed on as they are."""
    known = KnownAssignments()
    known.take(CompleteAssignments(tuple(map(assignment, "abc"))), is_first=True)
    new, stopped = assignment("d"), assignment("b", desired_state=TaskState.SHUTDOWN)
    present = CompleteAssignments((assignment("a"), stopped, new))

    changes = changes_since(known.fingerprints(), present)
    assert changes == AssignmentChanges((stopped, new), ("c",))
    assert known.take(changes, is_first=True) == present

    later = AssignmentChanges(removed=("a",))
    assert known.take(later, is_first=False) == later
    assert known.fingerprints().keys() == {"b", "d"}


def test_complete_assignments_replace_the_known_ones():
    """A manager of an earlier version ignores the fingerprints."""
    known = KnownAssignments()
    for task_id in "ab":
        known.take(CompleteAssignments((assignment(task_id),)), is_first=True)
    assert known.fingerprints().keys() == {"b"}


def test_a_node_with_too_many_tasks_names_none(monkeypatch):
    """It is sent all of them."""
    monkeypatch.setattr(resuming, "RESUMED_TASKS_MAX", 2)
    known = KnownAssignments()
    known.take(CompleteAssignments(tuple(map(assignment, "abc"))), is_first=True)
    assert known.fingerprints() == {}
