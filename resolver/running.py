"""Starts the resolver's process, finds a running one, and sends it requests.

All functions and methods here block.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import select
import signal
import socket
import struct
import sys
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any

from proto.ids import ContainerID
from proto.late import LateName, split_name
from proto.system import linux
from resolver import requests

if TYPE_CHECKING:
    import resolver.opener
    import resolver.process
else:
    resolver = LateName("resolver")

_PACKAGE = Path(__file__).parent
# It starts its session itself: portable builds of Python lack `setsid` in `posix_spawn`.
_PROGRAM = "import os, sys; os.setsid(); sys.path.append(sys.argv[1]); from {} import main; main()"
_VERSION_CHARACTERS = 12
_REPLY_SECONDS_MAX = 10.0
# The first reply waits for the start of an interpreter, which is slow on a busy machine.
_FIRST_REPLY_SECONDS_MAX = 45.0
_REPLY_BYTES_MAX = 1 << 16
_CREDENTIALS = struct.Struct("iii")
_SOCKET = "resolver-{}.sock"
LOG = "resolver.log"


class GoneError(Exception):
    """The resolver's process ended, or does not answer."""


class Running:
    """A running process of the resolver, and the daemon's connection to it.

    Attributes:
        version: the version of the program that it runs; see `version`.
        pid: the process ID.
        pidfd: a descriptor of the process, which becomes readable when the process has ended.
    """

    def __init__(
        self, channel: socket.socket, version: str, pid: int, *, is_starting: bool = False
    ) -> None:
        self.version = version
        self._channel = channel
        self.pid = pid
        # The process has not answered yet, so it still runs and the number is still its own.
        self.pidfd = linux.pidfd_open(pid)
        channel.settimeout(_FIRST_REPLY_SECONDS_MAX if is_starting else _REPLY_SECONDS_MAX)

    def request(self, *request: Any, passed: tuple[socket.socket, ...] = ()) -> bytes:
        """Send a request, with descriptors if needed, and return the answer.

        Raises:
            GoneError: the process ended, or does not answer.
        """
        data = requests.encode(*request)
        try:
            if passed:
                descriptors = [one.fileno() for one in passed]
                data = data[socket.send_fds(self._channel, [data], descriptors) :]
            self._channel.sendall(data)
            reply = b""
            while not reply.endswith(b"\n"):
                received = self._channel.recv(_REPLY_BYTES_MAX)
                if not received:
                    raise GoneError("the resolver's process closed the connection")
                reply += received
            self._channel.settimeout(_REPLY_SECONDS_MAX)
        except OSError as error:
            raise GoneError(f"the resolver's process is not responding: {error}") from error
        return reply

    def containers(self) -> frozenset[ContainerID]:
        """Return the containers that the process answers."""
        return frozenset(map(ContainerID, self.request(requests.HELLO).decode().split()))

    def end(self) -> None:
        """Ask the process to end. It answers the queries that it already has."""
        with contextlib.suppress(ProcessLookupError):
            linux.pidfd_send_signal(self.pidfd, signal.SIGTERM)

    def kill(self) -> None:
        """End the process at once, and wait until it has ended."""
        with contextlib.suppress(ProcessLookupError):
            linux.pidfd_send_signal(self.pidfd, signal.SIGKILL)
        # Not select(), which takes no descriptor from 1024 on.
        ended = select.poll()
        ended.register(self.pidfd, select.POLLIN)
        ended.poll(_REPLY_SECONDS_MAX * 1000)

    def close(self) -> None:
        """Close the connection. If the process has ended and was our child, collect its status."""
        self._channel.close()
        os.close(self.pidfd)
        with contextlib.suppress(ChildProcessError):
            os.waitpid(self.pid, os.WNOHANG)


def version() -> str:
    """Return the version of the program that `spawn` starts: a hash of its source text."""
    digest = hashlib.sha256(sys.version.encode())
    for path in sorted(_PACKAGE.glob("*.py")):
        digest.update(path.read_bytes())
    return digest.hexdigest()[:_VERSION_CHARACTERS]


