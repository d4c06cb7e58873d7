"""Many tasks and many services: how much a pass looks at and writes, and how even they stay."""

import asyncio
import random
from collections import Counter

import pytest
from msgspec.structs import replace

from manager.orchestrator import draft, loop
from manager.orchestrator.large import slot_cache
from manager.orchestrator.passes import step
from manager.orchestrator.placement import scheduling
from manager.store import Store
from proto.errors import ResourceExhaustedError
from proto.objects import (
    NANOSECONDS,
    Cluster,
    Node,
    NodeDescription,
    NodeState,
    NodeStatus,
    Rebalance,
    Resources,
    Service,
    TaskStatus,
)
from proto.states import TaskState
from tests.unit.orchestrator.heldlog import HeldLog, settle
from tests.unit.orchestrator.test_loop import StandingClock, service, write


@pytest.fixture
async def led(monkeypatch):
    """A loop for which ten tasks are many, on two nodes of four cores."""
    monkeypatch.setattr(loop, "KEPT_TASKS_MIN", 10)
    monkeypatch.setattr(loop, "COUNTED_MAX", 7)
    monkeypatch.setattr(loop, "RETRY_SECONDS", 0)
    monkeypatch.setattr(slot_cache, "OPEN_MAX", 4)
    monkeypatch.setattr(draft, "LEFTOVERS_MAX", 7)
    log = HeldLog()
    store = Store.open(log, StandingClock())
    has = NodeDescription(resources=Resources(nano_cpus=4 * NANOSECONDS))
    ready = NodeStatus(state=NodeState.READY)
    nodes = (Node(id=name, description=has, status=ready) for name in ("n1", "n2"))
    await store.update(write(Cluster(id="c1"), *nodes))
    orchestrator = loop.Orchestrator(store, clock=StandingClock(), rng=random.Random(1))
    running = asyncio.create_task(orchestrator.run())
    await settle()
    yield store, log
    assert running.cancel()
    await asyncio.gather(running, return_exceptions=True)


async def change(store, transaction):
    """Store something, and let the loop do what follows."""
    await store.update(transaction)
    await settle()


def wanted(view):
    """Count the tasks that are to run on each node."""
    return Counter(task.node_id for task in view.tasks if task.desired_state is TaskState.RUNNING)


async def test_a_pass_looks_only_at_the_slot_that_has_changed(led, monkeypatch):
    """However many others there are."""
    store, _ = led
    await change(store, write(*service("web", replicas=40)))
    seen, partition = [], slot_cache.partition

    def counted(state, *others, **more):
        seen.extend(task.id for task in state.tasks)
        return partition(state, *others, **more)

    monkeypatch.setattr(slot_cache, "partition", counted)
    task = replace(next(iter(store.view().tasks)), status=TaskStatus(state=TaskState.RUNNING))
    await change(store, lambda tx: tx.update(task))
    assert [task.id] == seen


async def test_the_slots_of_a_lost_node_are_filled_in_parts(led):
    """Each gets one successor."""
    store, log = led
    await change(store, write(*service("web", replicas=40)))
    before, down = log.proposed, NodeStatus(state=NodeState.DOWN)
    await change(store, lambda tx: tx.update(replace(tx.nodes.get("n1"), status=down)))
    assert (wanted(store.view()), len(store.view().tasks)) == ({"n2": 40}, 60)
    assert log.proposed - before == 1 + 20 // slot_cache.OPEN_MAX


async def test_a_large_service_is_removed_in_parts(led):
    """Tasks that their nodes are still stopping keep no others from their turn."""
    store, _ = led
    await change(store, write(*service("web", replicas=40)))
    await change(store, lambda tx: tx.delete(Service, "web"))
    assert [task.desired_state for task in store.view().tasks] == [TaskState.REMOVE] * 40


