"""What could hold an update up for ever, or spread a bad version, and does not."""

import msgspec
import pytest

from manager.dispatcher.statuses import write_status
from manager.orchestrator.times import ClockWatch, Times
from manager.store import Transaction, View
from proto.levels import FEATURE_LEVEL
from proto.objects import (
    NANOSECONDS,
    Cluster,
    EndpointSpec,
    Mount,
    NodeState,
    Placement,
    PortConfig,
    PortMode,
    Resources,
    TaskStatus,
    UpdateConfig,
)
from proto.services.choices import DRAIN_TIMEOUT, UPDATE_TIMEOUT, VOLUME_WRITERS
from proto.sessions.assignments import StatusUpdate
from proto.states import GIVEN_WAY, TaskState

START_FIRST = UpdateConfig(order="start-first")
HOST_PORT = PortConfig(target_port=80, published_port=8080, publish_mode=PortMode.HOST)
TOO_MUCH = Resources(nano_cpus=64 * NANOSECONDS)


def _respec(world, **changes):
    """Change the service's spec without another version of it."""
    spec = msgspec.structs.replace(world.service.spec, **changes)
    world.specs[world.service.spec_version] = spec
    world.service = msgspec.structs.replace(world.service, spec=spec)


def _images(world):
    return [world.image(task) for task in world.running()]


@pytest.mark.parametrize("is_global", [False, True])
def test_a_port_of_the_node_is_handed_over(make_world, is_global):
    """Start-first cannot have the port of each node twice, so there the old task ends first."""
    world = make_world(replicas=3, nodes=3, is_global=is_global)
    _respec(world, endpoint=EndpointSpec(ports=(HOST_PORT,)))
    world.settle()
    world.now += 100
    world.change(image="web:2", update=START_FIRST)

    world.prepare()
    assert len([task for task in world.running() if task.status.err == GIVEN_WAY]) == 1
    world.obey()

    world.live(60, lifetimes={})

    assert _images(world) == ["web:2"] * 3
    assert world.service.update_status.state == "completed"


def test_a_free_node_takes_the_new_task_first(make_world):
    """Where another node has the port free, nothing has to end before."""
    world = make_world(replicas=3, nodes=4)
    _respec(world, endpoint=EndpointSpec(ports=(HOST_PORT,)))
    world.settle()
    world.now += 100
    world.change(image="web:2", update=START_FIRST)

    assert world.live(60, lifetimes={}) == 3
    assert _images(world) == ["web:2"] * 3


def test_a_full_node_says_why_a_task_was_stopped_first(make_world):
    """So it is with the number of replicas that a node may have."""
    world = make_world(replicas=2, nodes=2)
    world.change(placement=Placement(max_replicas_per_node=1))
    world.settle()
    world.now += 100
    world.change(image="web:2", update=START_FIRST)
    world.prepare()

    (old,) = [task for task in world.tasks.values() if task.desired_state is TaskState.SHUTDOWN]
    assert old.status.err == GIVEN_WAY
    world.step()
    assert [task.desired_state for task in world.wanted() if task.slot == old.slot] == [
        TaskState.READY
    ]
    world.settle()
    assert _images(world) == ["web:2"] * 2


def test_for_want_of_cpus_no_task_gives_way(make_world):
    """There may be enough in a moment, and until then the service runs."""
    world = make_world(replicas=1)
    _respec(world, endpoint=EndpointSpec(ports=(HOST_PORT,)))
    world.settle()
    world.now += 100
    world.change(resources=TOO_MUCH, update=START_FIRST)

    assert world.live(20, lifetimes={}) == 1


