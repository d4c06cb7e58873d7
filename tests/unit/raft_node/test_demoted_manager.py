"""A manager that its group has removed connects to the leader, which tells it its new role."""

import asyncio
import random
from types import SimpleNamespace

import pytest

from manager.dispatcher.switch import DispatcherSwitch
from manager.store import Store
from node.managers.manager import Manager
from nodeport.remotes import Remotes
from proto.errors import NotLeaderError
from tests.unit.control.conftest import MemoryLog


class PortlessManager(Manager):
    """The simulated group has its own network."""

    async def open_node_port(self):
        """Open nothing."""


def make_manager(peer, store, follow):
    """Return the manager of a member; the test decides when its store stops leading."""
    return PortlessManager(
        SimpleNamespace(
            store=store,
            raft=peer.node,
            close=store.close,
            copies=SimpleNamespace(expire=lambda *_: False),
        ),
        SimpleNamespace(source=None),
        SimpleNamespace(node_id=peer.name),
        Remotes(),
        switch=DispatcherSwitch(),
        hurry_renewal=lambda: None,
        follow=follow,
        trust=lambda _roots: None,
        learn=lambda _peers: None,
        clock=peer.group.clock,
        rng=random.Random(1),
    )


async def remove_leader(group):
    """Let `a` hand over to `b`, which removes it."""
    with pytest.raises(NotLeaderError):
        await group["a"].node.remove("a")
    await (await group.leader("b")).node.remove("a")
    await group.until(lambda: group["a"].node.is_removed)


@pytest.mark.parametrize("is_restarted", [False, True])
def test_the_removed_one_of_two_managers_follows_the_other(play, is_restarted):
    """The removal may arrive before a busy leader has stopped its loops, or before a restart."""

    async def story(group):
        peer, follows = await group.form("ab"), asyncio.Event()
        store = Store.open(MemoryLog(), group.clock)
        manager = make_manager(peer, store, follows.set)
        if not is_restarted:
            await manager.start()
        await remove_leader(group)
        store.follow()
        if is_restarted:
            await manager.start()
        await group.until(follows.is_set)
        assert not manager.is_alone
        await manager.close()

    play(story)
