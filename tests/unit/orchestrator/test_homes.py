"""Tasks stay where their volumes are."""

import msgspec
import pytest

from manager.orchestrator.replacing.phases import EVICTION_SECONDS_MAX
from manager.store import Transaction, View
from manager.store.volumes.locations import note_volume_use
from proto.objects import (
    NANOSECONDS,
    Cluster,
    Mount,
    NodeState,
    Ownership,
    Resources,
    ServiceSpecVersion,
    Task,
    UpdateConfig,
    spec_version_id,
    with_ownership,
)
from proto.services.choices import VOLUME_STAY
from proto.states import TaskState

DATA = Mount(source="data", target="/data")


def with_mount(world, mount):
    """Give the service a mount from the start."""
    spec = world.service.spec
    container = msgspec.structs.replace(spec.task.container, mounts=(mount,))
    spec = msgspec.structs.replace(
        spec, task=msgspec.structs.replace(spec.task, container=container)
    )
    world.service = msgspec.structs.replace(world.service, spec=spec)
    world.specs[1] = spec
    world.read_view = Mirror(world).read_view


class Mirror:
    """A store with the rows of a world, which binds volumes as the dispatcher does."""

    def __init__(self, world):
        self._world, self._view = world, View.empty()

    def read_view(self):
        """Store what has changed, and return the state."""
        world, tx = self._world, Transaction(self._view, self._world.now)
        versions = (
            ServiceSpecVersion(
                id=spec_version_id("svc", n), service_id="svc", spec_version=n, spec=spec
            )
            for n, spec in world.specs.items()
        )
        rows = (Cluster(id="c"), *world.nodes, world.service, *versions, *world.tasks.values())
        for row in (*tx.nodes, *tx.tasks):
            if row.id not in {other.id for other in rows}:
                tx.delete(type(row), row.id)
        for row in rows:
            if (old := tx.table(type(row)).get(row.id)) is None:
                tx.create(row)
            else:
                tx.update(msgspec.structs.replace(row, version=old.version))
            if isinstance(row, Task):
                note_volume_use(tx, old or Task(id=row.id), row)
        self._view = tx.to_view()
        return self._view


def restarted(world):
    """Run a task on the second node, and let it fail when the first one is free; return both."""
    world.drain(0)
    world.settle()
    (before,) = world.running()
    world.drain(0, availability="active")
    world.report(before, TaskState.FAILED)
    world.settle()
    (after,) = world.running()
    assert after.id != before.id
    return before, after


def test_a_task_returns_to_its_volume(make_world):
    """Both nodes are empty then, and the first one would be chosen."""
    world = make_world(replicas=1, nodes=2)
    with_mount(world, DATA)
    before, after = restarted(world)
    assert before.node_id == after.node_id == "node1"


def waiting(world):
    """Return why the only task waits."""
    (task,) = world.wanted()
    assert task.status.state is TaskState.PENDING
    return task.status.err


def test_a_task_waits_for_the_node_with_its_data(make_world):
    """Elsewhere it would begin with an empty volume. Its status says what is the matter."""
    world = make_world(replicas=1, nodes=2)
    with_mount(world, DATA)
    _, before = restarted(world)
    for history_limit in (5, 1):
        world.history_limit = history_limit
        world.drain(1)
        world.settle()
        assert world.running() == []
        place = "no suitable node (the data of its volume data is on node host1"
        assert waiting(world) == f"{place}: it is drained)"
        world.drain(1, availability="active")
        world.set_node(1, state=NodeState.DOWN)
        world.settle()
        assert waiting(world) == f"{place}: it is down)"
        world.set_node(1, state=NodeState.READY)
        world.settle()
        assert [task.node_id for task in world.running()] == [before.node_id]


def test_a_task_begins_elsewhere_if_a_user_wants_that(make_world):
    """By a label of the volume or another constraint, but not by the removal of the node."""
    free = msgspec.structs.replace(DATA, volume_labels={VOLUME_STAY.label: "false"})
    for mount in (free, DATA, DATA):
        world = make_world(replicas=1, nodes=2)
        with_mount(world, mount)
        restarted(world)
        world.drain(1)
        world.settle()
        assert bool(world.running()) is (mount is free)
        if mount is DATA:
            world.change(constraints=("node.hostname==host0",))
            world.settle()
        assert [task.node_id for task in world.running()] == ["node0"]
    world = make_world(replicas=1, nodes=2)
    with_mount(world, DATA)
    restarted(world)
    world.remove_node(1)
    for _ in range(10):
        world.step()
        world.obey()
        world.now += 6
    assert not world.running()


