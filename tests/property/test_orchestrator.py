"""Properties of the orchestrator over random histories of services, tasks and nodes.

Each step of the world is made twice, thoroughly and with the shortcut, and has to come to the same
plan.
"""

import importlib.util
from collections import Counter
from contextlib import ExitStack, suppress
from pathlib import Path
from unittest import mock

import msgspec
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from manager.control.services.update_commands import UpdateOrder, ordered
from manager.orchestrator import draft as draft_module
from manager.orchestrator.modes import replicated as replicated_module
from manager.orchestrator.nodes import Nodes
from manager.orchestrator.placement import scheduling as step_module
from manager.orchestrator.replacing.serving import is_preflight
from proto.errors import PreconditionError
from proto.objects import (
    Mount,
    NodeAvailability,
    NodeState,
    Platform,
    Rebalance,
    RestartCondition,
    RestartPolicy,
    UpdateConfig,
    WaitKind,
)
from proto.services.choices import DRAIN_ORDER, FILE_UPDATE
from proto.services.updatesteps import UPDATE_STEPS
from proto.services.waits import Awaited, Blocks, make_wait
from proto.states import TaskState
from scheduler import eligible
from tests.support.repetitions import choose_count
from tests.unit.orchestrator.test_homes import Mirror

_path = Path(__file__).parents[1] / "unit" / "orchestrator" / "conftest.py"
_spec = importlib.util.spec_from_file_location("orchestrator_world", _path)
assert _spec is not None
assert _spec.loader is not None
_module = importlib.util.module_from_spec(_spec)
_spec.loader.exec_module(_module)
World = _module.World

NODES = 3
CONSTRAINTS = ((), ("node.labels.disk==ssd",), ("node.hostname!=host0",))
PLATFORMS = ((), (Platform(os="linux", architecture="amd64"),), (Platform(architecture="arm"),))
POLICIES = (
    RestartPolicy(),
    RestartPolicy(delay_ns=0),
    RestartPolicy(condition=RestartCondition.ON_FAILURE, max_attempts=2),
    RestartPolicy(condition=RestartCondition.NONE),
)
UPDATES = (
    UpdateConfig(),
    UpdateConfig(parallelism=0, failure_action="continue"),
    UpdateConfig(parallelism=2, delay_ns=10**9, failure_action="rollback"),
)

LABELS = ({}, {FILE_UPDATE.label: "swap"}, {UPDATE_STEPS: "1,50%"})

_service_actions = (
    st.tuples(st.just("scale"), st.integers(0, 6)),
    st.tuples(st.just("image"), st.sampled_from(["a", "b", "c"])),
    st.tuples(st.just("fail"), st.integers(0, 5)),
    st.tuples(st.just("complete"), st.integers(0, 5)),
    st.tuples(st.just("reject"), st.integers(0, 5)),
    st.tuples(st.just("secret"), st.integers(1, 3)),
    st.tuples(st.just("outdate"), st.integers(0, 5)),
    st.tuples(st.just("wait"), st.integers(1, 90)),
    st.tuples(st.just("obey"), st.just(0)),
)
_node = st.integers(0, NODES - 1)
_node_actions = (
    st.tuples(st.sampled_from(["drain", "active", "pause"]), _node),
    st.tuples(st.sampled_from(["DOWN", "READY", "UNKNOWN", "DISCONNECTED"]), _node),
    st.tuples(st.sampled_from(["remove", "add", "label", "orphan"]), _node),
)
_spec_actions = (
    st.tuples(st.just("constraints"), st.sampled_from(CONSTRAINTS)),
    st.tuples(st.just("platforms"), st.sampled_from(PLATFORMS)),
    st.tuples(st.just("restart"), st.sampled_from(POLICIES)),
    st.tuples(st.just("update"), st.sampled_from(UPDATES)),
    st.tuples(st.just("history"), st.integers(-1, 3)),
    st.tuples(st.just("labels"), st.sampled_from(LABELS)),
)
_quiet_nodes = st.lists(
    st.one_of(*_service_actions, st.tuples(st.sampled_from(["drain", "active"]), _node)),
    max_size=25,
)
_everything = st.lists(st.one_of(*_service_actions, *_node_actions, *_spec_actions), max_size=30)
_start_first = st.just(("update", UpdateConfig(order="start-first", parallelism=2)))
_orders = (
    st.tuples(st.just("order"), st.sampled_from(list(UpdateOrder))),
    st.tuples(st.just("back"), st.just(0)),
    st.tuples(st.just("set the clock"), st.sampled_from([-5000, -30, 5000])),
    st.tuples(st.just("waits"), st.booleans()),
)
_moves = (
    st.tuples(st.just("rebalance"), st.integers(1, 5)),
    st.tuples(st.just("leave"), _node),
)
_overlapping = st.lists(
    st.one_of(*_service_actions, *_node_actions, *_spec_actions, _start_first, *_moves, *_orders),
    max_size=30,
)


