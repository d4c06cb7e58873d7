"""What a simulation foretells, on a state as the store has it."""

import random
from collections import Counter

import msgspec
import pytest

from manager.control.hypothetical_changes import Supposition, keeps_quorum, supposed
from manager.orchestrator.simulation import Simulation
from manager.store import Transaction, View
from proto.errors import InvalidError, NotFoundError
from proto.ids import ClusterID, NodeID, ServiceID
from proto.objects import (
    NANOSECONDS,
    Cluster,
    ContainerSpec,
    GlobalMode,
    Node,
    NodeDescription,
    NodeRole,
    NodeState,
    NodeStatus,
    ReplicatedJobMode,
    ReplicatedMode,
    ResourceRequirements,
    Resources,
    RunOutcome,
    Service,
    ServiceSpec,
    ServiceSpecVersion,
    TaskSpec,
    TaskStatus,
    UpdateConfig,
    spec_version_id,
)
from proto.states import TaskState

BEGAN = 1_000_000.0
CPU = 10**9


def service_of(name, mode, update=None):
    """Make a service whose tasks reserve a CPU each."""
    resources = ResourceRequirements(reservations=Resources(nano_cpus=CPU))
    task = TaskSpec(container=ContainerSpec(image="web:1"), resources=resources)
    spec = ServiceSpec(name=name, mode=mode, task=task, update=update)
    return Service(id=ServiceID(name), spec=spec, spec_version=1)


def cluster_with(*services, nodes=3):
    """Return the state of a cluster whose services have all their tasks."""
    tx = Transaction(View.empty(), BEGAN - 1000)
    tx.create(Cluster(id=ClusterID("c")))
    for number in range(nodes):
        description = NodeDescription(
            hostname=f"host{number}", resources=Resources(nano_cpus=4 * CPU)
        )
        status = NodeStatus(state=NodeState.READY)
        tx.create(Node(id=NodeID(f"n{number}"), description=description, status=status))
    for service in services:
        tx.create(service)
        row_id = spec_version_id(service.id, 1)
        row = ServiceSpecVersion(id=row_id, service_id=service.id, spec_version=1)
        tx.create(msgspec.structs.replace(row, spec=service.spec))
    simulation = Simulation(tx.to_view(), now=BEGAN - 1000, rng=random.Random(1))
    assert simulation.run().is_settled
    return simulation.view


def foretold(view, **what):
    """Return the state before, and what would happen."""
    after, killed = supposed(view, Supposition(**what), now=BEGAN)
    simulation = Simulation(after, now=BEGAN, rng=random.Random(2))
    return simulation.run(killed)


def test_tasks_of_a_dead_node_run_elsewhere_after_it_was_missed():
    """Three heartbeats of a second; the given state stays as it is."""
    view = cluster_with(service_of("web", ReplicatedMode(replicas=6)))
    lost = [task.slot for task in view.tasks.find("node_id", "n0")]
    forecast = foretold(view, killed=("host0",))
    assert sorted(lost) == sorted(one.slot for one in forecast.arrivals)
    assert {"n0"} == {one.came_from for one in forecast.arrivals}
    assert Counter(one.node_id for one in forecast.arrivals) == {"n1": 1, "n2": 1}
    assert all(3.0 < one.seconds < 4.0 for one in forecast.arrivals)
    assert (forecast.shortages, forecast.is_settled) == ((), True)
    assert [task.slot for task in view.tasks.find("node_id", "n0")] == lost


def test_a_simulation_shows_where_capacity_ends():
    """Twelve CPUs for twenty tasks: eight wait, with the scheduler's reason."""
    view = cluster_with(service_of("web", ReplicatedMode(replicas=6)))
    forecast = foretold(view, scaled={"web": 20})
    assert len(forecast.arrivals) == 6
    (shortage,) = forecast.shortages
    assert (shortage.service_id, shortage.tasks) == ("web", 8)
    assert shortage.reason == "no suitable node (insufficient resources on 3 nodes)"


