"""A follower builds few messages for nodes at a time, or its leader would lose the majority."""

import asyncio
from collections import Counter

from manager.dispatcher.hosting.host import BUILT_MAX, SessionHost
from manager.store import Store
from tests.unit.orchestrator.heldlog import HeldLog
from tests.unit.orchestrator.test_loop import StandingClock


async def test_sessions_take_turns_in_order():
    """Other work runs between any two batches."""
    clock = StandingClock()
    store = Store.open(HeldLog(), clock)
    host = SessionHost(store, None, own_id="m2", leader_id=lambda: "", connect=None, clock=clock)
    turn, served = 0, {}

    async def session(number):
        await host.take_turn()
        served[number] = turn

    sessions = asyncio.gather(*map(session, range(10 * BUILT_MAX)))
    while not sessions.done():
        await asyncio.sleep(0)
        turn += 1
    assert list(served) == list(range(10 * BUILT_MAX))
    assert max(Counter(served.values()).values()) == BUILT_MAX