def _act(world, kind, value):
    match kind:
        case "scale" if not world.is_global:
            world.scale(value)
        case "image" | "secret" | "labels" | "constraints" | "platforms" | "restart" | "update":
            world.change(**{kind: value})
        case "history":
            world.history_limit = value
        case "wait":
            world.now += value
        case "obey":
            world.obey()
        case "fail" | "complete" | "reject":
            _report(world, kind, value)
        case "outdate":
            if running := world.running():
                task = running[value % len(running)]
                status = msgspec.structs.replace(task.status, is_outdated=True)
                world.tasks[task.id] = msgspec.structs.replace(task, status=status)
        case "scale":
            pass
        case _:
            _act_on_node(world, kind, value)


def _report(world, kind, value):
    if kind == "reject":
        begun = [t for t in world.wanted() if t.status.state is TaskState.ASSIGNED]
        if begun:
            world.report(begun[value % len(begun)], TaskState.REJECTED, err="no")
        return
    running = [task for task in world.running() if world.reachable(task)]
    if running:
        state = TaskState.FAILED if kind == "fail" else TaskState.COMPLETE
        world.report(running[value % len(running)], state)


def _act_on_node(world, kind, value):
    if kind == "add":
        world.add_node(f"node{next(world.numbers)}")
        return
    if not world.nodes:
        return
    index = value % len(world.nodes)
    node = world.nodes[index]
    match kind:
        case "remove":
            world.remove_node(index)
        case "label":
            world.set_node(index, labels={} if node.spec.labels else {"disk": "ssd"})
        case "orphan":
            if node.status.state is NodeState.DOWN:
                for task in list(world.tasks.values()):
                    is_there = TaskState.ASSIGNED <= task.status.state <= TaskState.RUNNING
                    if task.node_id == node.id and is_there:
                        world.report(task, TaskState.ORPHANED)
        case "drain" | "active" | "pause":
            world.drain(index, availability=kind)
        case _:
            world.set_node(index, state=NodeState[kind])


def _act_to_move(world, kind, value):
    """Let tasks move while others run in their places, or do anything else."""
    if kind == "rebalance":
        asked = Rebalance(moves_left=value)
        world.service = msgspec.structs.replace(world.service, rebalance=asked)
    elif kind == "order":
        with suppress(PreconditionError):
            world.service = ordered(world.service, value, now=world.now)
    elif kind == "back":
        if world.service.previous_spec is not None:
            world.roll_back()
    elif kind == "set the clock":
        world.now = max(world.now + value, 1.0)
    elif kind == "waits":
        wait = make_wait(WaitKind.SERVICE_RUNNING, Blocks.UPDATE, Awaited("service", "db", "db"))
        world.obstacle = wait if value else None
    elif kind != "leave":
        _act(world, kind, value)
    elif world.nodes:
        index = value % len(world.nodes)
        world.set_node(index, labels={DRAIN_ORDER.label: "start-first"})
        world.drain(index)


def _slots(tasks):
    return Counter((task.slot, "" if task.slot else task.node_id) for task in tasks)


