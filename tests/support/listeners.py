"""Prepares a test's asyncio server for closing while clients may still connect."""

import asyncio

_HANDOVER_ITERATIONS = 5


async def stop_accepting(server):
    """Accept no more connections, and let those already accepted reach their handlers.

    asyncio hands a connection over in several iterations of its loop, and leaks it if the server
    is closed meanwhile.
    """
    for listener in server.sockets:
        asyncio.get_running_loop().remove_reader(listener.fileno())
    for _ in range(_HANDOVER_ITERATIONS):
        await asyncio.sleep(0)
