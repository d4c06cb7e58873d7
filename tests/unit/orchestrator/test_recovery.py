"""When and where the leader's loop replaces the tasks of lost nodes."""

import asyncio
import random
from collections import Counter

import pytest
from msgspec.structs import replace

from manager.dispatcher.descriptions import registration
from manager.dispatcher.events import HeldNodes
from manager.dispatcher.liveness.absences import mark_held, with_absence
from manager.dispatcher.writes import mark_down
from manager.orchestrator.loop import Orchestrator
from manager.store import Store
from manager.store.tasks.slots import is_wanted
from proto.levels import FEATURE_LEVEL
from proto.objects import (
    Absence,
    Cluster,
    FailureCause,
    Node,
    NodeAvailability,
    NodeDescription,
    NodeSpec,
    Resources,
    TaskStatus,
    WaitKind,
)
from proto.objects.memory import MemoryUse, summarize_memory
from proto.states import TaskState
from tests.unit.orchestrator.heldlog import HeldLog, settle
from tests.unit.orchestrator.test_loop import service, write
from worker.task.machine import UNSEEN

GIB = 2**30
DRAINED = NodeSpec(availability=NodeAvailability.DRAIN)


class Led:
    """A store with an orchestrator, and their clock."""

    def __init__(self):
        self.moment = 0.0
        self.store = Store.open(HeldLog(), self)
        self.running = None

    def wall(self):
        """Return the date."""
        return 1_700_000_000.0 + self.moment

    def monotonic(self):
        """Return the moment."""
        return self.moment

    async def elect(self):
        """Begin another leadership."""
        if self.running is not None:
            self.running.cancel()
        loop = Orchestrator(self.store, clock=self, rng=random.Random(self.moment))
        self.running = asyncio.create_task(loop.run())
        await settle()

    async def change(self, function, names="-"):
        """Call a function for each name in one transaction, and let the loop follow."""
        await self.store.update(lambda tx: [function(tx, name) for name in names])
        for _ in range(5):
            await settle()

    async def wait(self, seconds):
        """Move the clock, and wake the loop by a change that does not matter."""
        self.moment += seconds
        await self.change(lambda tx, _: tx.update(replace(tx.nodes.get("z"), demoted_at=tx.now)))

    async def register(self, names, memory=None):
        """Let nodes of 8 GiB join or return."""
        description = NodeDescription(resources=Resources(memory_bytes=8 * GIB), memory=memory)
        await self.change(lambda tx, name: registration(name, description, "")(tx), names)

    async def lose(self, names, **options):
        """Mark nodes as DOWN."""
        await self.change(lambda tx, n: mark_down(tx, n, "", lambda _: False, **options), names)

    async def deploy(self, **replicas):
        """Create services, one after another."""
        for name in replicas:
            await self.change(lambda tx, n: write(*service(n, replicas=replicas[n]))(tx), [name])

    def count(self, *services):
        """Count the wanted tasks of some or all services by their nodes."""
        tasks = filter(is_wanted, self.store.view().tasks)
        return Counter(t.node_id for t in tasks if not services or t.service_id in services)


@pytest.fixture
async def led():
    """Nodes that have yet to register."""
    found = Led()
    cluster = Cluster(id="c1", feature_level=FEATURE_LEVEL)
    await found.store.update(write(cluster, *(Node(id=name) for name in "abcdz")))
    await found.elect()
    yield found
    assert not found.running.done()
    found.running.cancel()
    await asyncio.gather(found.running, return_exceptions=True)


async def test_tasks_are_replaced_in_turns_first_of_services_with_nothing_left(led):
    """A node that returns keeps those whose turn has not come."""
    await led.register("bc")
    await led.deploy(pair=2, single=1)
    await led.register("a")
    await led.deploy(web=6)
    await led.lose("bc", is_outage=True)
    assert led.count()["a"] == 3
    await led.wait(0.5)
    assert led.count()["a"] == 3
    await led.wait(0.5)
    assert [led.count(name)["a"] for name in ("pair", "single", "web")] == [1, 1, 2]
    await led.wait(1)
    assert led.count("pair") == {"a": 2}
    await led.register("bc")
    await led.wait(60)
    assert led.count("web") == {"a": 2, "b": 2, "c": 2}


async def test_next_leader_finishes_the_turns(led):
    """It does not replace the rest at once."""
    await led.register("abc")
    await led.deploy(web=9)
    await led.lose("bc", is_outage=True)
    await led.wait(1)
    await led.elect()
    assert led.count()["b"] + led.count()["c"] == 3
    assert led.count()["a"] == 6
    for _ in range(3):
        await led.wait(1)
    assert led.count() == {"a": 9}


@pytest.mark.parametrize("is_down", [False, True])
async def test_drain_and_removal_wait_for_nothing(led, is_down):
    """Neither while nodes are held, nor for a turn."""
    await led.register("abc")
    await led.deploy(web=9)
    running, tasks = TaskStatus(state=TaskState.RUNNING), list(led.store.view().tasks)
    await led.change(lambda tx, task: tx.update(replace(task, status=running)), tasks)
    held = HeldNodes((), until=led.wall() + 30, is_lost=True)
    await led.change(lambda tx, name: mark_held(tx, name, held), "bc")
    assert led.count() == {"a": 3, "b": 3, "c": 3}
    if is_down:
        await led.lose("bc", is_outage=True)
    await led.change(lambda tx, name: tx.delete(Node, name), "b")
    await led.change(lambda tx, name: tx.update(replace(tx.nodes.get(name), spec=DRAINED)), "c")
    assert led.count() == {"a": 9}
    assert {t.desired_state.name for t in led.store.view().tasks if is_wanted(t)} == {"RUNNING"}


