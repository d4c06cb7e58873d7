"""Which tracked connections to a node outlast the news that it is down."""

import asyncio
import contextlib
import socket
import struct

import pytest

from tests.netns.overlay.hosts import offer, overlay, play, publish
from tests.netns.overlay.shell import sh

pytestmark = pytest.mark.netns

VIP = "10.0.1.2"
SECONDS_MAX = 30
# Otherwise the entry of a reset connection expires in 10 s, which would hide that it was kept.
KEEP_RESET_ENTRIES = "echo 600 >/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_close"


async def connect(stack, cluster, client, target, listener):
    """Return both ends of a new connection."""
    loop = asyncio.get_running_loop()
    near = stack.enter_context(
        cluster.open_socket(client, socket.SOCK_STREAM, family=listener.family)
    )
    await loop.sock_connect(near, target)
    far, _ = await loop.sock_accept(listener)
    return near, stack.enter_context(far)


async def reset(near, far):
    """Reset a connection from the server's end; return the client's port, which is then free."""
    port = near.getsockname()[1]
    far.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    far.close()
    with near, pytest.raises(ConnectionResetError):
        await asyncio.get_running_loop().sock_recv(near, 1)
    return port


@pytest.mark.parametrize(
    "target", [(VIP, 80), ("192.0.2.1", 8080), ("2001:db8::1", 8080)], ids=["vip", "mesh", "mesh6"]
)
def test_port_of_a_reset_connection_reaches_another_task_and_open_ones_resume(tmp_path, target):
    """A task that dies resets its connections, and its node may go silent right after."""
    family = socket.AF_INET6 if ":" in target[0] else socket.AF_INET

    async def scenario(cluster):
        loop = asyncio.get_running_loop()
        one, two = cluster.hosts
        network = cluster.add(overlay())
        offer(cluster, VIP)
        old = await cluster.run(two, 10, network, service="web")
        await publish(cluster, (two, old))
        client = await cluster.run(one, 20, network) if target[0] == VIP else None
        sh(KEEP_RESET_ENTRIES, client.netns_path if client else one.namespace)
        async with contextlib.AsyncExitStack() as stack:
            listener = cluster.open_socket(old, socket.SOCK_STREAM, family=family)
            stack.enter_context(listener).bind(("", 80))
            listener.listen()
            ended, established, half_closed = [
                await connect(stack, cluster, client, target, listener) for _ in range(3)
            ]
            half_closed[0].shutdown(socket.SHUT_WR)
            assert await loop.sock_recv(half_closed[1], 1) == b""
            port = await reset(*ended)

            sh(f"ip link set h{two.number} nomaster", cluster.switch)
            new = await cluster.run(one, 11, network, service="web")
            await stack.enter_async_context(cluster.tcp_server(new, 80, "new", family=family))
            endpoint = cluster.endpoints[network.id, old.container_id]
            await cluster.tell(cluster.serving(endpoint, is_serving=False))
            cluster.down.append(two)
            await publish(cluster, (one, new))
            async with (
                asyncio.timeout(SECONDS_MAX),
                cluster.connection(client, *target, source_port=port) as (reader, _),
            ):
                assert (await reader.readline()).startswith(b"new ")

            sh(f"ip link set h{two.number} master sw0", cluster.switch)
            for near, far in (established, half_closed):
                await loop.sock_sendall(far, b"late")
                async with asyncio.timeout(SECONDS_MAX):
                    assert await loop.sock_recv(near, 4) == b"late"

    play(scenario, tmp_path)
