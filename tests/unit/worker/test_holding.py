"""Assignments that arrive while the kernel is busy."""

import asyncio

import pytest

from proto.networking.networks import NetworkUpdate
from worker.api import AssignmentChanges, CompleteAssignments
from worker.network import holding
from worker.network.following import NetworkFollower
from worker.network.holding import HeldAssignments

STOP, OTHER = CompleteAssignments(()), AssignmentChanges()


class Node:
    """Its kernel is busy with an update until `is_free` is set."""

    def __init__(self):
        self.is_free, self.obeyed, self.bugs = asyncio.Event(), asyncio.Queue(2), asyncio.Queue()
        self.networks = NetworkFollower(lambda _update: self.is_free.wait())
        self.held = HeldAssignments(self.networks, self.obeyed.put_nowait, self.bugs.put_nowait)
        self.networks.follow(NetworkUpdate(version=1))


@pytest.fixture
async def node(monkeypatch):
    """No wait ends by itself."""
    monkeypatch.setattr(holding, "HOLD_SECONDS_MAX", 3600.0)
    return Node()


async def test_only_a_message_that_ends_tasks_waits_and_later_ones_stay_behind_it(node):
    """The caller never waits."""
    node.held.add(OTHER)
    assert node.obeyed.get_nowait() is OTHER
    node.held.add(STOP)
    node.held.add(OTHER)
    await asyncio.sleep(0.01)
    assert node.obeyed.empty()
    node.is_free.set()
    assert [await node.obeyed.get(), await node.obeyed.get()] == [STOP, OTHER]


async def test_a_kernel_that_hangs_only_delays_a_message(node, monkeypatch):
    """The task is then stopped all the same."""
    monkeypatch.setattr(holding, "HOLD_SECONDS_MAX", 0.01)
    node.held.add(STOP)
    assert await node.obeyed.get() is STOP


async def test_discarded_messages_are_never_obeyed(node):
    """They would bring back the tasks of a removed node."""
    node.held.add(CompleteAssignments(()))
    await asyncio.sleep(0)
    node.held.discard()
    node.held.add(STOP)
    node.is_free.set()
    assert await node.obeyed.get() is STOP
    assert node.obeyed.empty()


async def test_a_bug_with_a_held_message_is_reported(node):
    """Here, the third message does not fit."""
    for _ in range(3):
        node.held.add(STOP)
    node.is_free.set()
    assert isinstance(await node.bugs.get(), asyncio.QueueFull)
