"""How many of gRPC's events a busy event loop gets in a turn."""

import asyncio
import time

from grpc import StatusCode, aio

from nodeport.wakeups import prompt_wakeups

CALLS = 1000
WAITS = 100


async def test_a_thousand_events_take_few_turns(tmp_path):
    """Left to itself, gRPC needs a turn for each one after the first 280."""
    with prompt_wakeups():
        channel = aio.insecure_channel(f"unix:{tmp_path}/nobody")
    async with channel:
        calls = (channel.unary_unary("/a/b")(b"") for _ in range(CALLS))
        ended, turns = asyncio.gather(*(call.code() for call in calls)), 0
        while not ended.done():
            time.sleep(0.02)  # noqa: ASYNC251 -- a busy loop
            await asyncio.sleep(0)
            turns += 1
    assert turns < CALLS // 2


def test_events_of_a_closed_loop_do_not_block_the_next_loop(tmp_path):
    """The reader of gRPC raises an error for each, and stops handling the events that follow."""
    channels, errors = [], []  # While a channel exists, gRPC keeps its queue of events.

    def open_channel():
        with prompt_wakeups():
            channels.append(aio.insecure_channel(f"unix:{tmp_path}/nobody"))
        return channels[-1]

    async def start_waits():
        channel = open_channel()
        idle = channel.get_state()
        waits = [asyncio.create_task(channel.wait_for_state_change(idle)) for _ in range(WAITS)]
        await asyncio.sleep(0)
        return waits

    async def call():
        asyncio.get_running_loop().set_exception_handler(lambda _, error: errors.append(error))
        async with channels[0], open_channel() as channel, asyncio.timeout(30):
            while len(errors) < WAITS:  # noqa: ASYNC110 -- the handler only collects
                await asyncio.sleep(0.01)
            return await channel.unary_unary("/a/b")(b"").code()

    asyncio.run(start_waits())
    channels[0].get_state(try_to_connect=True)  # This ends the waits, whose loop is closed.
    time.sleep(0.2)  # Their events pile up.

    assert asyncio.run(call()) is StatusCode.UNAVAILABLE
    assert {str(error["exception"]) for error in errors} == {"Event loop is closed"}
