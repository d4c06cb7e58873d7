"""Connects users with the streams of a container's process, by the socket of its monitor.

Each packet from conmon has a piece of output after one byte for its stream, and each packet to it
is input. conmon waits for a user who reads slowly, and so does the container then, as in Docker. It
looks at new connections before it passes output on. So whoever is connected before the container
starts gets everything.

While conmon waits for a user, it does not notice that the process has exited. So from that moment
the remaining output is read into memory: conmon can end, and a slow user still gets everything.

Source: conmon `src/conn_sock.c`, `src/ctr_stdio.c`, `src/utils.h` (STDOUT_PIPE, STDERR_PIPE).
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
from collections import deque
from collections.abc import Callable

from proto.errors import RuntimeFailedError
from worker.runtime.conmon import CONTROL_RESIZE
from worker.runtime.directory import ContainerDirectory
from worker.runtime.linux import procfs, spawn

BACKLOG_BYTES_MAX = 8 << 20
"""Output kept for a user after the process has exited; several times what its pipes can hold."""

_STREAMS = {2: "stdout", 3: "stderr"}
_PACKET_BYTES_MAX = 1 << 15
_PIECE_BYTES_MAX = 1 << 16
# conmon reads this much at once, and would lose the rest of a larger packet.
_INPUT_BYTES_MAX = 1 << 13
_SOCKET = "attach"
_CONNECT_SECONDS_MAX = 10.0
_RETRY_SECONDS = 0.01


class MonitorConsole:
    """A connection with a container; see `api.ContainerConsole`."""

    def __init__(self, connected: socket.socket, process: int | None = None) -> None:
        """Take over a connected socket, and the pidfd of the container's process if it runs."""
        self._socket = connected
        self._loop = asyncio.get_running_loop()
        # A packet of another stream than those before it, which was read with them.
        self._next = b""
        # The packets after `_next` that were read after the process had exited.
        self._backlog: deque[bytes] = deque()
        self._backlog_bytes = 0
        # The pidfd, and after the exit a duplicate of the socket.
        self._watched: int | None = None
        if process is not None:
            self._watch(process, self.note_exit)

    def _watch(self, descriptor: int, callback: Callable[[], None]) -> None:
        self._watched = descriptor
        self._loop.add_reader(descriptor, callback)

    def _unwatch(self) -> None:
        if self._watched is not None:
            self._loop.remove_reader(self._watched)
            os.close(self._watched)
            self._watched = None

    def note_exit(self) -> None:
        """Read the remaining output into memory, since the container's process has exited."""
        self._unwatch()
        self._watch(os.dup(self._socket.fileno()), self._read_backlog)

    def _read_backlog(self) -> None:
        with contextlib.suppress(BlockingIOError, ConnectionError):
            while packet := self._socket.recv(_PACKET_BYTES_MAX):
                self._backlog.append(packet)
                self._backlog_bytes += len(packet)
                if self._backlog_bytes > BACKLOG_BYTES_MAX:
                    # Processes outside of its PID namespace still write. conmon drops this user.
                    self._socket.shutdown(socket.SHUT_RD)
                    break
            self._unwatch()

    def _receive(self) -> bytes:
        """Return the next packet without waiting; b"" at the end."""
        if not self._backlog:
            return self._socket.recv(_PACKET_BYTES_MAX)
        self._backlog_bytes -= len(self._backlog[0])
        return self._backlog.popleft()

    async def _wait_for_packet(self) -> bytes:
        while True:
            try:
                return self._receive()
            except BlockingIOError, ConnectionResetError:
                # If the monitor has ended without reading all input, the kernel reports a reset
                # once, and only then gives what the monitor had sent before.
                await spawn.readable(self._socket.fileno())

    async def read(self) -> tuple[str, bytes]:
        """Return a piece of output after the name of its stream; it is empty at the end.

        conmon sends 8 KiB at once. What is there already is returned together, since each piece
        costs a user's connection more than its bytes do.
        """
        packet, self._next = self._next, b""
        packet = packet or await self._wait_for_packet()
        if not packet:
            return "stdout", b""
        pieces, size = [packet[1:]], len(packet)
        # The end and errors are found again by the next call.
        with contextlib.suppress(BlockingIOError, ConnectionError):
            while size < _PIECE_BYTES_MAX:
                self._next = self._receive()
                if self._next[:1] != packet[:1]:
                    break
                pieces.append(self._next[1:])
                size += len(self._next)
                self._next = b""
        return _STREAMS.get(packet[0], "stdout"), b"".join(pieces)

    async def write(self, data: bytes) -> None:
        """Send input to the process. If it reads none, the data is lost."""
        for start in range(0, len(data), _INPUT_BYTES_MAX):
            # The container may have ended.
            with contextlib.suppress(ConnectionError):
                part = data[start : start + _INPUT_BYTES_MAX]
                await self._loop.sock_sendall(self._socket, part)

    def end_input(self) -> None:
        """Tell the process that this user sends no more input."""
        with contextlib.suppress(OSError):
            self._socket.shutdown(socket.SHUT_WR)

    def close(self) -> None:
        """Disconnect; the process goes on."""
        self._unwatch()
        self._socket.close()


async def attach(directory: ContainerDirectory) -> MonitorConsole:
    """Connect with the monitor of a container.

    Raises:
        RuntimeFailedError: the monitor does not answer, as the container has ended.
    """
    connected = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    try:
        connected.setblocking(False)
        # The path may be longer than an address can be.
        parent = os.open(directory.path, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            await _connect(connected, f"/proc/self/fd/{parent}/{_SOCKET}")
        finally:
            os.close(parent)
        record = directory.record()
        process = None if record is None else procfs.open_pidfd(record.pid, record.pid_started)
    except (OSError, TimeoutError) as error:
        connected.close()
        raise RuntimeFailedError("cannot attach to the container: it has exited") from error
    except asyncio.CancelledError:
        connected.close()
        raise
    console = MonitorConsole(connected, process)
    if record is not None and process is None:
        console.note_exit()
    return console


async def _connect(connected: socket.socket, path: str) -> None:
    """Connect, and wait while too many others do."""
    async with asyncio.timeout(_CONNECT_SECONDS_MAX):
        while True:
            try:
                connected.connect(path)
            except BlockingIOError:
                await asyncio.sleep(_RETRY_SECONDS)
            else:
                return


def resize(directory: ContainerDirectory, rows: int, columns: int) -> None:
    """Ask the monitor to change the size of the container's terminal, if it still runs."""
    try:
        control = os.open(directory.control, os.O_WRONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    except OSError:
        return  # Nobody reads the FIFO, so the container has ended.
    try:
        os.write(control, CONTROL_RESIZE % (rows, columns))
    finally:
        os.close(control)