@pytest.mark.parametrize("is_refused", [False, True])
async def test_plans_that_wait_for_the_log_together_overbook_no_node(led, is_refused):
    """Nor is room lost if the log refuses them."""
    store, log = led
    rows = [row for n in range(9) for row in service(f"s{n}", replicas=1, nano_cpus=NANOSECONDS)]
    log.is_held = True
    creation = store.update(write(*rows))
    log.release()
    await creation
    await settle()
    assert wanted(store.head()) == {"n1": 4, "n2": 4, "": 1}
    log.is_held = False
    if is_refused:
        log.refuse(ResourceExhaustedError("the disk is full"))
    log.release()
    await settle()
    assert wanted(store.view()) == {"n1": 4, "n2": 4, "": 1}


def test_another_number_of_nodes_rewrites_the_reason_of_the_first_tasks_only(
    make_world, monkeypatch
):
    """All have a reason, though."""
    monkeypatch.setattr(scheduling, "PLACED_MAX", 5)
    world = make_world(replicas=30, nodes=3)
    for number in range(3):
        world.drain(number)
    world.settle()
    assert all("3 nodes not available" in task.status.err for task in world.wanted())
    world.remove_node(2)
    assert [len(world.step().updated) for _ in range(2)] == [5, 0]


def test_the_spread_stays_within_one_task_through_a_thousand_events(make_world):
    """Scaling, failures and drains; a node that comes back gets its share by a rebalancing."""
    world, rng, drained = make_world(replicas=8, nodes=4), random.Random(1), None
    world.history_limit = 1
    world.settle()
    for _ in range(1000):
        kind = rng.random()
        if kind < 0.5:
            world.scale(rng.randint(1, 12))
        elif kind < 0.9:
            world.report(rng.choice(world.running()), TaskState.FAILED)
        elif drained is None:
            world.drain(drained := rng.randrange(4))
        else:
            world.drain(drained, availability="active")
            world.service, drained = replace(world.service, rebalance=Rebalance(moves_left=9)), None
        world.settle()
        world.now += 600
        places = Counter(task.node_id for task in world.running())
        counts = [places[f"node{number}"] for number in range(4) if number != drained]
        assert max(counts) - min(counts) <= 1


async def test_many_services_that_wait_in_vain_get_no_pass_for_each_free_place(led, monkeypatch):
    """But one that is more important than a newcomer gets its pass first."""
    store, _ = led
    passes = []

    def slow(state, **others):
        passes.append(state.service_id)
        monkeypatch.setattr(StandingClock, "moment", StandingClock.moment + 0.001)
        return step(state, **others)

    def join(name):
        return write(Node(id=name, status=NodeStatus(state=NodeState.READY)))

    monkeypatch.setattr(loop, "step", slow)
    monkeypatch.setattr(loop, "REST_SECONDS_MAX", 0)
    rows = [row for n in range(30) for row in service(f"s{n}", replicas=1, nano_cpus=10**10)]
    rows[0] = replace(rows[0], spec=replace(rows[0].spec, labels={"swarm.priority": "80"}))
    await change(store, write(*rows))
    await change(store, join("n3"))
    passes.clear()
    await change(store, join("n4"))
    await change(store, write(*service("new", replicas=1)))
    assert (passes[0], set(passes)) == ("s0", {"s0", "new"})
    monkeypatch.setattr(StandingClock, "moment", loop.OFFER_SECONDS_MAX + 1)
    async with asyncio.timeout(60):
        while "s29" not in passes:
            await settle()


async def test_a_new_service_does_not_wait_until_all_others_are_checked(led, monkeypatch):
    """Each of them gets its pass all the same."""
    store, _ = led
    await change(store, write(*(row for n in range(20) for row in service(f"s{n}", replicas=0))))
    passes = []

    def noted(state, **others):
        passes.append(state.service_id)
        return step(state, **others)

    def both(tx):
        tx.update(replace(tx.cluster, spec=replace(tx.cluster.spec, labels={"a": "b"})))
        write(*service("web", replicas=0))(tx)

    monkeypatch.setattr(loop, "step", noted)
    monkeypatch.setattr(loop, "CHECKED_MAX", 2)
    await change(store, both)
    assert (passes.index("web"), len(set(passes))) == (2, 21)
