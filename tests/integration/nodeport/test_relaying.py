"""Connections of a manager's clients with a node, of which some behave badly."""

import asyncio
import random
import socket

import pytest

from nodeport.relay.api import CONNECTIONS_MAX
from nodeport.relay.offering import ConnectionOffers
from proto.errors import UnavailableError
from proto.objects import Task
from proto.sessions.connections import ConnectionRequest

pytestmark = pytest.mark.integration

TASK = Task(id="t", service_id="s", node_id="w1")
SLOW_CLIENTS = 3


async def serve(served):
    """Answer what is asked; who asks for a flood gets data without end."""
    reader, writer = await asyncio.open_connection(sock=served)

    async def answer():
        asked = await reader.readline()
        while asked == b"echo\n" and (data := await reader.read(1 << 16)):
            writer.write(data)
            await writer.drain()
        while asked == b"flood\n":
            writer.write(bytes(1 << 16))
            await writer.drain()
        writer.write(asked)
        writer.close()

    answering = asyncio.create_task(answer())

    def end():
        answering.cancel()
        writer.close()

    return end


async def begin(manager, text):
    """Ask the node for something as a client of the manager; return the client's side."""
    connection = await manager.connector.connect(TASK)
    own, relayed = socket.socketpair()
    own.setblocking(False)
    relayed.setblocking(False)

    async def relay():
        with relayed:
            await connection.relay(relayed, text)

    return own, asyncio.create_task(relay())


def offering(manager, authority):
    """Return a node's part, and the request for its first connection."""
    credentials = authority.issue("w1")
    offers = ConnectionOffers("cluster1", lambda: credentials, serve)
    return offers, ConnectionRequest(
        id="r", task_id="t", manager_id="manager", address=manager.address
    )


async def test_slow_clients_hold_up_nobody_else(manager, authority):
    """Their data waits on the node, though all connections share one of TCP."""
    offers, request = offering(manager, authority)
    loop = asyncio.get_running_loop()
    slow = []
    async with asyncio.timeout(60):
        for _ in range(SLOW_CLIENTS):
            waiting = asyncio.create_task(begin(manager, b"flood\n"))
            await asyncio.sleep(0)
            offers.take(request)
            own, relaying = await waiting
            assert await loop.sock_recv(own, 1)
            slow.append((own, relaying))
        await asyncio.sleep(1.0)
        for number in range(20):
            own, relaying = await begin(manager, b"%d\n" % number)
            with own:
                assert await loop.sock_recv(own, 100) == b"%d\n" % number
                assert await loop.sock_recv(own, 100) == b""
            await relaying
        for own, _ in slow:
            own.close()
        await asyncio.gather(*(relaying for _, relaying in slow))
    await offers.close()


async def test_a_program_may_write_as_much_as_it_reads(manager, authority):
    """Like cat: neither direction waits for what is behind the data of the other."""
    offers, request = offering(manager, authority)
    loop, text = asyncio.get_running_loop(), random.Random(1).randbytes(20 << 20)
    async with asyncio.timeout(60):
        waiting = asyncio.create_task(begin(manager, b"echo\n"))
        await asyncio.sleep(0)
        offers.take(request)
        own, relaying = await waiting

        async def send():
            await loop.sock_sendall(own, text)
            own.shutdown(socket.SHUT_WR)

        sending, got = asyncio.create_task(send()), bytearray()
        await asyncio.sleep(0.5)  # The client reads nothing, until all of the way is full.
        while data := await loop.sock_recv(own, 1 << 20):
            got += data
        await sending
        own.close()
        await relaying
    assert got == text + b"echo\n"
    await offers.close()


async def test_clients_of_a_node_that_goes_away_are_released(manager, authority):
    """One that waits for an answer is told; one that gets data sees its end."""
    offers, request = offering(manager, authority)
    loop = asyncio.get_running_loop()
    async with asyncio.timeout(60):
        waiting = asyncio.create_task(begin(manager, b"flood\n"))
        await asyncio.sleep(0)
        offers.take(request)
        flooded, flooding = await waiting
        assert await loop.sock_recv(flooded, 1)
        silent, asking = await begin(manager, b"half a line")
        await offers.close()
        await flooding
        with pytest.raises(UnavailableError, match="did not respond"):
            await asking
        while await loop.sock_recv(flooded, 1 << 20):
            pass
        assert await loop.sock_recv(silent, 1) == b""
    flooded.close()
    silent.close()


async def test_a_client_too_many_is_told_at_once(manager):
    """And the next one is served when another has left."""
    connections = [object() for _ in range(CONNECTIONS_MAX)]
    for connection in connections:
        manager.connector.add("w1", connection)
        assert await manager.connector.connect(TASK) is connection

    with pytest.raises(UnavailableError, match="which is the limit: close some of them"):
        await manager.connector.connect(TASK)
    manager.connector.remove("w1", connections.pop())
    waiting = asyncio.create_task(manager.connector.connect(TASK))
    await asyncio.sleep(0)
    manager.connector.add("w1", TASK)

    assert await waiting is TASK
