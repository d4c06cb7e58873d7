"""Runs the real command line. While it waits for the daemon or sleeps, the cluster runs."""

import asyncio
import contextlib
import io
import os
import shlex
import socket
from typing import NamedTuple
from unittest import mock

from cli import main

PATIENCE_SECONDS = 90.0
"""After this time the user presses Ctrl-C."""


class Outcome(NamedTuple):
    """How a command has ended."""

    code: int
    output: str
    errors: str


class _Output(io.TextIOWrapper):
    def __init__(self):
        super().__init__(io.BytesIO(), "utf-8", write_through=True)

    def getvalue(self):
        return self.buffer.getvalue().decode()


class _BlockingSocket(io.RawIOBase):
    def __init__(self, loop, path, wait):
        self._loop, self._wait = loop, wait
        self._socket = loop.network.create_socket(socket.AF_UNIX)
        self.sendall, self.shutdown = self._socket.send, self._socket.shutdown
        loop.network.enqueue(self._socket, path)

    def makefile(self, _mode):
        return io.BufferedReader(self)

    def readable(self):
        return True

    def readinto(self, buffer):
        data = self._wait(self._loop.sock_recv(self._socket, len(buffer)))
        buffer[: len(data)] = data
        return len(data)

    def close(self):
        self._socket.close()


def run_command(loop, host, line):
    """Run `swarm LINE` on a host."""
    deadline = loop.time() + PATIENCE_SECONDS

    async def limit(awaitable):
        async with asyncio.timeout_at(deadline):
            return await awaitable

    def wait(awaitable):
        try:
            return loop.run_until_complete(limit(awaitable))
        except TimeoutError:
            raise KeyboardInterrupt from None

    variables = {"SWARM_DEBUG": "1", "DOCKER_CONFIG": str(host.config.state_dir / "client")}
    with (
        mock.patch(
            "cli.connection.endpoint._connect_unix", lambda path: _BlockingSocket(loop, path, wait)
        ),
        mock.patch("cli.program.SystemClock", return_value=host.clock),
        mock.patch("time.sleep", lambda seconds: wait(asyncio.sleep(seconds))),
        # It would run git, and sleep for as long as that takes.
        mock.patch("proto.version._CHECKOUT", host.config.state_dir / "no checkout"),
        mock.patch.dict(os.environ, variables),
        contextlib.redirect_stdout(_Output()) as output,
        contextlib.redirect_stderr(_Output()) as errors,
    ):
        code = main.run(["-H", f"unix://{host.config.socket}", *shlex.split(line)])
    return Outcome(code, output.getvalue(), errors.getvalue())
