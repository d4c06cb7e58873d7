"""A manager opens a limited number of sessions at a time."""

import asyncio

from nodeport.sessions.queue import _OPENING_MAX, RegistrationQueue
from proto.system.waiting import cancel_tasks


async def test_oldest_and_newest_take_turns_and_cancelled_calls_keep_no_slot():
    """A call may end while it waits, while it has a slot, or just when it gets one."""
    queue, opened = RegistrationQueue(), []

    async def register(number):
        async with queue.take_slot():
            opened.append(number)
            await asyncio.Event().wait()

    for _ in range(2):
        opened.clear()
        calls = [asyncio.create_task(register(number)) for number in range(3 * _OPENING_MAX)]
        await asyncio.sleep(0)
        assert opened == list(range(_OPENING_MAX))
        await cancel_tasks([calls[-1], calls[0], calls[1]])
        await asyncio.sleep(0)
        assert sorted(opened[_OPENING_MAX:]) == [_OPENING_MAX, len(calls) - 2]
        await cancel_tasks(calls)
