"""How many of gRPC's events a busy event loop gets in a turn."""

import asyncio
import time

from grpc import aio

from nodeport.wakeups import prompt_wakeups

CALLS = 1000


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
