"""The dispatcher's machine, walked at random: nodes, disks and links do what they like."""

import contextlib

import msgspec
from hypothesis import given
from hypothesis import strategies as st

from manager.dispatcher.assignments import complete_assignments
from manager.dispatcher.events import (
    DescriptionReport,
    LogSubscribed,
    LogUnsubscribed,
    StatusReport,
    StoreChanged,
)
from manager.dispatcher.liveness.detector import ORPHAN_SECONDS
from manager.store.watch import Resync
from proto.errors import NotFoundError
from proto.objects import Node, NodeDescription, NodeState, NodeStatus, Task, TaskStatus
from proto.sessions.assignments import StatusUpdate
from proto.sessions.logs import LogOptions, LogRequest
from proto.states import TaskState
from tests.unit.dispatcher.driver import WALL_OFFSET, Driver

NODES = ("a", "b", "c")
TASKS = ("t1", "t2", "t3")

steps = st.lists(
    st.tuples(
        st.sampled_from(
            [
                "register",
                "register locally",
                "heartbeat",
                "break",
                "goodbye",
                "read",
                "report",
                "describe",
                "store",
                "refuse",
                "remove",
                "add",
                "assign",
                "subscribe",
                "unsubscribe",
                "resync",
            ]
        ),
        st.sampled_from(NODES),
        st.sampled_from(TASKS),
        st.floats(0, 2),  # the time that passes before
    ),
    max_size=60,
)
states = st.sampled_from(list(NodeState))


def assign(tx, task_id, node_id):
    """Give a task to a node, or move it there."""
    old = tx.tasks.get(task_id)
    status = TaskStatus(state=TaskState.ASSIGNED)
    if old is None:
        row = Task(id=task_id, service_id="svc", spec_version=1, node_id=node_id, status=status)
        tx.create(row)
    else:
        tx.update(msgspec.structs.replace(old, node_id=node_id, status=status))


def subscription(task_id):
    """Make a subscription to the output of a task."""
    return LogRequest(
        id=f"to {task_id}", task_id=task_id, options=LogOptions(), manager_id="m", address="m:1"
    )


def step(driver, kind, node_id, task_id):  # noqa: C901, PLR0912 -- a table
    """Let one thing happen."""
    session_id = driver.sessions.get(node_id, "none")
    match kind:
        case "register":
            driver.register(node_id)
        case "register locally":
            driver.register(node_id, is_local=True)
        case "heartbeat":
            driver.heartbeat(node_id)
        case "break":
            driver.end(node_id)
        case "goodbye":
            driver.end(node_id, is_goodbye=True)
        case "read":
            driver.read(node_id)
        case "report":
            update = StatusUpdate(task_id, TaskStatus(state=TaskState.RUNNING))
            driver.ask(StatusReport(session_id, node_id, (update,)))
        case "describe":
            driver.ask(DescriptionReport(session_id, node_id, NodeDescription(hostname=task_id)))
        case "store" | "refuse":
            if driver.writes:
                driver.store(is_refused=kind == "refuse")
        case "remove":
            with contextlib.suppress(NotFoundError):
                driver.change(lambda tx: tx.delete("nodes", node_id))
        case "add":
            if node_id not in driver.view.nodes:
                driver.change(lambda tx: tx.create(Node(id=node_id)))
        case "assign":
            driver.change(lambda tx: assign(tx, task_id, node_id))
        case "subscribe":
            driver.do(LogSubscribed(subscription(task_id), driver.facts()))
        case "unsubscribe":
            driver.do(LogUnsubscribed(subscription(task_id).id))
        case "resync":
            driver.do(StoreChanged((Resync(driver.view),), driver.facts()))


def walk(first, story):
    """Begin with nodes in these states, and let the story happen."""
    rows = [
        Node(id=node_id, status=NodeStatus(state=state), down_since=WALL_OFFSET)
        for node_id, state in zip(NODES, first, strict=True)
    ]
    driver = Driver(*rows)
    for kind, node_id, task_id, seconds in story:
        driver.pass_time(seconds, is_storing=False)
        step(driver, kind, node_id, task_id)
    return driver


@given(st.lists(states, min_size=3, max_size=3), steps)
def test_who_is_silent_is_down_in_the_end(first, story):
    """Whatever went wrong, no node stays READY without a session, and every caller is answered."""
    driver = walk(first, story)
    driver.store_all()
    local = {
        node_id for node_id, is_local in driver.machine._detector.connected().items() if is_local
    }
    driver.pass_time(70)
    assert driver.waiting == set()
    assert driver.sessions.keys() == local
    for node in driver.view.nodes:
        if node.id in local:
            assert node.status.state is NodeState.READY
        else:
            # One that was added and never registered is not waited for.
            assert node.status.state in {NodeState.DOWN, NodeState.UNKNOWN}


@given(st.lists(states, min_size=3, max_size=3), steps)
def test_who_reads_knows_its_tasks_and_subscribers(first, story):
    """A node that has a session and reads knows what a fresh one would, whatever came before."""
    driver = walk(first, story)
    driver.store_all()
    driver.pass_time(0.1)
    for node_id, session_id in driver.sessions.items():
        driver.read(node_id)
        reader = driver.readers[session_id]
        fresh = complete_assignments(driver.view, node_id)
        assert reader.tasks == {a.task.id: a.task.desired_state for a in fresh.assignments}
        assert reader.info.node.spec == driver.view.nodes.get(node_id).spec
        for request in driver.machine._subscriptions.of_node(driver.view, node_id):
            assert request.id in reader.requests
            assert driver.obstacles[request.id] == ""
    for request in driver.machine._subscriptions.every():
        task = driver.view.tasks.get(request.task_id)
        can_be_had = task is not None and task.node_id in driver.sessions
        assert (driver.obstacles[request.id] == "") is can_be_had


@given(st.lists(states, min_size=3, max_size=3), steps)
def test_tasks_of_nodes_that_stay_away_are_given_up(first, story):
    """After a day no task is left on a node that is down."""
    driver = walk(first, story)
    driver.store_all()
    driver.pass_time(70)
    driver.pass_time(ORPHAN_SECONDS + 10)
    for node in driver.view.nodes:
        if node.status.state is NodeState.DOWN:
            tasks = driver.view.tasks.find("node_id", node.id)
            assert {task.status.state for task in tasks} <= {TaskState.ORPHANED}
