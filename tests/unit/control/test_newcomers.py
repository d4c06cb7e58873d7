"""Nodes that join or come back get their share of the tasks, once, if a user wants that."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import msgspec
import pytest

from manager.control.services import auto_rebalance as module
from manager.control.services.auto_rebalance import SETTLED_SECONDS, NewcomerLoop, newcomers
from manager.reconciler.schedule import IDLE
from proto.errors import InvalidError
from proto.ids import NodeID
from proto.objects import Node, NodeState, NodeStatus, Rebalance, ReplicatedMode
from proto.services.choices import JOINED_MOVES

from .conftest import StandingClock
from .test_balance import with_tasks

READY = NodeStatus(state=NodeState.READY)


def test_a_node_has_to_stay_for_a_while():
    """One that goes and comes every second begins anew each time."""
    nodes = [
        Node(id=NodeID("a"), status=READY),
        Node(id=NodeID("b"), status=READY, has_its_share=True),
        Node(id=NodeID("c"), status=NodeStatus(state=NodeState.DOWN)),
    ]
    since, due = newcomers(nodes, {}, 100.0)
    assert (since, due) == ({"a": 100.0}, [])
    assert newcomers(nodes, since, 100.0 + SETTLED_SECONDS) == ({"a": 100.0}, ["a"])
    assert newcomers(nodes[1:], since, 200.0) == ({}, [])


async def test_each_return_of_a_node_moves_as_many_tasks_as_are_allowed(
    store, control, make_spec, monkeypatch
):
    """A node that stays gets no second share, also from the next leader."""
    monkeypatch.setattr(module, "SETTLED_SECONDS", 0.0)
    spec = msgspec.structs.replace(make_spec(), mode=ReplicatedMode(replicas=9))
    web = await with_tasks(store, control, spec, "aaaaaaaaa")

    async def set_node(state: NodeState) -> None:
        def change(tx) -> None:
            node = tx.nodes.get("node2")
            tx.update(msgspec.structs.replace(node, status=NodeStatus(state=state)))

        await store.update(change)

    def forget(tx) -> None:
        tx.update(msgspec.structs.replace(tx.services.get(web), rebalance=None))

    async def with_loop(condition) -> None:
        loop = NewcomerLoop(store, control.services, StandingClock())
        running = asyncio.create_task(loop.run())
        for _ in range(3000):  # The plan is made in a thread.
            if condition():
                break
            await asyncio.sleep(0.01)
        assert condition()
        running.cancel()
        with suppress(asyncio.CancelledError):
            await running

    cluster = control.cluster.get()
    labels = {JOINED_MOVES.label: "1"}
    await control.cluster.update(
        cluster.version, msgspec.structs.replace(cluster.spec, labels=labels)
    )
    await with_loop(lambda: control.services.get(web).rebalance == Rebalance(moves_left=3))
    assert all(node.has_its_share for node in control.nodes.all())

    await store.update(forget)
    await set_node(NodeState.DOWN)
    await with_loop(lambda: not control.nodes.get("node2").has_its_share)
    assert control.services.get(web).rebalance is None
    await set_node(NodeState.READY)
    await with_loop(lambda: control.services.get(web).rebalance == Rebalance(moves_left=1))


async def test_nothing_moves_when_a_user_turns_it_on(store, control, make_spec, monkeypatch):
    """The nodes that are there have not just joined."""
    monkeypatch.setattr(module, "SETTLED_SECONDS", 0.0)
    spec = msgspec.structs.replace(make_spec(), mode=ReplicatedMode(replicas=9))
    web = await with_tasks(store, control, spec, "aaaaaaaaa")
    loop = NewcomerLoop(store, control.services, StandingClock())
    assert await loop._look() == IDLE
    cluster = control.cluster.get()
    labels = {JOINED_MOVES.label: "1"}
    await control.cluster.update(
        cluster.version, msgspec.structs.replace(cluster.spec, labels=labels)
    )
    assert await loop._look() == IDLE
    assert all(node.has_its_share for node in control.nodes.all())
    assert control.services.get(web).rebalance is None


async def test_the_number_of_moves_is_checked(control):
    """As every client can set the label."""
    cluster = control.cluster.get()
    spec = msgspec.structs.replace(cluster.spec, labels={JOINED_MOVES.label: "all"})
    with pytest.raises(InvalidError, match="use a number from 0 to 1000"):
        await control.cluster.update(cluster.version, spec)
