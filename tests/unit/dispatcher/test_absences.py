"""Nodes that are slow, restart or shut down, and nodes that return."""

import random

import msgspec
import pytest

from manager.dispatcher.events import StandInReported, TimerExpired
from manager.dispatcher.machine import DispatcherMachine
from manager.dispatcher.networking.mesh import is_serving
from manager.doctor.cluster import slowness_checks
from manager.orchestrator.plan import ServicePlan
from manager.orchestrator.storing import write
from proto.objects import (
    Attempts,
    Departure,
    NetworkAddresses,
    NodeAvailability,
    NodeRole,
    NodeSpec,
    NodeState,
    PortConfig,
    Service,
    ServiceEndpoint,
    Task,
    TaskStatus,
)
from proto.sessions.assignments import AgentState
from proto.states import TaskState
from tests.unit.dispatcher.driver import WALL_OFFSET, Driver, node

NAMES = ("a", "b", "c")
RESTART = AgentState(departure=Departure.RESTART)


def task(task_id, node_id, state=TaskState.RUNNING, *, slot=1, number=0, **fields):
    """Make a task of the driver's service."""
    return Task(
        id=task_id,
        service_id="svc",
        spec_version=1,
        slot=slot,
        node_id=node_id,
        status=TaskStatus(state=state),
        attempts=Attempts(number=number),
        **fields,
    )


def replace(driver, table, row_id, **fields):
    """Change a row."""
    row = getattr(driver.view, table).get(row_id)
    driver.change(lambda tx: tx.update(msgspec.structs.replace(row, **fields)))


def make():
    """Return three connected nodes; the task `t` runs on `a`."""
    driver = Driver(*map(node, NAMES))
    driver.change(lambda tx: tx.create(Service(id="svc", spec_version=1)))
    driver.change(lambda tx: tx.create(task("t", "a")))
    for name in NAMES:
        driver.open(name, instance=name)
    return driver


def live(driver, seconds, *, silent=(), stand_in=None):
    """Let nodes send a heartbeat every half second; one without a session registers again."""
    for _ in range(round(seconds * 2)):
        driver.pass_time(0.5)
        for name in NAMES:
            if name in silent:
                continue
            if name in driver.sessions:
                driver.heartbeat(name)
            else:
                driver.open(name, instance=name)
        if stand_in is not None:
            driver.do(StandInReported("a", frozenset(stand_in)))
        driver.store_all()


def seen(driver, name="a"):
    """Return the state of a node, and whether `t` gets traffic."""
    view = driver.view
    return view.nodes.get(name).status.state, is_serving(view, view.tasks.get("t"))


def next_leader(driver):
    """Begin another leadership with the stored state."""
    driver.sessions.clear()
    driver.wake_at = None
    driver.machine = DispatcherMachine(driver.facts(), driver.now, random.Random(2))
    driver.do(TimerExpired(driver.facts()))


def test_a_slow_node_leaves_the_load_balancers_as_soon_but_fails_later():
    """It is back with its next heartbeat; at the ceiling of 15 s it is DOWN."""
    driver = make()
    live(driver, 4, silent="a")
    assert seen(driver) == (NodeState.DOWN, False)
    live(driver, 5)
    live(driver, 3.5, silent="a")
    assert seen(driver) == (NodeState.DISCONNECTED, False)
    live(driver, 0.5)
    assert seen(driver) == (NodeState.READY, True)
    live(driver, 14, silent="a")
    assert seen(driver) == (NodeState.DISCONNECTED, False)
    live(driver, 1.5, silent="a")
    assert seen(driver) == (NodeState.DOWN, False)


def test_the_extra_time_outlasts_the_leader_and_ends_after_five_minutes():
    """The doctor names the node for as long."""
    driver = make()
    live(driver, 2.5, silent="a")
    live(driver, 1)
    (check,) = slowness_checks(driver.view.nodes, driver.now + WALL_OFFSET)
    assert (check.grade, check.nodes) == ("warning", ("a",))
    next_leader(driver)
    live(driver, 1)
    live(driver, 5, silent="a")
    assert seen(driver)[0] is NodeState.DISCONNECTED
    live(driver, 302)
    assert slowness_checks(driver.view.nodes, driver.now + WALL_OFFSET) == []
    live(driver, 3.5, silent="a")
    assert seen(driver)[0] is NodeState.DOWN