def test_a_volume_for_one_writer_never_has_two(make_world):
    """Such a service is updated stop-first, whatever its settings say."""
    world = make_world(replicas=1)
    mount = Mount(source="data", target="/data", volume_labels={VOLUME_WRITERS.label: "one"})
    task = world.service.spec.task
    container = msgspec.structs.replace(task.container, mounts=(mount,))
    _respec(world, task=msgspec.structs.replace(task, container=container))
    world.settle()
    world.now += 100
    world.change(image="web:2", update=START_FIRST)
    for _ in range(20):
        world.step()
        world.obey()
        assert len(world.running()) <= 1
        world.now += 1

    assert _images(world) == ["web:2"]


def test_a_task_that_never_starts_times_out(make_world):
    """After ten minutes the update is paused, with the reason; after as long as the label says."""
    for labels, seconds in (({}, 600), ({UPDATE_TIMEOUT.label: "1m"}, 60)):
        world = make_world(replicas=3)
        world.settle()
        world.now += 100
        world.change(resources=TOO_MUCH, labels=labels)
        world.live(5, lifetimes={})
        assert world.service.update_status.state == "updating"

        world.now += seconds
        world.live(1, lifetimes={})

        assert world.service.update_status.state == "paused"
        message = world.service.update_status.message
        assert f"did not start within {seconds} s: no suitable node" in message


def test_a_node_that_comes_and_goes_does_not_put_the_time_out_off(make_world):
    """The reason of the waiting task changes each time, and it comes no nearer to running."""
    world = make_world(replicas=1, nodes=2)
    world.settle()
    world.change(resources=TOO_MUCH, update=START_FIRST)
    for minute in range(12):
        world.set_node(1, state=NodeState.DOWN if minute % 2 else NodeState.READY)
        world.step()
        world.now += 60

    assert world.service.update_status.state == "paused"


def test_a_task_that_never_ends_does_not_hold_its_successor_up_for_ever(make_world):
    """It has the time for its connections, and then as long as a task may take to start."""
    world = make_world(replicas=1)
    world.settle()
    world.change(image="web:2", labels={"swarm.drain.delay": "1h"})
    world.prepare()
    world.now += 3600 + 599
    assert world.step().wake_at == world.now + 1

    world.now += 1
    world.step()

    assert world.service.update_status.message.endswith("the previous task has not stopped")


@pytest.mark.parametrize(("nodes", "seconds"), [(3, 30), (630, 42.8)])
def test_a_new_leader_hears_the_nodes_before_a_task_has_timed_out(make_world, nodes, seconds):
    """The task may have started in the hour without a leader; many nodes come back in turns."""
    world = make_world(replicas=1, nodes=nodes)
    world.settle()
    world.change(image="web:2", update=START_FIRST)
    world.step()
    world.now += 3600
    world.leads_since = world.now

    assert world.step().wake_at - world.now == pytest.approx(seconds)
    assert world.service.update_status.state == "updating"


def _inherit_update(make_world, *, replicas, order, labels):
    """Return a world whose new leader finds a task running that nobody has heard of for 8 s."""
    world = make_world(replicas=replicas, nodes=3)
    world.settle()
    world.now += 100
    config = UpdateConfig(order=order, failure_action="rollback")
    world.change(image="web:2", update=config, labels=labels)
    for _ in range(6):
        world.step()
        world.obey()
    world.now = world.leads_since = world.now + 8
    for _ in range(3):
        world.step()
        world.obey()
    return world


_INHERITED = pytest.mark.parametrize(
    ("replicas", "order", "labels"),
    [
        (1, "stop-first", {}),
        (1, "start-first", {}),
        (3, "stop-first", {}),
        (3, "stop-first", {"swarm.update.steps": "1"}),
    ],
)


@_INHERITED
def test_a_new_leader_hears_of_a_crash_before_monitoring_ends(make_world, replicas, order, labels):
    """The task has crashed after a second, and its node had no leader to tell."""
    world = _inherit_update(make_world, replicas=replicas, order=order, labels=labels)
    (new,) = (task for task in world.tasks.values() if world.image(task) == "web:2")
    assert len(world.running()) == replicas + (order == "start-first")
    crash = msgspec.structs.replace(
        new.status, state=TaskState.FAILED, timestamp=new.status.running_at + 1
    )
    world.tasks[new.id] = msgspec.structs.replace(new, status=crash)

    world.settle()

    assert world.service.update_status.state == "rollback_completed"
    assert "web:2" not in map(world.image, world.running())


