"""How controllers schedule their work, in virtual time and with stand-ins for the work itself."""

import asyncio
from collections import Counter
from types import SimpleNamespace
from unittest.mock import Mock

from msgspec.structs import replace

from manager.controllers.alerts import delivery
from manager.controllers.context import Context
from manager.controllers.git import work
from manager.controllers.git.loop import REMOVALS_MAX, _Follower
from manager.controllers.volumes import loop as volumes
from proto.errors import UnavailableError
from proto.objects import StackSource
from tests.unit.access.conftest import World
from tests.unit.alerts.conftest import Story
from tests.unit.dispatcher.conftest import LoopClock
from tests.unit.reconciler.test_loop import in_virtual_time, now, start


@in_virtual_time
async def test_previews_that_cannot_be_removed_hold_up_no_other(monkeypatch, tmp_path):
    """Each is tried at once, and again after the pause."""
    world, clock, attempts = await World().start(), LoopClock(), Counter()

    def fail(*_):
        attempts[now()] += 1
        raise UnavailableError("a node is down")

    monkeypatch.setattr(work, "open_deployer", fail)
    rows = [
        StackSource(f"p{i}", parent="shop", ending_since=clock.wall())
        for i in range(REMOVALS_MAX + 1)
    ]
    await world.store.batch(rows, lambda tx, row: tx.create(row))
    services = SimpleNamespace(config=SimpleNamespace(state_dir=tmp_path))
    await start(_Follower(Context(world, services, clock)).run(), 20)
    assert attempts == {0: len(rows), 15: len(rows)}


@in_virtual_time
async def test_a_silent_node_does_not_delay_the_volumes_of_others(monkeypatch):
    """A node whose digest stays the same is not asked again."""
    world, asked = await World().start(), []
    silent, other, *_ = world.view.nodes

    async def ask(_links, nodes, _names, seconds_max, _orders):
        asked.append((now(), nodes[0].id))
        await asyncio.sleep(seconds_max if nodes[0].id == silent.id else 0)
        return {nodes[0].id} - {silent.id}

    def set_digest(tx, node):
        tx.update(replace(node, description=replace(node.description, volumes_digest="new")))

    monkeypatch.setattr(volumes, "update_volumes", ask)
    monkeypatch.setattr(volumes, "can_report", bool)
    await world.store.batch([silent], set_digest)
    await start(volumes.keep_inventory(Context(world, Mock(), None)), 5)
    await world.store.batch([other], set_digest)
    await asyncio.sleep(60)
    assert asked == [(0, silent.id), (5, other.id), (61, silent.id)]


@in_virtual_time
async def test_a_retry_does_not_repeat_the_alerts_that_were_sent(monkeypatch):
    """The only list of notices at hand may be from before they were."""
    view, pending, sent, failures = Story().view, ["a", "b"], [], ["b"]

    async def send(_view, _channel, message):
        await asyncio.sleep(1)
        if message[0].text in failures:
            raise UnavailableError(failures.pop())
        sent.append(message[0].text)

    async def record(_channel_id, notices, _error):
        for notice in notices:
            pending.remove(notice.text)

    def find(channel, *_):
        return [Mock(text=text) for text in pending if channel.name == "ops"]

    monkeypatch.setattr(delivery, "send_notices", send)
    monkeypatch.setattr(delivery, "find_notices", find)
    monkeypatch.setattr(delivery, "group_notices", lambda _, notices: [[n] for n in notices])
    async with asyncio.TaskGroup() as group:
        deliverer = delivery.Deliverer(record, group, LoopClock())
        for seconds in 0.5, 6, 0:
            deliverer.start_due(view, [])
            await asyncio.sleep(seconds)
    assert sent == ["a", "b"]
