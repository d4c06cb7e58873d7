"""Work that must be finished though nobody waits for its answer any more."""

import asyncio

from aiohttp import web
from aiohttp.test_utils import make_mocked_request

from engine.http.requests import LASTING, to_the_end


async def test_work_goes_on_when_its_client_goes_away():
    """A node that is joining a swarm is not left in the middle; afterwards nothing is kept."""
    app = web.Application()
    app[LASTING] = set()
    begun, released, finished = asyncio.Event(), asyncio.Event(), asyncio.Event()

    async def work():
        begun.set()
        await released.wait()
        finished.set()

    request = make_mocked_request("POST", "/swarm/join", app=app)
    asked = asyncio.create_task(to_the_end(request, work()))
    async with asyncio.timeout(60):
        await begun.wait()
        asked.cancel()
        await asyncio.wait([asked])
        (going_on,) = app[LASTING]
        released.set()
        await asyncio.wait([going_on])

    assert asked.cancelled()
    assert finished.is_set()
    assert app[LASTING] == set()
