"""No holder takes all places."""

import asyncio

from proto.system.fairslots import FairSlots
from proto.system.shares import Shares


def test_each_holder_gets_half_of_the_rest():
    """Taking several at once gives no more than taking them one by one."""
    shares = Shares(16)
    assert not shares.take("a", 9)
    assert shares.take("a", 8)
    assert [sum(shares.take(holder) for _ in range(16)) for holder in "abcdef"] == [
        0,
        4,
        2,
        1,
        1,
        0,
    ]
    shares.release("a", 8)
    assert "a" not in shares.held
    assert shares.take("f", 4)


async def test_waiting_holder_does_not_hold_up_a_later_one():
    """It gets a place when it has given one back."""
    slots = FairSlots(2)
    await slots.acquire("a")
    waiting = asyncio.create_task(slots.acquire("a"))
    await asyncio.sleep(0)
    await slots.acquire("b")
    slots.release("b")
    await asyncio.sleep(0)
    assert not waiting.done()
    slots.release("a")
    await waiting
    assert slots.count("a") == 1
