"""Runs the real `node.git.main`, with the streams, clock and socket of a simulated process."""

import asyncio
import contextlib
import io
import os
import socket
import sys
import time
from functools import partial
from types import SimpleNamespace

from cli import program
from cli.connection import endpoint
from node.git import main
from proto.world import get_world

from .threads import BlockingSocket, run_blocking, wait_for

_START_SECONDS = 0.3


class _Pipe(io.RawIOBase):
    def __init__(self, feed):
        self._feed = feed

    def writable(self):
        return True

    def write(self, data):
        self._feed(bytes(data))
        return len(data)


def bind_socket(path, _mode):
    """Listen at a path, without a file."""
    listener = asyncio.get_running_loop().network.create_socket(socket.AF_UNIX)
    listener.bind(str(path))
    listener.listen()
    return listener


async def run_deployer(process):
    """Carry out the job on the standard input."""
    network, directories = asyncio.get_running_loop().network, []

    def connect(name):
        connected = sockets.enter_context(network.create_socket(socket.AF_UNIX))
        network.enqueue(connected, str(directories[-1] / name))
        return BlockingSocket(connected)

    await asyncio.sleep(_START_SECONDS)
    values = {
        (sys, "stdin"): io.TextIOWrapper(io.BytesIO(await process.input.read())),
        (sys, "stdout"): io.TextIOWrapper(_Pipe(process.write), write_through=True),
        (sys, "stderr"): io.TextIOWrapper(_Pipe(process.complain), write_through=True),
        (os, "environ"): dict(process.variables),
        (main, "os"): SimpleNamespace(chdir=directories.append, _exit=int),
        (time, "sleep"): partial(wait_for, asyncio.sleep),
        (program, "SystemClock"): lambda: get_world().clock,
        (endpoint, "_connect_unix"): connect,
    }
    with contextlib.ExitStack() as sockets, values[sys, "stdout"]:
        await run_blocking(main.main, values)
