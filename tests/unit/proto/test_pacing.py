"""Turns for those who copy data through the event loop."""

from __future__ import annotations

import asyncio
import itertools

from proto.system.pacing import PIECES_MAX, Pace


async def test_only_so_many_pieces_are_handled_in_one_turn_of_the_loop() -> None:
    """All get their turns, and the loop's other work goes on between them."""
    pace, copied, seen = Pace(), 0, [0]

    async def copy() -> None:
        nonlocal copied
        for _ in range(20):
            await pace.turn()
            copied += 1

    copying = asyncio.gather(*(copy() for _ in range(10 * PIECES_MAX)))
    while not copying.done():
        await asyncio.sleep(0)
        seen.append(copied)
    await copying

    assert copied == 200 * PIECES_MAX
    steps = [after - before for before, after in itertools.pairwise(seen)]
    assert max(steps) <= 2 * PIECES_MAX


async def test_a_copier_that_gives_up_holds_up_nobody() -> None:
    """Its turn goes to the next one."""
    pace = Pace()
    waiting = [asyncio.create_task(pace.turn()) for _ in range(3 * PIECES_MAX)]
    await asyncio.sleep(0)
    for task in waiting[PIECES_MAX : 2 * PIECES_MAX]:
        task.cancel()
    async with asyncio.timeout(30):
        results = await asyncio.gather(*waiting, return_exceptions=True)

    assert results.count(None) == 2 * PIECES_MAX