def test_an_update_takes_the_time_that_its_settings_give_it():
    """Four tasks one by one with ten seconds between them, the first one observed for five."""
    config = UpdateConfig(delay_ns=10 * NANOSECONDS)
    view = cluster_with(service_of("web", ReplicatedMode(replicas=4), config))
    forecast = foretold(view, images={"web": "web:2"})
    assert len(forecast.arrivals) == 4
    assert 30.0 < forecast.seconds < 33.0


def test_a_drain_moves_tasks_and_ends_those_of_global_services():
    """Only the replicated ones arrive elsewhere."""
    view = cluster_with(
        service_of("web", ReplicatedMode(replicas=3)), service_of("agent", GlobalMode())
    )
    forecast = foretold(view, drained=("host1",))
    assert [(one.service_id, one.came_from) for one in forecast.arrivals] == [("web", "n1")]
    assert forecast.seconds < 1.0


def test_nothing_happens_where_nothing_would():
    """The same number of replicas."""
    view = cluster_with(service_of("web", ReplicatedMode(replicas=3)))
    assert foretold(view, scaled={"web": 3}).arrivals == ()


def test_what_users_may_not_do_is_refused():
    """With the sentences of the real commands."""
    view = cluster_with(service_of("agent", GlobalMode()))
    with pytest.raises(InvalidError, match="agent is global"):
        foretold(view, scaled={"agent": 3})
    with pytest.raises(NotFoundError, match="host9"):
        foretold(view, killed=("host9",))


def test_without_a_quorum_no_task_would_move():
    """One of three managers may die, but not two."""
    tx = Transaction(cluster_with(service_of("web", ReplicatedMode(replicas=3))), BEGAN)
    for node in tuple(tx.nodes):
        tx.update(msgspec.structs.replace(node, role=NodeRole.MANAGER))
    view = tx.to_view()
    assert len(foretold(view, killed=("host0",)).arrivals) == 1
    first, second, _ = (node.id for node in view.nodes)
    assert (keeps_quorum(view, [first]), keeps_quorum(view, [first, second])) == (True, False)


def test_thousands_of_tasks_take_a_moment():
    """A pass for each moment, not for each task."""
    service = service_of("web", ReplicatedMode(replicas=1000))
    spec = msgspec.structs.replace(service.spec, task=TaskSpec())
    service = msgspec.structs.replace(service, spec=spec)
    view = cluster_with(service, nodes=100)
    assert len(foretold(view, killed=("host7",)).arrivals) == 10
    running = [task for task in view.tasks if task.status.state is TaskState.RUNNING]
    assert len(running) == 1000


def test_an_update_waits_for_that_of_the_service_it_depends_on():
    """As it does in the cluster."""
    api = service_of("api", ReplicatedMode(replicas=1))
    spec = msgspec.structs.replace(api.spec, labels={"swarm.depends.on": "a=healthy"})
    api = msgspec.structs.replace(api, spec=spec)
    view = cluster_with(api, service_of("a", ReplicatedMode(replicas=2)))
    forecast = foretold(view, images={"api": "web:2", "a": "web:2"})
    assert [one.service_id for one in forecast.arrivals] == ["a", "a", "api"]


def labelled(service, labels):
    """Return a service with labels."""
    return msgspec.structs.replace(
        service, spec=msgspec.structs.replace(service.spec, labels=labels)
    )


def with_a_job(*services, seconds, labels=None):
    """Return a node with a job of two tasks: one has run for `seconds`, the other for 10 so far.

    With labels that have a schedule, they belong to a run that began by `--force`.
    """
    job = service_of("job", ReplicatedJobMode(max_concurrent=2, total_completions=2))
    tx = Transaction(cluster_with(labelled(job, labels or {}), *services, nodes=1), BEGAN - 900)
    if labels:
        job = tx.services.get("job")
        known = msgspec.structs.replace(job.job_schedule, force_update=1)
        tx.update(msgspec.structs.replace(job, job_schedule=known))
    simulation = Simulation(tx.to_view(), now=BEGAN - 10.2, rng=random.Random(3))
    simulation.run()
    tx = Transaction(simulation.view, BEGAN)
    first, second = tx.tasks.find("service_id", "job")
    start_seconds = first.status.running_at - first.created_at
    tx.delete("tasks", first.id)
    ended = TaskStatus(state=TaskState.COMPLETE, running_at=BEGAN - seconds, timestamp=BEGAN)
    tx.restore(
        msgspec.structs.replace(first, created_at=ended.running_at - start_seconds, status=ended)
    )
    running = msgspec.structs.replace(second.status, running_at=BEGAN - 10)
    tx.delete("tasks", second.id)
    tx.restore(msgspec.structs.replace(second, created_at=BEGAN - 10.2, status=running))
    return tx.to_view()


