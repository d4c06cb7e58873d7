"""How tasks move to other nodes while the service has all of them: rebalancing, careful drains."""

from collections import Counter

import msgspec
import pytest

from proto.objects import (
    NANOSECONDS,
    NodeState,
    Rebalance,
    Resources,
    RestartCondition,
    RestartPolicy,
    UpdateConfig,
)
from proto.services.choices import DRAIN_ORDER
from proto.states import TaskState

LATE = {DRAIN_ORDER.label: "start-first"}


def places(world):
    """Count the running tasks of each node."""
    return Counter(task.node_id for task in world.running())


def rebalance(world, moves=100):
    """Let the service move so many tasks."""
    world.service = msgspec.structs.replace(world.service, rebalance=Rebalance(moves_left=moves))


def crowded(make_world, *, replicas=6, nodes=3, empty=1, **settings):
    """Return a world whose last nodes came when all tasks ran already."""
    world = make_world(replicas=replicas, nodes=nodes - empty)
    if settings:
        world.change(**settings)
    world.settle()
    for number in range(nodes - empty, nodes):
        world.add_node(f"node{number}")
    world.settle()
    world.now += 100
    return world


def walk(world):
    """Step and obey until nothing changes; return the fewest and the most tasks that ran."""
    counts = [len(world.running())]
    for _ in range(200):
        plan = world.step()
        before = dict(world.tasks)
        world.obey()
        counts.append(len(world.running()))
        if plan.is_empty and before == world.tasks:
            if plan.wake_at is None:
                return min(counts), max(counts)
            world.now = max(world.now, plan.wake_at)
    raise AssertionError("the service did not settle")


def test_a_rebalancing_fills_a_new_node_and_never_has_fewer_tasks(make_world):
    """One task at a time, as the update settings say."""
    world = crowded(make_world)
    assert places(world) == {"node0": 3, "node1": 3}

    rebalance(world)

    assert walk(world) == (6, 7)
    assert places(world) == {"node0": 2, "node1": 2, "node2": 2}
    assert world.service.rebalance == Rebalance(moves_left=0, moves=2, outcome="done")
    assert world.service.update_status is None


def test_a_rebalancing_moves_no_more_than_it_may(make_world):
    """The user's limit holds over all passes."""
    world = crowded(make_world, replicas=12)
    rebalance(world, moves=1)
    walk(world)

    assert places(world) == {"node0": 6, "node1": 5, "node2": 1}
    assert world.service.rebalance == Rebalance(moves_left=0, moves=1, outcome="done")


def test_parallelism_and_delay_of_updates_hold_for_moves(make_world):
    """Two at a time, with ten seconds after each pair."""
    config = UpdateConfig(parallelism=2, delay_ns=10 * NANOSECONDS)
    world = crowded(make_world, replicas=12, update=config)
    begun = world.now
    rebalance(world)

    assert walk(world) == (12, 14)
    assert places(world) == {"node0": 4, "node1": 4, "node2": 4}
    assert begun + 10 <= world.now < begun + 30


def test_a_move_that_fails_ends_the_rebalancing(make_world):
    """The old task runs on, and nothing is tried again and again."""
    world = crowded(make_world)
    rebalance(world)
    (new,) = world.step().created
    world.report(new, TaskState.REJECTED, err="no such image")

    assert walk(world) == (6, 6)
    assert places(world) == {"node0": 3, "node1": 3}
    assert f"task {new.id} failed on its new node" == world.service.rebalance.outcome


def test_a_target_that_is_lost_meanwhile_costs_nothing(make_world):
    """The task that was to run there is given up, and the others stay."""
    world = crowded(make_world)
    rebalance(world)
    world.step()
    world.set_node(2, state=NodeState.DOWN)

    assert walk(world) == (6, 6)
    assert world.service.rebalance.outcome == "done"


def test_a_rebalancing_yields_to_an_update(make_world):
    """An update places all tasks anew."""
    world = crowded(make_world)
    rebalance(world)
    world.step()
    world.change(image="web:2", update=UpdateConfig(monitor_ns=0))
    world.service = msgspec.structs.replace(world.service, rebalance=Rebalance(moves_left=9))
    walk(world)

    assert world.service.rebalance.outcome.startswith("an update started")
    assert {"web:2"} == {world.image(task) for task in world.running()}
    assert len(world.running()) == 6