@pytest.mark.parametrize("replicas", [{"web": 12}, {f"s{i}": 1 for i in range(12)}])
async def test_waiting_tasks_spread_over_the_returning_nodes(led, replicas):
    """The last node ends the wait."""
    await led.register("abc")
    await led.deploy(**replicas)
    await led.lose("abc")
    for name in "abc":
        await led.wait(4)
        await led.register(name)
    assert led.count() == {"a": 4, "b": 4, "c": 4}


async def test_tasks_wait_ten_seconds_from_the_first_return(led):
    """Meanwhile the nodes get their share, and new services do not wait."""
    await led.register("abc")
    await led.deploy(web=12)
    await led.lose("abc")
    await led.wait(100)
    await led.register("a")
    await led.deploy(new=1)
    assert led.count() == {"a": 5, "": 8}
    statuses = {(task.status.wait, task.status.err) for task in led.store.view().tasks}
    assert (WaitKind.RETURNING_NODES, "waiting up to 10 s for more nodes to return") in statuses
    await led.wait(9)
    await led.register("b")
    assert led.count("web") == {"a": 4, "b": 4, "": 4}
    await led.wait(1)
    assert led.count("web") == {"a": 6, "b": 6}


async def test_node_that_was_lost_long_before_is_not_awaited(led):
    """The reboot of the only other node takes no longer."""
    await led.register("ab")
    await led.deploy(web=4)
    await led.lose("b")
    await led.wait(3600)
    await led.lose("a")
    await led.register("a")
    assert led.count() == {"a": 4}


@pytest.mark.parametrize(
    ("others", "expected"),
    [
        ((0, 0, 0), {"a": 1, "b": 1, "c": 1}),
        ((6, 4, 1), {"b": 1, "c": 2}),
        ((8, 3.5, 4), {"b": 2, "c": 1}),
    ],
)
@pytest.mark.parametrize("replicas", [{"big": 3}, {"x": 1, "y": 1, "z": 1}])
async def test_evacuated_tasks_go_where_their_memory_is(led, others, expected, replicas):
    """Tasks placed just before count; without enough anywhere, the least short node is taken."""
    await led.register("d", MemoryUse(services=tuple((name, 3 * GIB) for name in replicas)))
    await led.deploy(**replicas)
    for name, used in zip("abc", others, strict=True):
        await led.register(name, MemoryUse(other_bytes=int(used * GIB)))
    await led.lose("d")
    assert led.count() == expected


def test_only_large_changes_of_memory_are_reported():
    """A service counts with its largest task, and small ones as other use."""
    use = summarize_memory(4 * GIB, [("db", GIB), ("db", 2 * GIB), ("tiny", 1000)])
    assert use == MemoryUse(services=(("db", 2 * GIB),), other_bytes=GIB)
    assert not summarize_memory(3 * GIB, [("db", int(2.4 * GIB))]).differs_from(use, 8 * GIB)
    assert summarize_memory(4 * GIB, [("db", 3 * GIB)]).differs_from(use, 8 * GIB)
    assert summarize_memory(4 * GIB, [("db", 2 * GIB)]).differs_from(use, 8 * GIB)


def hold(world, *positions):
    """Let nodes of a world be held."""
    for position in positions:
        absence = Absence(held_until=world.now + 30, is_lost=True)
        world.nodes[position] = with_absence(world.nodes[position], absence)


def test_scaling_down_keeps_the_task_that_is_heard(make_world):
    """The others may be dead."""
    world = make_world(replicas=3, nodes=3)
    world.settle()
    hold(world, 0, 1)
    world.scale(1)
    world.settle()
    assert [task.node_id for task in world.wanted()] == ["node2"]


def test_update_waits_for_held_nodes(make_world):
    """It would gather all tasks on the nodes that are left."""
    world = make_world(replicas=3, nodes=3)
    world.settle()
    nodes, before = list(world.nodes), world.wanted()
    hold(world, 0, 1)
    world.change(image="new")
    world.settle()
    assert world.wanted() == before
    assert "nodes that went silent together" in world.service.update_status.message
    world.nodes = nodes
    world.settle()
    assert [world.image(task) for task in world.running()] == ["new"] * 3


def test_rollback_begins_with_the_nodes_that_are_heard(make_world):
    """Their tasks are the ones that clients are sure to reach."""
    world = make_world(replicas=3, nodes=3)
    world.change(image="good")
    world.settle()
    world.change(image="bad")
    world.settle()
    last = world.wanted()[-1]
    hold(world, *(i for i, node in enumerate(world.nodes) if node.id != last.node_id))
    world.roll_back()
    world.settle()
    assert [world.image(t) for t in world.running() if t.node_id == last.node_id] == ["good"]


def test_node_gets_its_share_again_after_a_power_failure(make_world):
    """So many failures would otherwise make it the last choice."""
    world = make_world(replicas=12, nodes=2)
    world.settle()
    for task in world.running():
        if task.node_id == "node0":
            world.report(task, TaskState.FAILED, err=UNSEEN, failure=FailureCause.UNMONITORED)
    world.settle()
    assert Counter(task.node_id for task in world.running()) == {"node0": 6, "node1": 6}


def test_task_that_a_held_node_never_got_starts_elsewhere(make_world):
    """After a power failure, nodes that are still off look Ready for some seconds."""
    world = make_world(replicas=3, nodes=3)
    world.step()
    world.step()
    world.report(next(t for t in world.wanted() if t.node_id == "node1"), TaskState.RUNNING)
    hold(world, 0, 1)
    world.settle()
    assert Counter(task.node_id for task in world.running()) == {"node1": 1, "node2": 2}
