"""Runs the scanner's real program, with the arguments and sockets of a simulated process."""

import asyncio
import contextlib
import http.client
import socket
import sys
from types import SimpleNamespace

from manager.controllers.scanning import program

from .threads import BlockingSocket, run_blocking, share_stream, wait_for

_START_SECONDS = 0.2


async def run_scanner(process):
    """Carry out the job in the directory of the first argument."""
    loop, codes = asyncio.get_running_loop(), []

    def connect(connection):
        address = wait_for(loop.getaddrinfo, connection.host, connection.port)[0][-1]
        connected = sockets.enter_context(loop.network.create_socket(socket.AF_INET))
        wait_for(loop.sock_connect, connected, address)
        connection.sock = share_stream(BlockingSocket(connected, connection.timeout))

    system = SimpleNamespace(write=lambda _file, data: process.write(data), _exit=codes.append)
    attributes = {
        (sys, "argv"): ["-c", *process.command],
        (sys, "stdout"): SimpleNamespace(fileno=int),
        (program, "os"): system,
        (program, "gc"): SimpleNamespace(disable=tuple),
        (program, "_watch_parent"): tuple,
        (http.client.HTTPConnection, "connect"): connect,
    }
    await asyncio.sleep(_START_SECONDS)
    with contextlib.ExitStack() as sockets:
        await run_blocking(program.main, attributes)
    return codes[0]