@pytest.mark.parametrize(("slow", "state"), [("a", NodeState.DOWN), ("ab", NodeState.DISCONNECTED)])
def test_only_several_slow_nodes_give_the_others_extra_time(slow, state):
    """One slow node does not delay the recovery from the loss of another."""
    driver = make()
    live(driver, 2.5, silent=slow)
    live(driver, 1)
    live(driver, 4, silent="c")
    assert seen(driver, "c")[0] is state


@pytest.mark.parametrize("seed", range(5))
def test_random_pauses_mark_no_node_as_down_after_two_minutes(seed):
    """Ten minutes in which one node or another is stopped for 2 to 4 s."""
    rng, driver = random.Random(seed), make()
    began = driver.now
    while driver.now < began + 600:
        live(driver, rng.uniform(1, 15))
        name = rng.choice(NAMES)
        live(driver, rng.uniform(2, 4), silent=name)
        assert driver.now < began + 120 or seen(driver, name)[0] is not NodeState.DOWN


def test_a_daemon_that_was_killed_was_not_slow():
    """Another program registers, so the next silence counts as on a quiet cluster."""
    driver = make()
    driver.end("a")
    live(driver, 2.5, silent="a")
    driver.open("a", instance="next")
    live(driver, 3.5, silent="a")
    assert seen(driver)[0] is NodeState.DOWN


@pytest.mark.parametrize("is_leader_replaced", [False, True])
def test_a_restart_may_take_a_minute(is_leader_replaced):
    """The stand-in keeps the tasks served, but cannot put off the end."""
    driver = make()
    driver.open("a", instance="a", state=RESTART)
    driver.end("a")
    live(driver, 30, silent="a", stand_in=())
    if is_leader_replaced:
        next_leader(driver)
    live(driver, 31, silent="a", stand_in=())
    assert seen(driver) == (NodeState.DISCONNECTED, True)
    live(driver, 3, silent="a", stand_in=())
    assert seen(driver) == (NodeState.DOWN, False)


def test_during_a_restart_only_tasks_that_answer_get_traffic():
    """Not while the stand-in is silent, and not after their container has exited."""
    driver = make()
    driver.open("a", instance="a", state=RESTART)
    driver.end("a")
    live(driver, 20, silent="a")
    assert seen(driver) == (NodeState.DISCONNECTED, False)
    live(driver, 1, silent="a", stand_in=["of another node"])
    assert seen(driver) == (NodeState.DISCONNECTED, True)
    live(driver, 1, silent="a", stand_in=["t"])
    assert driver.view.nodes.get("a").absence.ended == ("t",)
    assert seen(driver) == (NodeState.DISCONNECTED, False)
    driver.open("a", instance="next")
    assert driver.view.nodes.get("a").absence is None


def test_the_mesh_avoids_a_node_that_cannot_drop_its_dead_task():
    """That node would still spread connections over both of its tasks."""
    driver = make()
    driver.change(lambda tx: [tx.create(task("u", "a", slot=2)), tx.create(task("v", "b", slot=3))])
    port = PortConfig(target_port=80, published_port=8080)
    replace(driver, "services", "svc", endpoint=ServiceEndpoint(ports=(port,)))
    ports = driver.machine._networks._mesh.ports
    driver.open("a", instance="a", state=RESTART)
    live(driver, 1, stand_in=["t"])
    assert ports.current[8080, "tcp"].weights == (("b", 1),)
    driver.end("a")
    driver.open("a", instance="next")
    assert ports.current[8080, "tcp"].weights == (("a", 2), ("b", 1))


def test_a_leader_that_had_nothing_to_do_was_not_slow():
    """It sets no timer while no other node has a session."""
    driver = make()
    plain = driver.facts
    driver.facts = lambda: msgspec.structs.replace(plain(), own_id="a")
    driver.open("b", instance="b")
    live(driver, 10, silent=NAMES)
    driver.open("b", instance="next")
    live(driver, 1, silent="ac")
    assert [one.delay for one in driver.view.nodes] == [None] * 3


def test_a_deposed_leader_reports_its_own_pause():
    """No other leader has seen it."""
    driver = make()
    replace(driver, "nodes", "a", role=NodeRole.MANAGER)
    driver.open("a", instance="a", state=AgentState(pause_seconds=6.0))
    assert driver.view.nodes.get("a").delay.seconds == 6.0


