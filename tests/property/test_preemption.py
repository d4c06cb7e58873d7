"""Important services take the room of less important ones, and nobody drives anybody to and fro.

The passes are the real ones, of all services in turn; only nodes and time are pretended.
"""

import random
from collections import Counter
from unittest import mock

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from manager.control.services.placement import explain_service as explain
from manager.orchestrator.placement.preemption import CLAIMS_MAX
from manager.orchestrator.simulation import Simulation
from manager.store import Transaction, View
from proto.ids import ClusterID, NodeID, ServiceID
from proto.levels import FEATURE_LEVEL
from proto.objects import (
    Cluster,
    ClusterSpec,
    GlobalMode,
    Node,
    NodeDescription,
    NodeState,
    NodeStatus,
    Ownership,
    ReplicatedMode,
    ResourceRequirements,
    Resources,
    RestartCondition,
    RestartPolicy,
    Service,
    ServiceSpec,
    ServiceSpecVersion,
    StackSource,
    TaskSpec,
    UpdateConfig,
    spec_version_id,
)
from proto.parsing.names import NAMESPACE_LABEL
from proto.services.choices import PREEMPTION, PRIORITY
from proto.states import TaskState
from scheduler import eviction

CPU = 10**9
BEGAN = 1_000_000.0


def service(name, priority, replicas, cpus, *, restart=None):
    """Make a service; 0 replicas stand for one task on each node."""
    resources = ResourceRequirements(reservations=Resources(nano_cpus=cpus * CPU))
    task = TaskSpec(resources=resources, restart=restart or RestartPolicy())
    mode = ReplicatedMode(replicas=replicas) if replicas else GlobalMode()
    labels = {PRIORITY.label: str(priority)}
    spec = ServiceSpec(name=name, labels=labels, mode=mode, task=task)
    return Service(id=ServiceID(name), spec=spec, spec_version=1)


def state(*services, nodes=2, cpus=4, is_allowed=True):
    """Return the state of a cluster with new services."""
    tx = Transaction(View.empty(), BEGAN)
    labels = {PREEMPTION.label: "true"} if is_allowed else {}
    tx.create(Cluster(id=ClusterID("c"), spec=ClusterSpec(labels=labels)))
    for number in range(nodes):
        description = NodeDescription(
            hostname=f"host{number}", resources=Resources(nano_cpus=cpus * CPU)
        )
        status = NodeStatus(state=NodeState.READY)
        tx.create(Node(id=NodeID(f"n{number}"), description=description, status=status))
    return with_services(tx.to_view(), *services)


def with_services(view, *services):
    """Return a state with more services."""
    tx = Transaction(view, BEGAN)
    for one in services:
        tx.create(one)
        row = ServiceSpecVersion(
            id=spec_version_id(one.id, 1), service_id=one.id, spec_version=1, spec=one.spec
        )
        tx.create(row)
    return tx.to_view()


def settled(view, seed=1):
    """Let the cluster come to rest; return its state and how many tasks nodes were given."""
    # Another number of tasks gives other IDs.
    rng = random.Random(seed + len(view.tasks))
    simulation = Simulation(view, now=BEGAN, rng=rng)
    forecast = simulation.run()
    assert forecast.is_settled
    return simulation.view, len(forecast.arrivals)


def running(view):
    """Count the tasks that run, by service."""
    return Counter(t.service_id for t in view.tasks if t.status.state is TaskState.RUNNING)


def test_an_important_service_gets_the_room_of_others():
    """Of the least important one, as much as it needs; both sides can read why."""
    view, _ = settled(state(service("batch", 10, 4, 1), service("web", 50, 4, 1)))
    view, _ = settled(with_services(view, service("db", 90, 1, 2)))
    assert running(view) == {"batch": 2, "web": 4, "db": 1}
    reasons = {t.status.err for t in view.tasks if t.desired_state is TaskState.SHUTDOWN}
    assert reasons == {
        "preempted by db.1, whose service has priority 90; this service has priority 10"
    }