def _check_step(world, plan, *, wanted_max=1):
    """See what has to hold after any step."""
    if plan.is_empty and not plan.is_partial:
        assert plan.wake_at is None or plan.wake_at > world.now, "the leader would not come to rest"
    wanted = world.wanted()
    started = [task for task in wanted if not is_preflight(task)]
    assert max(_slots(started).values(), default=0) <= wanted_max
    assert max(_slots(wanted).values(), default=0) <= 2
    nodes = Nodes(world.nodes)
    keeping = nodes.keeping | nodes.vacating
    assert [task for task in wanted if task.node_id and task.node_id not in keeping] == []
    for task in plan.created:
        node = next((n for n in world.nodes if n.id == task.node_id), None)
        if task.status.state is TaskState.ASSIGNED:
            assert node is not None
            assert node.status.state is NodeState.READY
            assert node.spec.availability is NodeAvailability.ACTIVE


def _check_rest(world):
    """See that changes come to an end while no time passes, before anything is repaired."""
    for _ in range(100):
        plan, before = world.step(), dict(world.tasks)
        _check_step(world, plan, wanted_max=2)
        world.obey()
        if plan.is_empty and before == world.tasks:
            return
    raise AssertionError("tasks are changed again and again")


def _repair(world):
    """Let every node work, and every service be able to."""
    world.obstacle = None
    for node in range(len(world.nodes)):
        world.set_node(node, state=NodeState.READY, labels={"disk": "ssd"})
        world.drain(node, availability="active")
    world.add_node(f"node{next(world.numbers)}")
    world.now += 1
    world.change(
        restart=POLICIES[1],
        update=UPDATES[1],
        constraints=CONSTRAINTS[0],
        platforms=PLATFORMS[0],
        image="z",
    )


def _check_end(world):
    """See that a repaired and settled service is as it was asked for."""
    running = world.running()
    assert len(_slots(running)) == len(running)
    if world.is_global:
        spec = world.service.spec.task
        nodes = eligible(spec, Nodes(world.nodes).all)
        assert sorted(nodes) == sorted(task.node_id for task in running)
    else:
        assert world.service.spec.mode.replicas == len(running)
    present = world.service.spec.task
    assert all(world.specs[t.spec_version].task == present for t in running)
    assert world.wanted() == running
    assert not any(task.status.is_outdated for task in running)
    assert world.step().is_empty


@pytest.mark.repeated
@settings(max_examples=choose_count(50), deadline=None)
@given(actions=_quiet_nodes, seed=st.integers(0, 2**32), replicas=st.integers(0, 5))
def test_any_history_converges_and_is_then_idempotent(actions, seed, replicas):
    """Whatever happened: with good agents the number asked for runs, of the present template."""
    world = World(replicas=replicas, nodes=2, seed=seed)
    for kind, value in actions:
        _act(world, kind, value)
        _check_step(world, world.step())
        alive = [t for t in world.tasks.values() if t.status.state is TaskState.RUNNING]
        assert max(_slots(alive).values(), default=0) <= 1

    for node in range(len(world.nodes)):
        world.drain(node, availability="active")
    world.settle(rounds=400)

    wanted = world.service.spec.mode.replicas
    running = world.running()
    assert wanted == len(running)
    assert len({t.slot for t in running}) == wanted
    present = world.service.spec.task
    is_paused = world.service.update_status and world.service.update_status.state == "paused"
    assert is_paused or all(world.specs[t.spec_version].task == present for t in running)
    assert world.step().is_empty


@pytest.mark.repeated
@pytest.mark.parametrize("is_global", [False, True])
@settings(max_examples=choose_count(75), deadline=None)
@given(actions=_everything, seed=st.integers(0, 2**32), replicas=st.integers(0, 6))
def test_whatever_nodes_do_no_wanted_task_is_left_where_it_cannot_run(
    is_global, actions, seed, replicas
):
    """One wanted task a slot, none on a node that may keep none; in the end it converges."""
    world = World(replicas=replicas, nodes=NODES, seed=seed, is_global=is_global)
    for kind, value in actions:
        _act(world, kind, value)
        _check_step(world, world.step())
    _repair(world)
    world.settle(rounds=400)
    _check_end(world)


