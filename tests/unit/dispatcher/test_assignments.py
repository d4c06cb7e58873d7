"""What a node is told of its tasks."""

import pytest

from manager.dispatcher.assignments import (
    FLOOD_SECONDS,
    GATHER_SECONDS_MAX,
    GATHER_SECONDS_PER_NODE,
    SENT_NODES_MAX,
    PendingChanges,
    assignment_changes,
    changed_assignments,
    complete_assignments,
    flush_at,
    touched_nodes,
)
from manager.store import Created, Deleted, Updated
from manager.store.tables import View
from manager.store.transaction import Transaction
from proto.ids import NodeID, ServiceID, TaskID
from proto.objects import (
    ContainerSpec,
    EndpointSpec,
    PortConfig,
    Service,
    ServiceEndpoint,
    ServiceSpec,
    ServiceSpecVersion,
    Task,
    TaskSpec,
    TaskStatus,
)
from proto.sessions.assignments import Chain
from proto.states import TaskState

ME = NodeID("me")


def task(name="t", *, node="me", state=TaskState.ASSIGNED, desired=TaskState.RUNNING):
    """Make a task of this node."""
    return Task(
        id=TaskID(name),
        service_id=ServiceID("svc"),
        spec_version=1,
        node_id=NodeID(node),
        desired_state=desired,
        status=TaskStatus(state=state, timestamp=1.0),
    )


def view_of(*tasks):
    """Make a state with these tasks and their service's spec."""
    tx = Transaction(View.empty(), 1.0)
    spec = ServiceSpec(name="web")
    tx.create(ServiceSpecVersion(id="svc.1", service_id="svc", spec_version=1, spec=spec))
    for each in tasks:
        tx.create(each)
    return tx.to_view()


def test_a_node_has_its_own_assigned_tasks_only():
    """Another node's task, one not assigned yet and one given up are none of its business."""
    view = view_of(
        task("b"),
        task("a"),
        task("early", state=TaskState.PENDING),
        task("orphan", state=TaskState.ORPHANED),
        task("ended", state=TaskState.FAILED),
        task("other", node="else"),
    )

    complete = complete_assignments(view, ME)

    assert [a.task.id for a in complete.assignments] == ["a", "b", "ended"]
    assert {a.spec.name for a in complete.assignments} == {"web"}


@pytest.mark.parametrize(
    ("old", "new", "touched"),
    [
        (None, task(), [("me", "t")]),
        (None, task(state=TaskState.PENDING), []),
        (task(state=TaskState.PENDING), task(), [("me", "t")]),
        (task(), task(state=TaskState.RUNNING), []),  # its own news
        (task(), task(desired=TaskState.SHUTDOWN), [("me", "t")]),
        (task(state=TaskState.RUNNING), task(state=TaskState.ORPHANED), [("me", "t")]),
        (task(state=TaskState.ORPHANED), task(state=TaskState.ORPHANED), []),
        (task(), None, [("me", "t")]),
        (task(state=TaskState.ORPHANED), None, []),
        (task(node=""), task(), [("me", "t")]),
    ],
)
def test_who_is_told_of_a_change(old, new, touched):
    """A node is told of a task that is new, gone or wanted otherwise, not of what it reported."""
    if old is None:
        change = Created(new=new)
    elif new is None:
        change = Deleted(old=old)
    else:
        change = Updated(old=old, new=new)

    assert touched == [pair for pair in touched_nodes(change) if pair[0] != ""]


def test_touched_tasks_are_told_as_they_are_now():
    """What is gone by the time it is told is told as removed."""
    stopping = task("stopping", desired=TaskState.SHUTDOWN)
    changes = assignment_changes(view_of(stopping), ME, ["stopping", "gone"])

    assert [a.task.desired_state for a in changes.updated] == [TaskState.SHUTDOWN]
    assert changes.removed == ("gone",)


