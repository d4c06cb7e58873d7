"""Runs the real command line. While it waits for the daemon or sleeps, the cluster runs."""

import asyncio
import contextlib
import io
import os
import shlex
import socket
import sys
import time
from typing import NamedTuple
from unittest import mock

from cli import main, program
from cli.connection import endpoint, transport
from cli.connection.endpoint import _tls_context
from proto import version

from .loop import NO_CHECK_TIME

TIMEOUT_SECONDS = 90.0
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
    def __init__(self, loop, address, wait):
        self._loop, self._wait = loop, wait
        family = socket.AF_UNIX if isinstance(address, str) else socket.AF_INET
        self._socket = loop.network.create_socket(family)
        self.sendall, self.shutdown = self._socket.send, self._socket.shutdown
        wait(loop.sock_connect(self._socket, address))

    def setsockopt(self, *_option):
        """Keepalive is not modelled; a command that hangs is interrupted."""

    def settimeout(self, _seconds):
        """The same holds for a connection that is not accepted."""

    def makefile(self, _mode):
        return io.BufferedReader(self)

    def readable(self):
        return True

    def recv(self, size):
        return self._wait(self._loop.sock_recv(self._socket, size))

    def readinto(self, buffer):
        data = self.recv(len(buffer))
        buffer[: len(data)] = data
        return len(data)

    def close(self):
        self._socket.close()


def _create_tls_context(daemon):
    context = _tls_context(daemon)
    context.verify_flags |= NO_CHECK_TIME
    return context


@contextlib.contextmanager
def _set_variables(variables):
    """`mock.patch.dict` would write the whole environment again, for each command."""
    former = {name: os.environ[name] for name in variables if name in os.environ}
    os.environ.update(variables)
    try:
        yield
    finally:
        for name in variables:
            del os.environ[name]
        os.environ.update(former)


def skip_waiting():
    """Let `up -d` return once its deployment is stored, so that a story can overlap the rollout."""
    return mock.patch("cli.commands.stacks.wait.await_stack", return_value=set())


def run_command(loop, host, line, bundle=None, text=""):
    """Run `swarm LINE` on a host, or with a client's bundle against its API port."""
    seconds, rng = TIMEOUT_SECONDS, host.machine.rng
    if host.is_user_impatient:
        seconds = rng.choice((0.003, 0.02, 0.3, 4, seconds)) * rng.random()
    deadline = loop.time() + seconds

    async def limit(awaitable):
        async with asyncio.timeout_at(deadline):
            return await awaitable

    def wait(awaitable):
        try:
            return loop.run_until_complete(limit(awaitable))
        except TimeoutError:
            raise KeyboardInterrupt from None

    variables = {"SWARM_DEBUG": "1", "DOCKER_CONFIG": str(host.config.state_dir / "client")}
    address = f"tcp://{host.address}:2377" if bundle else f"unix://{host.config.socket}"
    if bundle:
        variables |= {"DOCKER_CERT_PATH": str(bundle), "DOCKER_TLS_VERIFY": "1"}
    if bundle and (bundle / "token").exists():
        address = f"https://{host.address}:8443"
        variables["SWARM_TOKEN"] = (bundle / "token").read_text()

    def get_clock():
        return host.clock

    def connect(target, _seconds=None):
        return _BlockingSocket(loop, target, wait)

    with (
        mock.patch.object(socket, "create_connection", connect),
        mock.patch.object(endpoint, "_tls_context", _create_tls_context),
        mock.patch.object(endpoint, "_connect_unix", connect),
        mock.patch.object(program, "SystemClock", get_clock),
        mock.patch.object(transport, "SystemClock", get_clock),
        mock.patch.object(time, "sleep", lambda seconds: wait(asyncio.sleep(seconds))),
        # It would run git, and sleep for as long as that takes.
        mock.patch.object(version, "_CHECKOUT", host.config.state_dir / "no checkout"),
        mock.patch.object(sys, "stdin", io.TextIOWrapper(io.BytesIO(text.encode()))),
        _set_variables(variables),
        contextlib.redirect_stdout(_Output()) as output,
        contextlib.redirect_stderr(_Output()) as errors,
    ):
        code = main.run(["-H", address, *shlex.split(line)])
    return Outcome(code, output.getvalue(), errors.getvalue())