@pytest.mark.repeated
@pytest.mark.parametrize("is_global", [False, True])
@settings(max_examples=choose_count(50), deadline=None)
@given(actions=_overlapping, seed=st.integers(0, 2**32), replicas=st.integers(0, 6))
@example(
    actions=[
        ("restart", POLICIES[3]),
        ("labels", LABELS[2]),
        ("constraints", CONSTRAINTS[1]),
    ],
    seed=0,
    replicas=0,
)
@example(
    actions=[
        ("wait", 1),
        ("obey", 0),
        ("image", "a"),
        ("order", UpdateOrder.PAUSE),
        ("leave", 1),
    ],
    seed=0,
    replicas=3,
)
def test_start_first_keeps_to_two_tasks_a_slot(is_global, actions, seed, replicas):
    """An old and a new one, never more, whatever nodes do meanwhile."""
    world = World(replicas=replicas, nodes=NODES, seed=seed, is_global=is_global)
    for kind, value in actions:
        _act_to_move(world, kind, value)
        _check_step(world, world.step(), wanted_max=2)
    _check_rest(world)
    _repair(world)
    world.settle(rounds=400)
    _check_end(world)


@pytest.mark.parametrize("is_global", [False, True])
@settings(max_examples=60, deadline=None)
@given(actions=_everything, seed=st.integers(0, 2**32), room=st.integers(1, 3))
@example(actions=[("constraints", CONSTRAINTS[1])], seed=0, room=1)
def test_passes_that_may_do_little_come_to_the_same_end(is_global, actions, seed, room):
    """A pass that reached its limit says that there is more; more passes do the rest."""
    limits = ((draft_module, "CREATED_MAX"), (step_module, "PLACED_MAX"))
    limits = (*limits, (replicated_module, "REMOVED_MAX"))
    with ExitStack() as stack:
        for module, name in limits:
            stack.enter_context(mock.patch.object(module, name, room))
        world = World(replicas=5, nodes=NODES, seed=seed, is_global=is_global)
        for kind, value in actions:
            _act(world, kind, value)
            plan = world.step()
            assert len(plan.created) <= room
            _check_step(world, plan)
        _repair(world)
        world.settle(rounds=400)
        _check_end(world)


@settings(max_examples=60, deadline=None)
@given(replicas=st.integers(0, 30), nodes=st.integers(1, 8), down=st.integers(0, 7))
def test_fresh_tasks_are_spread_evenly(replicas, nodes, down):
    """Over equal nodes no two differ by more than one task, also with the tasks of a dead node."""
    world = World(replicas=replicas, nodes=nodes)
    world.settle()
    counts = Counter(task.node_id for task in world.running())
    numbers = [counts[node.id] for node in world.nodes]
    assert max(numbers) - min(numbers) <= 1

    world.set_node(down % nodes, state=NodeState.DOWN)
    world.step()
    counts = Counter(task.node_id for task in world.wanted() if task.node_id)
    numbers = [counts[n.id] for n in world.nodes if n.status.state is NodeState.READY]
    assert not numbers or max(numbers) - min(numbers) <= 1


@settings(max_examples=60, deadline=None)
@given(before=st.integers(0, 20), after=st.integers(0, 20), nodes=st.integers(1, 5))
def test_scaling_down_leaves_tasks_spread(before, after, nodes):
    """Whatever the slots' numbers, what stays is even."""
    world = World(replicas=before, nodes=nodes)
    world.settle()
    world.scale(after)
    world.settle()

    counts = Counter(task.node_id for task in world.running())
    numbers = [counts[node.id] for node in world.nodes]
    assert sum(numbers) == after
    assert max(numbers) - min(numbers) <= 1


@pytest.mark.parametrize("is_global", [False, True])
@settings(max_examples=60, deadline=None)
@given(actions=_everything, limit=st.integers(0, 4))
def test_history_never_grows_beyond_its_limit(is_global, actions, limit):
    """A settled slot has at most the limit of rows, or the one that runs."""
    world = World(replicas=2, nodes=NODES, is_global=is_global)
    for kind, value in actions:
        _act(world, kind, value)
        world.step()
    world.history_limit = limit
    _repair(world)
    world.settle(rounds=400)

    assert max(_slots(world.tasks.values()).values(), default=0) <= max(limit, 1)