def test_the_room_is_kept_until_the_others_have_ended():
    """The task says whom it waits for, and no other task gets there first."""
    view, _ = settled(state(service("batch", 10, 4, 1), nodes=1))
    view = with_services(view, service("db", 90, 1, 2))
    simulation = Simulation(view, now=BEGAN, rng=random.Random(2))
    seen = []
    simulation.run(
        checkpoint=lambda: seen.extend(
            t.status.err for t in simulation.view.tasks if t.service_id == "db" and t.has_claim
        )
    )
    assert {"waiting on node host0 for batch.3, batch.4 to stop (lower priority)"} == set(seen)
    assert running(simulation.view) == {"batch": 2, "db": 1}


def test_without_the_policy_nobody_has_to_go():
    """But free room goes to the most important service that waits."""
    view, _ = settled(state(service("batch", 10, 8, 1), is_allowed=False))
    late = [service("low", 20, 2, 1), service("high", 90, 2, 1), service("middle", 50, 2, 1)]
    view, _ = settled(with_services(view, *late))
    assert running(view) == {"batch": 8}
    tx = Transaction(view, BEGAN)
    batch = tx.services.get("batch")
    spec = msgspec.structs.replace(batch.spec, mode=ReplicatedMode(replicas=5))
    tx.update(msgspec.structs.replace(batch, spec=spec))
    view, _ = settled(tx.to_view())
    assert running(view) == {"batch": 5, "high": 2, "middle": 1}


def test_explain_says_who_would_make_room():
    """The node with the least important tasks comes first, and free ones before it."""
    small = service("a", 40, 1, 1)
    view, _ = settled(state(service("batch", 10, 1, 4), service("web", 50, 1, 4), small, nodes=3))
    view = with_services(view, service("db", 90, 1, 4))
    answers = [
        (one.turn, one.obstacle.partition("; ")[2])
        for _, one in explain(view, "db", BEGAN, lambda: None)
    ]
    assert answers == [
        (1, "batch.1 would be preempted (lower priority)"),
        (2, "a.1 would be preempted (lower priority)"),
        (3, "web.1 would be preempted (lower priority)"),
    ]
    answers = [(one.turn, one.obstacle) for _, one in explain(view, "web", BEGAN, lambda: None)]
    assert [turn for turn, _ in answers] == [1, 2, 0]


def test_a_service_on_each_node_gets_its_room_everywhere():
    """Also if there are more nodes than one pass makes room on, and most have none to make."""
    rest = [service(f"e{number}", 95, 1, 4) for number in range(CLAIMS_MAX + 5)]
    view, _ = settled(state(*rest, nodes=CLAIMS_MAX + 10))
    view, _ = settled(with_services(view, service("batch", 10, 5, 4)))
    view, _ = settled(with_services(view, service("agent", 90, 0, 1)))
    assert running(view)["agent"] == 5
    assert running(view)["batch"] == 0


def test_a_large_cluster_is_searched_in_parts():
    """Each pass begins at another node, until one is found whose tasks can make room."""
    rest = [service(f"e{number}", 95, 1, 4) for number in range(11)]
    view, _ = settled(state(*rest, service("batch", 10, 1, 4), nodes=12))
    view = with_services(view, service("db", 90, 1, 1))
    with mock.patch.object(eviction, "RESIDENTS_MAX", 4):
        # The task that had to go looks for others in its turn, without ever finding one.
        simulation = Simulation(view, now=BEGAN, rng=random.Random(2))
        simulation.run()
    assert running(simulation.view)["db"] == 1


def test_equals_and_tasks_that_nobody_would_start_again_stay():
    """A task of a service without restarts would be lost."""
    once = RestartPolicy(condition=RestartCondition.NONE)
    view, _ = settled(state(service("once", 10, 4, 1, restart=once), service("web", 90, 4, 1)))
    view, _ = settled(with_services(view, service("db", 90, 1, 2)))
    assert running(view) == {"once": 4, "web": 4}


_services = st.lists(
    st.tuples(st.sampled_from([10, 50, 90]), st.integers(0, 5), st.integers(1, 3)), max_size=5
)


