"""A new leader takes over the usage that it has counted as a follower."""

import asyncio
import random

import msgspec
import pytest

from manager.orchestrator import loop
from manager.orchestrator.large import standby
from manager.store import Store
from proto.objects import (
    NANOSECONDS,
    Cluster,
    Node,
    NodeDescription,
    NodeState,
    NodeStatus,
    Resources,
    Task,
    TaskStatus,
)
from proto.states import TaskState
from tests.unit.orchestrator.heldlog import HeldLog, settle
from tests.unit.orchestrator.test_loop import StandingClock, service, write


def task(slot):
    """Make a running task of `web`."""
    return Task(
        id=f"t{slot}",
        service_id="web",
        spec_version=1,
        slot=slot,
        node_id="n1",
        desired_state=TaskState.RUNNING,
        status=TaskStatus(state=TaskState.RUNNING),
    )


@pytest.fixture
async def following(monkeypatch):
    """Three tasks of one core each on a node with four, and a standby that has counted them."""
    monkeypatch.setattr(standby, "STANDBY_TASKS_MIN", 3)
    store = Store.open(HeldLog(), StandingClock())
    node = Node(
        id="n1",
        description=NodeDescription(resources=Resources(nano_cpus=4 * NANOSECONDS)),
        status=NodeStatus(state=NodeState.READY),
    )
    web = service("web", replicas=3, nano_cpus=NANOSECONDS)
    await store.update(write(Cluster(id="c1"), node, *web, task(1), task(2), task(3)))
    waiting = standby.Standby(store)
    running = asyncio.create_task(waiting.run())
    await settle()
    yield store, waiting
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)


async def test_the_count_includes_changes_that_still_gather(following):
    """The standby applies events in batches."""
    store, waiting = following
    await store.update(write(task(4)))
    await settle()
    failed = TaskStatus(state=TaskState.FAILED)
    for name in ("t1", "t2"):
        ended = msgspec.structs.replace(store.view().tasks.get(name), status=failed)
        await store.update(lambda tx, ended=ended: tx.update(ended))
    usage = waiting.take()
    usage.check(store.view().tasks)
    assert usage.of("n1").nano_cpus == 2 * NANOSECONDS
    assert waiting.take() is None


async def test_a_count_that_has_missed_changes_is_not_taken(following, monkeypatch):
    """After an overflow of the watch, the orchestrator has to count."""
    store, waiting = following
    monkeypatch.setattr("manager.store.watch.WATCH_EVENTS_MAX", 1)
    await store.update(write(task(4)))
    await settle()
    await store.update(write(task(5), task(6)))
    assert waiting.take() is None


async def test_the_orchestrator_places_tasks_without_counting(following, monkeypatch):
    """One core is left, so one of two new tasks is placed."""
    store, waiting = following
    monkeypatch.delattr(loop, "count_usage")
    await store.update(write(*service("db", replicas=2, nano_cpus=NANOSECONDS)))
    leader = loop.Orchestrator(store, clock=StandingClock(), rng=random.Random(1), standby=waiting)
    running = asyncio.create_task(leader.run())
    await settle()
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)
    assert sorted(row.node_id for row in store.view().tasks.find("service_id", "db")) == ["", "n1"]