@pytest.mark.repeated
@pytest.mark.parametrize("is_global", [False, True])
@settings(max_examples=choose_count(30), deadline=None)
@given(
    count=st.integers(1, 8),
    config=st.builds(
        UpdateConfig,
        parallelism=st.integers(0, 9),
        order=st.sampled_from(["start-first", "stop-first"]),
        failure_action=st.sampled_from(["pause", "rollback"]),
        delay_ns=st.sampled_from([0, 2 * 10**9]),
    ),
    lifetime=st.floats(0, 4.5),
)
def test_a_version_that_dies_soon_takes_one_batch_down_at_most(is_global, count, config, lifetime):
    """Whatever the service: with start-first it even keeps all that it had."""
    world = World(replicas=count, nodes=count if is_global else 1, is_global=is_global)
    world.settle()
    world.now += 100
    world.change(image="dying", update=config)

    least = world.live(20, lifetimes={"dying": lifetime})

    batch = config.parallelism or count
    assert least >= (count if config.order == "start-first" else count - batch)


@pytest.mark.repeated
@settings(max_examples=choose_count(30), deadline=None)
@given(
    steps=st.lists(
        st.tuples(
            st.sampled_from(["web:2", "web:3", "dying", "broken", "back", "label"]),
            st.integers(0, 12),
        ),
        max_size=8,
    ),
    parallelism=st.integers(1, 2),
    order=st.sampled_from(["start-first", "stop-first"]),
)
def test_however_often_a_user_changes_his_mind_most_tasks_run(steps, parallelism, order):
    """Broken versions, roll-backs and changes of labels in the middle of updates cost a batch."""
    world = World(replicas=6)
    world.settle()
    world.now += 100
    config = UpdateConfig(parallelism=parallelism, order=order)
    for number, (what, seconds) in enumerate(steps):
        if what == "label":
            world.ask(labels={"n": str(number)})
        elif what != "back":
            container = msgspec.structs.replace(world.service.spec.task.container, image=what)
            task = msgspec.structs.replace(world.service.spec.task, container=container)
            world.ask(task=task, update=config, rollback=config)
        elif world.service.previous_spec is not None:
            world.roll_back()
        least = world.live(seconds, lifetimes={"dying": 1, "broken": 2})
        assert least >= 6 - parallelism


@settings(max_examples=60, deadline=None)
@given(
    actions=st.lists(
        st.tuples(
            st.sampled_from(["drain", "pause", "active", "DOWN", "READY", "fail", "scale"]),
            st.integers(0, 5),
        ),
        max_size=25,
    ),
    limit=st.integers(0, 3),
)
def test_a_slot_with_data_never_runs_on_another_node(actions, limit):
    """Whatever becomes of its node, and however little of its history is kept."""
    world = World(replicas=2, nodes=NODES)
    world.history_limit = limit
    mount = Mount(source="data", target="/data")
    container = msgspec.structs.replace(world.service.spec.task.container, mounts=(mount,))
    task = msgspec.structs.replace(world.service.spec.task, container=container)
    world.ask(task=task)
    world.read_view = Mirror(world).read_view
    homes = {}
    for kind, value in [*actions, *(("READY", n) for n in range(NODES)), ("scale", 2)]:
        if kind in {"DOWN", "READY"}:
            world.set_node(value % NODES, state=NodeState[kind])
            world.drain(value % NODES, availability="active")
        elif kind == "scale":
            world.scale(value)
        elif kind != "fail":
            world.drain(value % NODES, availability=kind)
        elif world.running():
            world.report(world.running()[value % len(world.running())], TaskState.FAILED)
        for _ in range(3):
            world.step()
            world.obey()
            for one in world.running():
                assert homes.setdefault(one.slot, one.node_id) == one.node_id
    world.settle(rounds=400)
    assert len(world.running()) == 2