@settings(max_examples=100, deadline=None)
@given(first=_services, then=_services, seed=st.integers(0, 2**32), nodes=st.integers(1, 3))
def test_the_cluster_comes_to_rest_with_the_important_tasks_running(first, then, seed, nodes):
    """No task waits that less important ones could make room for, and few had to move."""
    view, _ = settled(
        state(*(service(f"a{i}", *one) for i, one in enumerate(first)), nodes=nodes), seed
    )
    later = with_services(view, *(service(f"b{i}", *one) for i, one in enumerate(then)))
    view, arrivals = settled(later, seed)
    again, same = settled(later, seed)
    assert (arrivals, sorted(again.tasks, key=repr)) == (same, sorted(view.tasks, key=repr))
    assert arrivals <= 3 * (len(list(view.tasks)) + 1)
    services = {one.id: one for one in view.services}
    held = {node.id: 4 for node in view.nodes}
    lower = {node.id: Counter() for node in view.nodes}
    for task in view.tasks:
        if task.status.state is TaskState.RUNNING:
            spec = services[task.service_id].spec
            cpus = spec.task.resources.reservations.nano_cpus // CPU
            held[task.node_id] -= cpus
            lower[task.node_id][int(spec.labels[PRIORITY.label])] += cpus
    assert min(held.values()) >= 0
    for task in view.tasks:
        if task.status.state is TaskState.PENDING and task.desired_state <= TaskState.RUNNING:
            spec = services[task.service_id].spec
            wanted = spec.task.resources.reservations.nano_cpus // CPU
            own = int(spec.labels[PRIORITY.label])
            for node_id in [task.node_id] if task.node_id else held:
                could = sum(n for priority, n in lower[node_id].items() if priority < own)
                assert held[node_id] + could < wanted, task


def with_preview(view, row):
    """Return a state with a service that belongs to a preview."""
    replace, tx = msgspec.structs.replace, Transaction(view, BEGAN)
    tx.update(replace(view.cluster, feature_level=FEATURE_LEVEL))
    for node in view.nodes:
        engine = replace(node.description.engine, feature_level=FEATURE_LEVEL)
        tx.update(replace(node, description=replace(node.description, engine=engine)))
    tx.create(StackSource("app-x", collection="/app-x", parent="app"))
    task = replace(row.spec.task, ownership=Ownership(collection="/app-x"))
    spec = replace(row.spec, task=task, labels={**row.spec.labels, NAMESPACE_LABEL: "app-x"})
    return with_services(tx.to_view(), replace(row, spec=spec))


def test_only_previews_give_way_while_preemption_is_off():
    """Neither its priority nor its restart policy protects a preview."""
    once = RestartPolicy(condition=RestartCondition.NONE)
    view = state(service("low", 1, 2, 1), nodes=1, is_allowed=False)
    view, _ = settled(with_preview(view, service("preview", 50, 2, 1, restart=once)))
    assert running(view) == {"low": 2, "preview": 2}
    view, _ = settled(with_services(view, service("web", 10, 4, 1)))
    assert running(view) == {"low": 2, "web": 2}


def test_preview_preempts_nothing():
    """Not even a service with a lower number."""
    view, _ = settled(state(service("low", 1, 4, 1), nodes=1))
    view, _ = settled(with_preview(view, service("preview", 50, 2, 1)))
    assert running(view) == {"low": 4}


@pytest.mark.parametrize(("order", "cpus"), [("start-first", 2), ("stop-first", 4)])
def test_preview_gives_way_to_an_update(order, cpus):
    """The new task needs its room, beside the old one or in its place."""
    view = state(service("web", 50, 1, 2), nodes=1, is_allowed=False)
    view, _ = settled(with_preview(view, service("preview", 50, 1, 2)))
    assert running(view) == {"web": 1, "preview": 1}
    replace, tx = msgspec.structs.replace, Transaction(view, BEGAN)
    spec = service("web", 50, 1, cpus).spec
    spec = replace(spec, task=replace(spec.task, force_update=1), update=UpdateConfig(order=order))
    old = view.services.get("web")
    tx.update(replace(old, spec=spec, spec_version=2, previous_spec=old.spec))
    row_id = spec_version_id("web", 2)
    tx.create(ServiceSpecVersion(id=row_id, service_id="web", spec_version=2, spec=spec))
    view, _ = settled(tx.to_view())
    tasks = view.tasks.find("service_id", "web")
    assert [t.spec_version for t in tasks if t.status.state is TaskState.RUNNING] == [2]