def test_a_stopped_service_finds_its_data_again(make_world):
    """Although nothing is left of the tasks that it had."""
    world = make_world(replicas=2, nodes=3)
    with_mount(world, DATA)
    world.drain(0)
    world.settle()
    before = {task.slot: task.node_id for task in world.running()}
    world.scale(0)
    world.settle()
    assert world.tasks == {}
    world.drain(0, availability="active")
    world.scale(2)
    world.settle()
    assert {task.slot: task.node_id for task in world.running()} == before


@pytest.mark.parametrize("mount", [Mount(type="bind", source="/srv", target="/srv")])
def test_other_mounts_keep_no_task(make_world, mount):
    """Nobody knows whether the directory differs from node to node."""
    world = make_world(replicas=1, nodes=2)
    with_mount(world, mount)
    assert restarted(world)[1].node_id == "node0"


def test_where_two_have_no_room_the_old_task_ends_first(make_world):
    """Even if the new one is to start first, since it cannot do that anywhere else."""
    world = make_world(replicas=1, nodes=2)
    with_mount(world, DATA)
    restarted(world)
    big = Resources(nano_cpus=3 * NANOSECONDS)
    start_first = UpdateConfig(order="start-first")
    for image in ("web:2", "web:3"):
        world.now += 100
        world.change(image=image, resources=big, update=start_first)
        world.live(60, lifetimes={})
        (task,) = world.running()
        assert (world.image(task), task.node_id) == (image, "node1")


def on_ssd(make_world, *mounts):
    """Return a world whose task runs on the second node, the only one with the label it needs."""
    world = make_world(replicas=1, nodes=2)
    for mount in mounts:
        with_mount(world, mount)
    label(world, 1, disk="ssd")
    world.change(constraints=("node.labels.disk==ssd",))
    world.live(60, lifetimes={})
    assert [task.node_id for task in world.running()] == ["node1"]
    return world


def label(world, number, **labels):
    """Replace the labels of a node."""
    world.set_node(number, labels=labels)


def test_a_label_that_moves_does_not_move_the_task(make_world):
    """The user has changed a node, not the service. Another spelling is no new constraint."""
    world = on_ssd(make_world, DATA)
    label(world, 0, disk="ssd")
    label(world, 1)
    world.settle()
    assert waiting(world).endswith("is on node host1: scheduling constraints not satisfied)")
    world.change(constraints=("node.labels.disk == SSD",))
    world.live(60, lifetimes={})
    assert world.running() == []
    label(world, 1, disk="ssd")
    world.live(60, lifetimes={})
    assert [task.node_id for task in world.running()] == ["node1"]


def test_a_task_without_data_is_evicted_start_first(make_world):
    """It runs until its successor does."""
    world = on_ssd(make_world)
    label(world, 0, disk="ssd")
    label(world, 1)
    world.step()
    world.step()
    assert {task.node_id for task in world.wanted()} == {"node0", "node1"}
    world.settle()
    assert [task.node_id for task in world.running()] == ["node0"]


def test_an_evicted_task_does_not_wait_for_ever(make_world):
    """It has no right to its node, also if its successor never starts."""
    world = on_ssd(make_world)
    label(world, 0, disk="ssd")
    label(world, 1)
    world.step()
    world.now += EVICTION_SECONDS_MAX
    world.step()
    assert [task.node_id for task in world.wanted()] == ["node0"]


def test_a_node_that_the_service_may_not_use_is_not_named(make_world):
    """Its author may not see it either. The stopped task does not blame a constraint."""
    world = make_world(replicas=1, nodes=2)
    with_mount(world, DATA)
    _, old = restarted(world)
    spec = world.specs[1] = with_ownership(world.service.spec, Ownership(nodes=("/Other",)))
    world.service = msgspec.structs.replace(world.service, spec=spec)
    world.step()
    assert world.tasks[old.id].status.err == "the service may no longer use the assigned node"
    assert waiting(world).endswith("is on node node1: missing permission node.schedule)")


@pytest.mark.parametrize("mounts", [(), (Mount(source="typo", target="/data"),)])
def test_a_rollback_finds_the_volume_that_an_update_dropped(make_world, mounts):
    """Also when failures have pushed the last task with that volume out of the history."""
    world = make_world(replicas=1, nodes=2)
    with_mount(world, DATA)
    _, old = restarted(world)
    task = world.service.spec.task
    container = msgspec.structs.replace(task.container, image="web:2", mounts=mounts)
    world.ask(task=msgspec.structs.replace(task, container=container))
    world.live(200, lifetimes={"web:2": 10})
    assert old.id not in world.tasks
    world.roll_back()
    world.live(60, lifetimes={})
    assert [task.node_id for task in world.running()] == [old.node_id]
