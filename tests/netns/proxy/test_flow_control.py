"""An HTTP/2 connection stays usable after an upload that was answered before it arrived."""

import asyncio
import contextlib

import h2.connection
import h2.events
import pytest

from tests.netns.proxy.faults import FaultyTasks
from tests.netns.proxy.harness import unverified

pytestmark = pytest.mark.netns

EARLY_SECONDS = 0.5
"""How long the proxy gets to answer before the body; it must not matter whether it does."""


def start_post(connection, path, size):
    """Send the head of a request, and return its stream."""
    stream = connection.get_next_available_stream_id()
    head = {":method": "POST", ":scheme": "https", ":authority": "shop.test", ":path": path}
    connection.send_headers(stream, [*head.items(), ("content-length", str(size))])
    return stream


async def test_upload_that_crosses_its_response_does_not_block_the_next(site):
    """HAProxy 2.6 returns no credit for the data of a stream that it has reset."""
    async with FaultyTasks().running() as tasks, asyncio.timeout(30):
        await site.serve(tasks.servers, web="shop.test:8000")
        tls = unverified()
        tls.set_alpn_protocols(["h2"])
        reader, writer = await asyncio.open_connection("127.0.0.1", 443, ssl=tls)
        connection, statuses = h2.connection.H2Connection(), {}

        async def exchange(is_done):
            while not is_done():
                writer.write(connection.data_to_send())
                data = await reader.read(1 << 16)
                assert data
                for event in connection.receive_data(data):
                    if isinstance(event, h2.events.ResponseReceived):
                        statuses[event.stream_id] = dict(event.headers)[b":status"]

        with contextlib.closing(writer):
            connection.initiate_connection()
            first = start_post(connection, "/unread/1", 1 << 21)
            writer.write(connection.data_to_send())
            await asyncio.sleep(EARLY_SECONDS)
            while size := min(connection.outbound_flow_control_window, 1 << 14):
                connection.send_data(first, bytes(size))
            await exchange(lambda: first in statuses and connection.outbound_flow_control_window)
            second = start_post(connection, "/order", 1)
            connection.send_data(second, b"x", end_stream=True)
            await exchange(lambda: second in statuses)
        await site.proxy.apply(None)
    assert statuses == {first: b"502", second: b"200"}