def test_a_task_has_the_newest_ports_of_its_template():
    """Its container may not listen on those that came with another image."""

    def spec(image, *published):
        ports = tuple(PortConfig(target_port=80, published_port=one) for one in published)
        template = TaskSpec(container=ContainerSpec(image=image))
        return ServiceSpec(name="web", task=template, endpoint=EndpointSpec(ports=ports))

    def ports_of(present, previous=None):
        tx = Transaction(View.empty(), 1.0)
        first = spec("web:1", 8080)
        tx.create(ServiceSpecVersion(id="svc.1", service_id="svc", spec_version=1, spec=first))
        endpoint = ServiceEndpoint(ports=present.endpoint.ports)
        tx.create(Service(id="svc", spec=present, previous_spec=previous, endpoint=endpoint))
        tx.create(task())
        (assignment,) = complete_assignments(tx.to_view(), ME).assignments
        return [port.published_port for port in assignment.ports]

    assert ports_of(spec("web:1", 8080, 8090)) == [8080, 8090]
    assert ports_of(spec("web:2", 9000), spec("web:1", 8080, 8090)) == [8080, 8090]
    assert ports_of(spec("web:3", 9000), spec("web:2", 8080, 8090)) == [8080]
    assert ports_of(spec("web:1")) == [0]


def test_an_old_task_loses_a_former_port_when_another_service_publishes_it():
    """Its node is told, although its own service has not changed."""
    ports = (PortConfig(target_port=80, published_port=8080),)
    first = ServiceSpec(name="web", endpoint=EndpointSpec(ports=ports))
    second = ServiceSpec(name="web", task=TaskSpec(container=ContainerSpec(image="web:2")))
    tx = Transaction(View.empty(), 1.0)
    tx.create(ServiceSpecVersion(id="svc.1", service_id="svc", spec_version=1, spec=first))
    tx.create(Service(id="svc", spec=second, spec_version=2, previous_spec=first))
    old = tx.create(task())
    assert complete_assignments(tx.to_view(), ME).assignments[0].ports == ports

    tx = Transaction(tx.to_view(), 2.0)
    tx.create(
        Service(id="new", spec=ServiceSpec(name="new"), endpoint=ServiceEndpoint(ports=ports))
    )
    assert list(changed_assignments(tx.to_view(), tx.to_changes())) == [(ME, old.id)]
    assert complete_assignments(tx.to_view(), ME).assignments[0].ports == (
        PortConfig(target_port=80),
    )


def test_the_first_change_goes_at_once_and_the_next_gather():
    """A lone change waits for nothing."""
    assert flush_at(10.0, 5.0, 1000) == 10.0
    assert flush_at(10.0, 9.99, 1000) == 9.99 + GATHER_SECONDS_MAX
    assert flush_at(10.0, 9.999, 4) == 9.999 + 4 * GATHER_SECONDS_PER_NODE
    assert flush_at(10.0, 9.999, 1) == 10.0


def test_many_nodes_take_turns():
    """Nodes whose tasks keep changing go behind those that have waited."""
    pending, nodes = PendingChanges(), [f"n{number:03}" for number in range(3 * SENT_NODES_MAX)]
    taken = []
    for now in range(3):
        pending.add_all(set(nodes))
        taken += pending.take(now)

    assert nodes == taken


def test_a_gap_in_the_chain_ends_it():
    """After a missing message nothing counts until everything is told anew."""
    chain = Chain()

    assert not chain.accept(is_complete=False, applies_to=0, results_in=1)
    assert chain.accept(is_complete=True, applies_to=0, results_in=1)
    assert chain.accept(is_complete=False, applies_to=1, results_in=2)
    assert not chain.accept(is_complete=False, applies_to=3, results_in=4)
    assert not chain.accept(is_complete=False, applies_to=2, results_in=3)
    assert chain.accept(is_complete=True, applies_to=3, results_in=4)


def test_a_flood_of_changes_gathers_unless_an_update_waits_for_them():
    """An update would make no further ones meanwhile."""
    for is_awaited, seconds in ((False, FLOOD_SECONDS), (True, GATHER_SECONDS_MAX)):
        pending = PendingChanges()
        for number in range(1000):
            pending.add(f"n{number}", is_awaited=is_awaited)
        pending.take(0.0)
        assert seconds == pending.due_at(0.0)