def test_a_host_that_has_shut_down_gets_no_extra_time():
    """Even if it was slow before."""
    driver = make()
    live(driver, 2.5, silent="a")
    live(driver, 1)
    driver.open("a", instance="a", state=AgentState(departure=Departure.SHUTDOWN))
    live(driver, 3.5, silent="a")
    assert driver.view.nodes.get("a").status.message == "the host was shut down"


def test_the_leader_waits_for_its_own_node():
    """Its agent may need long to adopt the containers, as after `swarm init` on a slow machine."""
    driver = make()
    plain = driver.facts
    driver.facts = lambda: msgspec.structs.replace(plain(), own_id="a")
    next_leader(driver)
    live(driver, 59, silent="a")
    assert seen(driver) == (NodeState.READY, True)


@pytest.fixture
def lost():
    """Node `a` is DOWN, and the orchestrator has given up its task."""
    driver = make()
    live(driver, 4, silent="a")
    replace(driver, "tasks", "t", desired_state=TaskState.SHUTDOWN)
    return driver


def wanted_after_return(driver, healthy=("t",)):
    """Let `a` register, and return the tasks that are to run."""
    driver.open("a", instance="a", state=AgentState(healthy=frozenset(healthy)))
    return sorted(one.id for one in driver.view.tasks if one.desired_state <= TaskState.RUNNING)


@pytest.mark.parametrize(
    ("successor", "wanted"),
    [
        (None, ["t"]),
        (task("u", "", TaskState.PENDING, number=1), ["t"]),
        (task("u", "b", TaskState.ASSIGNED, number=1), ["u"]),
        (task("u", "b", TaskState.FAILED, number=1, desired_state=TaskState.SHUTDOWN), []),
        (task("u", "b", slot=2), ["t", "u"]),
    ],
)
def test_a_returning_node_keeps_a_task_unless_a_successor_was_sent(lost, successor, wanted):
    """A slot never has two tasks."""
    if successor is not None:
        lost.change(lambda tx: tx.create(successor))
    assert wanted_after_return(lost) == wanted


def test_a_global_task_is_kept_beside_those_of_other_nodes(lost):
    """They all have the slot number 0."""
    lost.change(lambda tx: tx.create(task("g", "a", slot=0, desired_state=TaskState.SHUTDOWN)))
    lost.change(lambda tx: tx.create(task("h", "b", slot=0)))
    assert wanted_after_return(lost, ["g"]) == ["g", "h"]


def test_a_task_is_not_kept_that_has_ended_or_lost_its_address_or_its_node(lost):
    """The node does not name the first; the last is on a drained node."""
    assert wanted_after_return(lost, ["other"]) == []
    for table, row_id, change in (
        ("tasks", "t", {"networks": (NetworkAddresses(network_id="n"),)}),
        ("nodes", "a", {"spec": NodeSpec(availability=NodeAvailability.DRAIN)}),
    ):
        driver = make()
        live(driver, 4, silent="a")
        replace(driver, "tasks", "t", desired_state=TaskState.SHUTDOWN)
        replace(driver, table, row_id, **change)
        assert wanted_after_return(driver) == []


def test_a_task_that_was_stopped_before_the_failure_is_not_kept():
    """An update or a user has stopped it."""
    driver = make()
    replace(driver, "tasks", "t", desired_state=TaskState.SHUTDOWN)
    live(driver, 4, silent="a")
    assert wanted_after_return(driver) == []


def test_a_plan_from_before_the_return_is_discarded(lost):
    """It would give the slot a second task."""
    plan = ServicePlan(created=(task("u", "b", TaskState.ASSIGNED, number=1),))
    assert wanted_after_return(lost) == ["t"]
    assert not lost.change(lambda tx: write(tx, plan, down={"a"}))
    assert lost.change(lambda tx: write(tx, plan))


@pytest.mark.parametrize(("nodes", "kept", "down"), [(50, 4.5, 5.5), (2000, 12, 13)])
def test_a_silent_node_of_a_large_cluster_has_the_time_for_its_turn(nodes, kept, down):
    """Its link may be cut. Its tasks leave the load balancers as soon as in a small cluster."""
    driver = make()
    for number in range(nodes - len(NAMES)):
        driver.change(lambda tx, number=number: tx.create(node(f"absent{number}")))
    live(driver, 10)
    live(driver, 3.5, silent="a")
    assert seen(driver) == (NodeState.DISCONNECTED, False)
    live(driver, kept - 3.5, silent="a")
    assert seen(driver)[0] is NodeState.DISCONNECTED
    live(driver, down - kept, silent="a")
    assert seen(driver)[0] is NodeState.DOWN
