"""A failure lasts until there is evidence of recovery."""

import pytest

from manager.health.judge import judge_replica
from proto.objects import Attempts, Service, Task, TaskStatus
from proto.routing.routefailures import RouteFailures
from proto.states import TaskState


def _build_slot(lives, state=TaskState.FAILED):
    """Return tasks that have ended after these times, then a running one, and when that began."""
    tasks, now, failures = [], 1000.0, 0
    for seconds in lives:
        status = TaskStatus(state, timestamp=now + seconds, running_at=now)
        attempts = Attempts(failures=failures)
        tasks.append(
            Task(str(now), desired_state=TaskState.SHUTDOWN, status=status, attempts=attempts)
        )
        now += seconds + 5
        failures = failures + 1 if seconds < 60 and state is TaskState.FAILED else 0
    status = TaskStatus(TaskState.RUNNING, timestamp=now, running_at=now)
    return [*tasks, Task("last", status=status, attempts=Attempts(failures=failures))], now


@pytest.mark.parametrize(
    ("lives", "is_looping", "seconds"),
    [
        ((), False, 5),
        ((1, 1, 1, 1), True, 5),
        ((15, 15), False, 30),
        ((50, 1, 1, 1), True, 60),
        ((9000,), False, 5),
        ((1, 1, 1, 300), False, 5),
        ((100, 100, 100), True, 200),
    ],
)
def test_replica_recovers_by_outliving_its_crashes(lives, is_looping, seconds):
    """A long run ends a series of quick crashes, but several long ones are a loop too."""
    tasks, began = _build_slot(lives)
    before, after = (judge_replica(Service("web"), tasks, began + seconds + d) for d in (-1, 1))
    assert (before.is_proven, before.is_looping) == (False, is_looping)
    assert (after.is_proven, after.is_looping) == (True, False)


def test_exits_with_0_are_crashes_if_they_are_restarted():
    """The count of failures in the rows leaves them out."""
    tasks, began = _build_slot((1, 1, 1, 1), TaskState.COMPLETE)
    assert judge_replica(Service("web"), tasks, began).is_looping


def test_route_fails_until_a_request_succeeds():
    """However long nobody comes."""
    failures = RouteFailures()
    failures.add("site.test", 14, 14, 0.0)
    assert failures.find_failing(86_400.0) == {"site.test": 0.0}
    assert failures.is_certain("site.test")
    failures.add("site.test", 1, 0, 86_400.0)
    assert failures.find_failing(86_400.0) == {}


def test_clients_that_give_up_count_only_if_that_lasts():
    """They may be impatient, or the task may be frozen."""
    failures = RouteFailures()
    failures.add("site.test", 9, 0, 0.0, abandoned=9)
    assert not failures.is_certain("site.test")
    failures.add("site.test", 1, 0, 30.0, abandoned=1)
    assert failures.is_certain("site.test")
