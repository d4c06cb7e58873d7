"""The faulty tasks leave no socket open, which pytest would report after some later test."""

import asyncio
import socket

import pytest

from tests.netns.proxy.faults import FaultyTasks


@pytest.mark.usefixtures("namespace")
@pytest.mark.parametrize("iterations", range(7))
def test_connection_that_arrives_as_the_tasks_stop_is_closed(iterations):
    """HAProxy's health checks connect at any moment, and asyncio accepts in several steps."""

    async def connect_and_stop(client):
        async with FaultyTasks().running() as tasks:
            client.connect((tasks.servers[0].address, tasks.servers[0].port))
            for _ in range(iterations):
                await asyncio.sleep(0)

    with socket.socket() as client:
        client.settimeout(5)
        asyncio.run(connect_and_stop(client))
        try:
            received = client.recv(1)
        except ConnectionResetError:
            received = b""
    assert received == b""
