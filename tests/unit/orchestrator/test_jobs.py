"""Jobs: each slot completes once for each version of the spec."""

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from proto.objects import (
    GlobalJobMode,
    NodeState,
    ReplicatedJobMode,
    RestartCondition,
    RestartPolicy,
    UpdateConfig,
)
from proto.states import TaskState

from .conftest import World

AT_ONCE = RestartPolicy(delay_ns=0)


def job(nodes=2, restart=AT_ONCE, **options):
    """Make a job on some nodes; its tasks have not begun."""
    world = World(nodes=nodes)
    world.ask(mode=ReplicatedJobMode(**options) if options else GlobalJobMode())
    world.change(restart=restart)
    return world


def complete(world, count=100, state=TaskState.COMPLETE):
    """Let some of the running tasks end."""
    for task in world.running()[:count]:
        world.report(task, state)


def slots(world, state=TaskState.COMPLETE):
    """Return the slots with a task in a state, of the present version."""
    version = world.service.spec_version
    found = [
        (task.slot, task.node_id if not task.slot else "")
        for task in world.tasks.values()
        if (task.status.state, task.spec_version) == (state, version)
    ]
    return sorted(found)


def finish(world):
    """Let tasks run and complete until nothing more happens; return the most at a time."""
    most = 0
    for _ in range(100):
        world.settle()
        most = max(most, len(world.running()))
        if not world.running():
            return most
        complete(world, 1)
    raise AssertionError("the job does not end")


def test_as_many_run_as_may_at_a_time():
    """Until each slot has completed; then nothing happens any more."""
    world = job(total_completions=5, max_concurrent=2)
    assert finish(world) == 2
    assert [slot for slot, _ in slots(world)] == [1, 2, 3, 4, 5]
    assert world.step().is_empty


def test_another_version_is_another_run():
    """Tasks of the former one are stopped, and slots that are too many go."""
    world = job(total_completions=3, max_concurrent=3)
    world.settle()
    complete(world, 1)
    world.ask(mode=ReplicatedJobMode(total_completions=2, max_concurrent=2))
    world.step()
    assert len([t for t in world.wanted() if t.status.state is TaskState.RUNNING]) == 0
    assert finish(world) <= 2
    assert [slot for slot, _ in slots(world)] == [1, 2]
    assert {task.slot for task in world.tasks.values()} == {1, 2}


@pytest.mark.parametrize(
    ("condition", "attempts", "ends"),
    [
        (RestartCondition.ANY, 0, True),
        (RestartCondition.ON_FAILURE, 1, False),
        (RestartCondition.NONE, 0, False),
    ],
)
def test_a_failure_is_followed_as_the_policy_says(condition, attempts, ends):
    """A job that may not be repeated stays incomplete, and starts nothing else in its place."""
    policy = RestartPolicy(condition=condition, max_attempts=attempts, delay_ns=0)
    world = job(restart=policy, total_completions=2, max_concurrent=1)
    for _ in range(2):
        world.settle()
        complete(world, 1, TaskState.FAILED)
    finish(world)
    assert (len(slots(world)) == 2) is ends


def test_a_global_job_runs_once_on_each_node():
    """Also on one that comes later, and not again on one that was drained."""
    world = job(nodes=2)
    finish(world)
    world.add_node("node9")
    world.drain(0)
    finish(world)
    world.drain(0, availability="active")
    finish(world)
    assert [node for _, node in slots(world)] == ["node0", "node1", "node9"]


@given(st.integers(0, 2**32), st.integers(1, 6), st.integers(1, 6), st.booleans())
def test_whatever_happens_each_slot_completes_once(seed, total, concurrent, is_global):
    """Failures, lost nodes and other versions do not lead to a second completion."""
    rng = random.Random(seed)
    options = {} if is_global else {"total_completions": total, "max_concurrent": concurrent}
    world = job(nodes=3, **options)
    for _ in range(30):
        kind = rng.random()
        if kind < 0.4:
            world.step()
        elif kind < 0.6:
            world.obey()
        elif kind < 0.8:
            complete(world, 1, rng.choice((TaskState.COMPLETE, TaskState.FAILED)))
        elif kind < 0.9:
            node = rng.randrange(len(world.nodes))
            world.drain(node, availability=rng.choice(("drain", "active")))
        elif kind < 0.95:
            world.change(image=rng.choice("abc"))
        world.now += rng.random() * 10
        if not is_global:
            assert (
                len([t for t in world.wanted() if t.desired_state is TaskState.RUNNING])
                <= concurrent
            )
    for node in range(len(world.nodes)):
        world.drain(node, availability="active")
    finish(world)
    done = slots(world)
    assert len(done) == len(set(done)) == (3 if is_global else total)


def start_at_once(world):
    """Play nodes that start containers at once, but take long to stop them."""
    for task in list(world.tasks.values()):
        if task.desired_state is TaskState.RUNNING and task.status.state is TaskState.ASSIGNED:
            world.report(task, TaskState.RUNNING)


def lose(world, task, state=NodeState.DOWN):
    """Give the node of a task another state."""
    world.set_node([node.id for node in world.nodes].index(task.node_id), state=state)


@pytest.mark.parametrize("how", ["roll back", "nothing has changed"])
def test_each_update_runs_the_job_again(how):
    """Also one to a version that has run before, and one without a difference."""
    world = job(total_completions=3, max_concurrent=3)
    finish(world)
    world.ask(labels={"a": "1"})
    finish(world)
    before = set(world.tasks)
    world.roll_back() if how == "roll back" else world.ask()
    finish(world)
    assert len(set(world.tasks) - before) == 3


def test_tasks_that_are_stopping_take_room():
    """The next run has no more tasks at a time than it may, whatever is left of the former one."""
    world = job(total_completions=4, max_concurrent=2)
    world.settle()
    complete(world, 2)
    world.settle()
    world.change(image="b", update=UpdateConfig(order="start-first"))
    world.step()
    start_at_once(world)
    assert len(world.running()) == 2


def test_a_completion_that_comes_late_counts_once():
    """A node that was lost comes back with it, after the successor of its task has begun."""
    world = job(nodes=3, total_completions=2, max_concurrent=1)
    world.history_limit = 1
    world.settle()
    (first,) = world.running()
    lose(world, first)
    world.settle()
    (second,) = (task for task in world.running() if task.id != first.id)
    world.report(second, TaskState.COMPLETE)
    lose(world, first, NodeState.READY)
    world.report(first, TaskState.COMPLETE)
    world.settle()
    assert [task.slot for task in world.running()] == [2]
    complete(world)
    finish(world)
    assert sorted({slot for slot, _ in slots(world)}) == [1, 2]


def test_a_completion_is_kept_whatever_the_history_limit():
    """Without it the slot would run again."""
    world = job(nodes=3, total_completions=1, max_concurrent=1)
    world.history_limit = 1
    world.settle()
    (first,) = world.running()
    lose(world, first)
    world.settle()
    (second,) = (task for task in world.running() if task.id != first.id)
    lose(world, second)
    world.step()
    lose(world, first, NodeState.READY)
    world.report(first, TaskState.COMPLETE)
    world.settle()
    assert [task for task in world.running() if task.id != second.id] == []


def test_without_a_limit_all_tasks_run_at_once():
    """So it is with a job that was created with no replicas, and is scaled later."""
    assert finish(job(total_completions=3, max_concurrent=0)) == 3