@_INHERITED
def test_a_new_leader_goes_on_if_no_node_reports_a_crash(make_world, replicas, order, labels):
    """The wait ends by itself."""
    world = _inherit_update(make_world, replicas=replicas, order=order, labels=labels)
    assert world.step().wake_at == world.leads_since + 10
    world.settle()
    assert world.service.update_status.state == "completed"


def test_a_tolerated_one_lets_the_others_pass(make_world):
    """With the action continue, the update ends without the task that no node takes."""
    world = make_world(replicas=3, nodes=3)
    world.settle()
    world.now += 100
    placement = Placement(max_replicas_per_node=1)
    world.change(image="web:2", placement=placement, update=UpdateConfig(failure_action="continue"))
    world.set_node(2, state=NodeState.DOWN)
    world.live(30, lifetimes={})
    assert world.service.update_status.state == "updating"

    for _ in range(2):  # The lost task was replaced beside another, so two slots wait in turn.
        world.now += 600
        world.live(30, lifetimes={})

    assert world.service.update_status.state == "completed"


def test_the_next_batch_waits_until_nodes_send_no_more_clients(make_world):
    """With start-first, an old task that is not yet stopped counts, for 5 s at most."""
    world = make_world(replicas=4)
    labels = {"swarm.update.canary": "false"}
    world.settle()
    world.now += 100
    world.change(image="web:2", update=START_FIRST, labels=labels)
    world.step()
    (new,) = [task for task in world.wanted() if task.status.state is not TaskState.RUNNING]
    world.report(new, TaskState.RUNNING)
    world.step()
    world.step()
    assert len(world.wanted()) == 4

    world.now += DRAIN_TIMEOUT.default_seconds
    world.step()

    assert len(world.wanted()) == 5


@pytest.mark.parametrize("is_lost", [False, True])
def test_while_an_update_is_paused_tasks_keep_their_version(make_world, is_lost):
    """What fails or loses its node is not replaced by the version that has just failed."""
    world = make_world(replicas=4, nodes=2)
    world.settle()
    world.now += 100
    world.change(image="web:bad")
    world.live(20, lifetimes={"web:bad": 1})
    assert world.service.update_status.state == "paused"
    assert _images(world).count("") == 3

    if is_lost:
        world.set_node(0, state=NodeState.DOWN)
    else:
        for task in world.running():
            world.report(task, TaskState.FAILED)
    world.live(20, lifetimes={"web:bad": 1})

    alive = [task for task in world.running() if world.reachable(task)]
    assert [world.image(task) for task in alive].count("") == 3


def test_a_clock_that_is_set_begins_waits_anew():
    """Neither does a wait end at once, nor last for the hours by which the clock was wrong."""
    watch = ClockWatch(1000.0, 5.0)
    assert watch.read(1010.0, 15.0) == Times(1010.0, 1000.0)

    late = watch.read(5010.0, 15.5)
    assert (late.begin(1009.0), late.begin(5010.0)) == (5010.0, 5010.0)
    assert late.end(1009.0, 1039.0) == 5040.0

    early = watch.read(511.0, 16.5)
    assert early.begin(5010.0) == 511.0
    assert early.end(5010.0, 5040.0) == 541.0
    assert (early.past(5010.0), early.past(400.0)) == (511.0, 400.0)


def test_a_new_leader_whose_clock_is_behind_waits_no_longer():
    """Times of the former leader that are yet to come count as the beginning of its term."""
    times = ClockWatch(1000.0, 5.0).read(1003.0, 8.0)

    assert times.begin(4600.0) == 1000.0
    assert times.begin(990.0) == 990.0


