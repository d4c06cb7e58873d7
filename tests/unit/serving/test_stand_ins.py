"""A task that works is not stopped while nothing serves in its place."""

import pytest
from msgspec.structs import replace

from manager.dispatcher.liveness.absences import announce
from manager.dispatcher.liveness.returning import keep_tasks
from proto.objects import Departure, EndpointSpec, NodeState, NodeStatus, PortConfig, UpdateConfig
from proto.routing.routes import ROUTE_LABEL
from proto.states import TaskState
from tests.unit.serving.conftest import app

ROUTED = {ROUTE_LABEL: "site.test:80"}
PUBLISHED = EndpointSpec(ports=(PortConfig(target_port=80),))


async def _cut_briefly(world):
    """Let the node of `web` go down, and return while the successor is starting."""
    (old,) = world.list_tasks("web")
    await world.change_node(old.node_id, NodeState.DOWN, down_since=world.now)
    world.ends["1"] = TaskState.STARTING
    await world.settle()

    def register(tx):
        node = tx.nodes.get(old.node_id)
        keep_tasks(tx, node, {old.id})
        tx.update(replace(node, status=NodeStatus(state=NodeState.READY)))

    world.take_events()
    await world.store.update(register)
    world.slow.add(old.id)
    return old


def _is_serving(world, task):
    return world.view.tasks.get(task.id).desired_state is TaskState.RUNNING


@pytest.mark.parametrize("options", [{"labels": ROUTED}, {"endpoint": PUBLISHED}])
@pytest.mark.parametrize("end", [TaskState.RUNNING, TaskState.FAILED])
async def test_returning_task_serves_until_its_successor_does(world, options, end):
    """If that fails, it stays."""
    await world.deploy(app("web", "1", **options))
    old = await _cut_briefly(world)
    await world.settle()
    assert _is_serving(world, old)
    (new,) = (task for task in world.list_tasks("web") if task.id != old.id)
    world.slow.add(new.id)
    await world.store.update(lambda tx: world.report(tx, new, end))
    await world.settle()
    assert [task.id for task in world.list_tasks("web")] == [
        new.id if end is TaskState.RUNNING else old.id
    ]


@pytest.mark.parametrize(
    "spec",
    [
        app("web", "1"),
        app("web", "1", labels=ROUTED, update=UpdateConfig(order="stop-first")),
        app("web", "1", "cache", labels=ROUTED),
    ],
)
async def test_returning_task_stops_if_it_must_not_run_twice(world, spec):
    """A worker without clients may be meant to run only once."""
    mounts = tuple(
        replace(mount, volume_labels={"swarm.volume.stay": "false"})
        for mount in spec.task.container.mounts
    )
    container = replace(spec.task.container, mounts=mounts)
    await world.deploy(replace(spec, task=replace(spec.task, container=container)))
    assert not _is_serving(world, await _cut_briefly(world))


@pytest.mark.parametrize(("replicas", "is_kept"), [(1, True), (2, False)])
async def test_shutdown_keeps_the_last_task_of_a_route(world, replicas, is_kept):
    """Until the drain timeout, when the node stops it anyway."""
    labels = ROUTED | {"swarm.drain.timeout": "100s"}
    await world.deploy(app("web", "1", labels=labels, replicas=replicas))
    old = world.list_tasks("web")[0]
    world.slow |= {task.id for task in world.list_tasks("web")}
    world.ends["1"] = TaskState.STARTING
    await world.store.update(lambda tx: announce(tx, tx.nodes.get(old.node_id), Departure.SHUTDOWN))
    await world.settle()
    assert _is_serving(world, old) == is_kept
    assert world.events[replicas:] == ["start web 1"]
    await world.settle()
    assert not _is_serving(world, old)
    assert len(world.list_tasks("web")) == replicas