def test_a_careful_drain_stops_a_task_when_another_runs(make_world):
    """With stop-first for updates, too: the node's label decides."""
    world = make_world(replicas=4, nodes=3)
    world.settle()
    world.set_node(0, labels=LATE)
    world.drain(0)

    assert walk(world) == (4, 5)
    assert places(world) == {"node1": 2, "node2": 2}


def test_a_careful_drain_without_room_elsewhere_stops_nothing(make_world):
    """The next task says what it waits for, until there is room or the drain is over."""
    world = make_world(replicas=2, nodes=2)
    world.change(resources=Resources(nano_cpus=3 * 10**9))
    world.settle()
    world.set_node(0, labels=LATE)
    world.drain(0)
    world.settle()

    assert places(world) == {"node0": 1, "node1": 1}
    (waiting,) = (task for task in world.wanted() if task.status.state is TaskState.PENDING)
    assert "insufficient resources" in waiting.status.err

    world.drain(0, availability="active")
    world.settle()
    assert [task for task in world.wanted() if task not in world.running()] == []


def test_a_careful_drain_tries_again_after_a_failure(make_world):
    """By the restart policy, while the old task serves."""
    world = make_world(replicas=1, nodes=2)
    world.settle()
    world.now += 100
    world.set_node(0, labels=LATE)
    world.drain(0)
    (first,) = world.step().created
    world.report(first, TaskState.FAILED, err="no disk")
    plan = world.step()

    assert plan.created == ()
    assert plan.wake_at >= world.now + 5
    assert walk(world) == (1, 2)
    assert places(world) == {"node1": 1}


@pytest.mark.parametrize("is_global", [False, True])
def test_what_cannot_run_twice_is_stopped_at_once(make_world, is_global):
    """Tasks bound to their node, and those that are never restarted elsewhere."""
    world = make_world(replicas=2, nodes=2, is_global=is_global)
    if not is_global:
        world.change(restart=RestartPolicy(condition=RestartCondition.NONE))
    world.settle()
    world.set_node(0, labels=LATE)
    world.drain(0)
    world.settle()

    assert places(world) == {"node1": 1}


def test_a_node_that_dies_during_its_careful_drain_is_left_at_once(make_world):
    """Nothing answers for its tasks any more."""
    world = make_world(replicas=4, nodes=2)
    world.settle()
    world.set_node(0, labels=LATE)
    world.drain(0)
    world.step()
    world.set_node(0, state=NodeState.DOWN)
    world.settle()

    assert places(world)["node1"] == 4


def test_a_rollback_that_begins_while_a_node_is_drained_with_care(make_world):
    """No task has the former spec any more if the history keeps none, so a pass lacks it."""
    world = make_world(replicas=4, nodes=3)
    world.history_limit = 0
    world.settle()
    world.now += 100
    update = UpdateConfig(parallelism=0, failure_action="rollback", monitor_ns=1000 * NANOSECONDS)
    world.change(image="b", update=update)
    for _ in range(5):
        world.step()
        world.obey()
    assert {task.spec_version for task in world.tasks.values()} == {2}
    world.report(world.running()[0], TaskState.FAILED)
    for node in (0, 1):
        world.set_node(node, labels=LATE)
        world.drain(node)
    world.settle(rounds=300)
    assert [world.image(task) for task in world.running()] == [""] * 4
    assert places(world) == {"node2": 4}


def test_a_pass_looks_for_few_moves_of_a_large_service(make_world, monkeypatch):
    """The next passes find the others, so none holds the manager up."""
    monkeypatch.setattr("manager.orchestrator.replacing.moving.RANKED_MAX", 10)
    world = crowded(make_world, replicas=12, update=UpdateConfig(parallelism=0))
    rebalance(world)
    plan = world.step()
    assert (len(plan.created), plan.is_partial) == (1, True)
    walk(world)
    assert places(world) == {"node0": 4, "node1": 4, "node2": 4}


@pytest.mark.parametrize("steps", ["1,pause", "1,1h"])
def test_a_careful_drain_during_a_trial_moves_tasks_with_their_version(make_world, steps):
    """Each moves once, while the update is paused or waits after a step."""
    world = crowded(make_world, empty=0)
    world.change(image="web:2", labels={"swarm.update.steps": steps})
    world.settle()
    known = set(world.tasks)
    world.set_node(2, labels=LATE)
    world.drain(2)

    world.settle()

    assert places(world) == {"node0": 3, "node1": 3}
    assert len(world.tasks.keys() - known) == 2
    assert [world.image(task) for task in world.running()].count("web:2") == 1