def test_a_delay_that_is_handed_on_does_not_last_for_the_hour_that_a_clock_is_behind(make_world):
    """A task loses its node during its restart delay, under a leader with another time."""
    world = make_world(replicas=1, nodes=2)
    world.now += 3600
    world.settle()
    world.report(world.running()[0], TaskState.FAILED)
    (waiting,) = world.step().created
    world.now = world.leads_since = world.now - 3600
    world.drain(int(waiting.node_id[-1]))

    (successor,) = world.step().created

    assert successor.not_before == world.now + 5


def _says(world, task, state, *, clock_error=0.0):
    """Let a node report a status with a new text, and store it as the dispatcher does."""
    stored = world.tasks[task.id]
    made = Transaction(View.empty(), stored.created_at)
    made.create(Cluster(id="c", feature_level=FEATURE_LEVEL))
    row = made.create(stored)
    tx = Transaction(made.to_view(), world.now)
    status = TaskStatus(state=state, timestamp=world.now + clock_error, message=f"{world.now}")
    assert write_status(tx, row.node_id, StatusUpdate(row.id, status)) is None
    world.tasks[task.id] = tx.tasks.get(task.id)


def _starting_beside(make_world, replicas=1):
    """Return a service in a start-first update, and its first new task."""
    world = make_world(replicas=replicas)
    world.settle()
    world.now += 100
    world.change(image="web:2", update=START_FIRST, labels={"swarm.update.canary": "false"})
    (new,) = world.step().created
    return world, new


@pytest.mark.parametrize("state", [TaskState.ASSIGNED, TaskState.PREPARING, TaskState.STARTING])
def test_a_node_that_repeats_a_state_does_not_put_the_time_out_off(make_world, state):
    """Each report changes the task's row, and none brings it nearer to running."""
    world, new = _starting_beside(make_world)
    for _ in range(11):
        _says(world, new, state)
        world.step()
        world.now += 60

    assert "did not start within 600 s" in world.service.update_status.message


def test_each_later_state_gives_a_task_the_whole_time_again(make_world):
    """The time is that of the leader, so a node whose clock is behind gets no less."""
    world, new = _starting_beside(make_world)
    for state in (TaskState.PREPARING, TaskState.STARTING):
        world.now += 599
        _says(world, new, state, clock_error=-300)
        assert world.step().wake_at == world.now + 600


def test_a_task_that_has_waited_for_long_has_the_whole_time_to_start(make_world):
    """It was ready an hour ago, and the task before it is deleted as soon as it has ended."""
    world = make_world(replicas=1)
    world.history_limit = 0
    world.settle()
    (old,) = world.running()
    world.change(image="web:2", labels={"swarm.drain.delay": "1h"})
    (new,) = world.step().created
    _says(world, new, TaskState.READY)
    world.step()
    world.now += 3600
    _says(world, old, TaskState.SHUTDOWN)
    world.step()

    assert world.step().wake_at == world.now + 600


def test_an_old_task_that_is_reported_again_and_again_does_not_hold_the_next_batch(make_world):
    """Its node never stops it, and changes its row more often than a drain may last."""
    world, new = _starting_beside(make_world, replicas=2)
    (old,) = [task for task in world.running() if task.slot == new.slot]
    _says(world, new, TaskState.RUNNING)
    for _ in range(15):
        world.step()
        world.now += 3
        _says(world, old, TaskState.RUNNING)

    assert [world.image(task) for task in world.wanted()].count("web:2") == 2


def test_a_failure_that_is_reported_again_and_again_does_not_put_the_restart_off(make_world):
    """The restart delay counts from the first report."""
    world = make_world(replicas=1)
    (first,) = world.step().created
    for _ in range(6):
        _says(world, first, TaskState.REJECTED)
        world.step()
        world.now += 1

    assert len(world.wanted()) == 1