def find(run: Path) -> dict[Running, frozenset[ContainerID]]:
    """Return the resolver's processes that have a socket in a directory, with their containers.

    Raises:
        OSError: the directory cannot be read.
    """
    found = {}
    for path in sorted(run.glob(_SOCKET.format("*"))):
        channel = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            channel.connect(str(path))
            credentials = channel.getsockopt(
                socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size
            )
            process = Running(
                channel, path.stem.partition("-")[2], _CREDENTIALS.unpack(credentials)[0]
            )
        except OSError:
            # The process that listened on this socket has ended.
            channel.close()
            path.unlink()
            continue
        try:
            found[process] = process.containers()
        except GoneError:
            process.kill()
            process.close()
    return found


def remove(run: Path) -> None:
    """End the resolver's processes that have a socket in a directory, and remove their files.

    Raises:
        OSError: the directory cannot be used.
    """
    for process in find(run):
        process.kill()
        process.close()
    for path in (*run.glob(_SOCKET.format("*")), run / LOG):
        path.unlink(missing_ok=True)


def spawn(run: Path, version: str) -> Running:
    """Start a process of the present version.

    Its standard input is the socket on which it listens for daemons, its standard output is the
    connection to this daemon, and its errors go to a file. It inherits no other descriptor.

    Raises:
        OSError: the directory cannot be used, or the kernel cannot start another process.
    """
    run.mkdir(mode=0o755, parents=True, exist_ok=True)
    path = run / _SOCKET.format(version)
    path.unlink(missing_ok=True)
    ours, theirs = socket.socketpair()
    log = os.open(run / LOG, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o600)
    with theirs, socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as listener:
        try:
            listener.bind(str(path))
            path.chmod(0o600)
            pid = os.posix_spawn(
                sys.executable,
                _command(resolver.process.main),
                {},
                file_actions=[
                    (os.POSIX_SPAWN_DUP2, listener.fileno(), 0),
                    (os.POSIX_SPAWN_DUP2, theirs.fileno(), 1),
                    (os.POSIX_SPAWN_DUP2, log, 2),
                ],
            )
        except OSError:
            ours.close()
            raise
        finally:
            os.close(log)
    return Running(ours, version, pid, is_starting=True)


def _command(main: Callable[[], None]) -> list[str]:
    module = split_name(main)[0]
    return [sys.executable, "-I", "-S", "-c", _PROGRAM.format(module), str(_PACKAGE.parent)]


class Opener:
    """The daemon's connection to the process in `resolver.opener`, which starts on demand."""

    def __init__(self, run: Path) -> None:
        self._run = run
        self._control: socket.socket | None = None

    def channel_for(self, namespace: Path) -> socket.socket:
        """Return a channel by which the resolver gets sockets in a network namespace.

        Raises:
            OSError: the namespace is gone, or the process cannot be started.
        """
        with contextlib.ExitStack() as stack:
            descriptor = os.open(namespace, os.O_RDONLY | os.O_CLOEXEC)
            stack.callback(os.close, descriptor)
            ours, theirs = map(stack.enter_context, _pair())
            passed = [theirs.fileno(), descriptor]
            try:
                socket.send_fds(self._control or self._spawn(), [b"+"], passed)
            except OSError:
                # It has ended for want of containers.
                socket.send_fds(self._spawn(), [b"+"], passed)
            return ours.dup()

    def close(self) -> None:
        """Disconnect; the process goes on while it has containers."""
        if self._control is not None:
            self._control.close()
            self._control = None

    def _spawn(self) -> socket.socket:
        self.close()
        self._control, theirs = _pair()
        self._control.settimeout(_REPLY_SECONDS_MAX)
        flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND
        with theirs:
            pid = os.posix_spawn(
                sys.executable,
                _command(resolver.opener.main),
                {},
                file_actions=[
                    (os.POSIX_SPAWN_DUP2, theirs.fileno(), 0),
                    (os.POSIX_SPAWN_OPEN, 1, str(self._run / LOG), flags, 0o600),
                    (os.POSIX_SPAWN_DUP2, 1, 2),
                ],
            )
        with contextlib.suppress(ChildProcessError):
            os.waitpid(pid, 0)
        return self._control


def _pair() -> tuple[socket.socket, socket.socket]:
    return socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
