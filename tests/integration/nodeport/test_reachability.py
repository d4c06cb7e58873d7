"""Managers that a cut hides, that refuse, and that come back."""

import asyncio
import socket

from nodeport import reachability
from nodeport.reachability import PROBE_SECONDS, is_cut_off, is_reachable_again


def full_listener():
    """Make a listener that accepts no more: the kernel drops further SYNs, as a cut link does."""
    listener = socket.socket()
    listener.bind(("127.0.0.1", 0))
    listener.listen(0)
    waiting = []
    for _ in range(4):
        client = socket.socket()
        client.setblocking(False)
        client.connect_ex(listener.getsockname())
        waiting.append(client)
    return listener, waiting


def test_a_manager_that_answers_is_not_waited_for(monkeypatch):
    """Whether it takes connections or refuses them: the reason for the failure is another."""
    monkeypatch.setattr(reachability, "PROBE_SECONDS", 30.0)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = "{}:{}".format(*listener.getsockname())
        assert not asyncio.run(is_cut_off([address]))
    assert not asyncio.run(is_cut_off([address]))
    assert not asyncio.run(is_cut_off([]))


def test_the_end_of_a_cut_is_noticed():
    """Soon after a manager takes connections again; without one the wait ends."""

    async def scenario():
        listener, waiting = full_listener()
        address = "{}:{}".format(*listener.getsockname())
        assert await is_cut_off([address])
        assert not await is_reachable_again(lambda: [address], seconds_max=3 * PROBE_SECONDS)
        watching = asyncio.create_task(is_reachable_again(lambda: [address], seconds_max=60))
        await asyncio.sleep(3 * PROBE_SECONDS)
        assert not watching.done()
        for client in waiting:
            client.close()
        listener.listen(16)
        async with asyncio.timeout(120):
            assert await watching
        listener.close()

    asyncio.run(scenario())