EACH_MINUTE = {"swarm.job.schedule": "* * * * *"}


@pytest.mark.parametrize("labels", [{}, EACH_MINUTE])
def test_a_task_of_a_job_leaves_its_room_to_others_when_it_completes(labels):
    """It runs for as long as the one before it; later runs of a schedule are not listed."""
    view = with_a_job(service_of("web", ReplicatedMode(replicas=0)), seconds=100, labels=labels)
    forecast = foretold(view, scaled={"web": 4})
    assert [one.service_id for one in forecast.arrivals] == ["web"] * 4
    assert [one.seconds for one in forecast.arrivals] == pytest.approx([0.2] * 3 + [90.2])
    assert (forecast.shortages, forecast.is_settled) == ((), True)


def test_a_job_that_runs_again_takes_its_time_for_each_task():
    """Five tasks, two at a time, are three rounds."""
    forecast = foretold(with_a_job(seconds=100), scaled={"job": 5})
    assert len(forecast.arrivals) == 5
    assert 300 < forecast.seconds < 302
    assert forecast.is_settled


@pytest.mark.parametrize("labels", [{}, EACH_MINUTE])
def test_a_service_starts_when_the_job_that_it_depends_on_has_completed(labels):
    """For a job with a schedule that is the end of its run."""
    web = service_of("web", ReplicatedMode(replicas=0))
    web = labelled(web, {"swarm.depends.on": "job=completed"})
    (arrival,) = foretold(with_a_job(web, seconds=100, labels=labels), scaled={"web": 1}).arrivals
    assert arrival.seconds == pytest.approx(90.2)


@pytest.mark.parametrize("seconds", [100, 7200])
def test_a_run_that_has_nothing_to_do_with_the_question_does_not_prolong_the_answer(seconds):
    """That holds within the hour of a simulation and beyond it."""
    web = service_of("web", ReplicatedMode(replicas=0))
    forecast = foretold(with_a_job(web, seconds=seconds, labels=EACH_MINUTE), scaled={"web": 1})
    assert (forecast.seconds, forecast.is_settled) == (pytest.approx(0.2), True)


def test_tasks_that_wait_for_the_room_of_a_long_job_keep_the_cluster_from_rest():
    """They would start after two hours."""
    view = with_a_job(service_of("web", ReplicatedMode(replicas=0)), seconds=7200)
    forecast = foretold(view, scaled={"web": 4})
    assert ([one.tasks for one in forecast.shortages], forecast.is_settled) == ([1], False)


def test_a_run_ends_and_no_other_begins():
    """Two more would have been due meanwhile."""
    view = with_a_job(seconds=150, labels=EACH_MINUTE)
    simulation = Simulation(view, now=BEGAN, rng=random.Random(2))
    assert simulation.run().arrivals == ()
    runs = simulation.view.services.get("job").job_schedule.runs
    assert [run.outcome for run in runs] == [RunOutcome.COMPLETE]


def test_waiting_tasks_of_a_service_that_was_just_removed_are_no_shortage():
    """The orchestrator has had no pass for it yet."""
    view = cluster_with(service_of("web", ReplicatedMode(replicas=5)), nodes=1)
    assert len(Simulation(view, now=BEGAN, rng=random.Random(1)).run().shortages) == 1
    tx = Transaction(view, BEGAN)
    tx.delete(Service, "web")
    assert Simulation(tx.to_view(), now=BEGAN, rng=random.Random(1)).run().shortages == ()
