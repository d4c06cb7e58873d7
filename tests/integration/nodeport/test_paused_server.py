"""gRPC keeps the timeout of pings apart from TCP's, on which large clusters rely."""

import asyncio
import contextlib
import os
import signal
import socket
import sys

from grpc import ChannelConnectivity, aio

from nodeport.endpoints import client_options
from raft.limits import Limits

SERVER = """
import concurrent.futures, sys, grpc
from nodeport.endpoints import server_options
from raft.limits import Limits
server = grpc.server(concurrent.futures.ThreadPoolExecutor(1), options=server_options(Limits()))
port = server.add_insecure_port("127.0.0.1:0")
server.start()
print(port, flush=True)
sys.stdin.read()
"""


def read_tcp_timeouts(port):
    """Return TCP_USER_TIMEOUT of this process's connections to a port."""
    found = []
    for entry in list(os.scandir("/proc/self/fd")):
        with (
            contextlib.suppress(OSError),  # It is no connection.
            socket.fromfd(int(entry.name), socket.AF_INET6, socket.SOCK_STREAM) as connection,
        ):
            if connection.getpeername()[1:2] == (port,):
                found.append(connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT))
    return found


async def test_a_connection_outlasts_a_pause_and_keeps_its_short_tcp_timeout():
    """One whose pause is shorter breaks meanwhile."""
    pipe, ready = asyncio.subprocess.PIPE, ChannelConnectivity.READY
    server = await asyncio.create_subprocess_exec(
        sys.executable, "-c", SERVER, stdin=pipe, stdout=pipe
    )
    try:
        port = int(await server.stdout.readline())
        short, long = (
            aio.insecure_channel(f"127.0.0.1:{port}", client_options(Limits(pause_seconds=s), "m"))
            for s in (2.0, 120.0)
        )
        async with short, long, asyncio.timeout(60):
            await asyncio.gather(short.channel_ready(), long.channel_ready())
            assert read_tcp_timeouts(port) == [500, 500]
            server.send_signal(signal.SIGSTOP)
            await short.wait_for_state_change(ready)
            await asyncio.sleep(1)
            assert long.get_state() == ready
    finally:
        server.kill()
        await server.communicate()
