"""Runs a user's command in a running container, connected with the user by pipes or a terminal.

crun hands over the terminal that the command has inside the container, by a socket (`console`):
it would mix what a command writes just before its end with its own messages. runc does that only
for commands that nobody waits for. So its process has one end of a pair of pseudo-terminals as its
own streams, and connects it with the terminal in the container.

Not every runtime passes on a new size, so the daemon gives it to the terminal in the container.
"""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import os
import secrets
import stat
import struct
import subprocess
import termios
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import override

import msgspec

from proto.errors import ResourceExhaustedError, RuntimeFailedError
from worker.diskspace import FULL_ERRNOS
from worker.runtime import conmon, removal
from worker.runtime.api import ContainerConfig, ExecCommand
from worker.runtime.conmon import Binaries
from worker.runtime.directory import ContainerDirectory, read_pid, write_private
from worker.runtime.exec import commands
from worker.runtime.exec.console import TerminalSocket, state_for_user
from worker.runtime.linux import spawn

BEGIN_SECONDS_MAX = 30.0
_POLL_SECONDS = 0.001
_BUFFER_BYTES = 1 << 15
# Source: pipe(7), "Pipe capacity".
_PIPE_BYTES = 1 << 16
# Source: the kernel's Documentation/admin-guide/devices.txt, "Unix98 PTY slaves".
_SLAVE_MAJORS = range(136, 144)


class _Ends(msgspec.Struct):
    """The runtime's process, and the daemon's ends of its streams that are still descriptors."""

    process: subprocess.Popen[bytes]
    outputs: dict[str, int]
    input: int | None = None
    terminal: int | None = None
    console: TerminalSocket | None = None
    messages: int | None = None


class OciExecution:
    """A user's command; see `api.Execution`."""

    def __init__(
        self, ends: _Ends, pid_file: Path, config: ContainerConfig, command: ExecCommand
    ) -> None:
        """Take over a process; `connect` has to be called next."""
        self.pid = 0
        self.input: asyncio.StreamWriter | None = None
        self.outputs: Mapping[str, asyncio.StreamReader] = {}
        self._ends = ends
        self._process = ends.process
        self._pid_file = pid_file
        self._config = config
        self._command = command
        self._reading: list[asyncio.ReadTransport] = []

    async def _get_terminal(self, console: TerminalSocket) -> None:
        """Have the terminal in the container in place of the runtime's messages, if it made one."""
        try:
            terminal = await console.terminal(self._process)
        finally:
            console.close()
        if terminal is not None:
            self._ends.messages = self._ends.outputs.pop("stdout")
            _set_size(terminal, self._command.rows, self._command.columns)
            self._ends.terminal, self._ends.input = terminal, os.dup(terminal)
            self._ends.outputs["stdout"] = os.dup(terminal)

    async def connect(self) -> None:
        """Connect the streams with the event loop."""
        if self._ends.console is not None:
            await self._get_terminal(self._ends.console)
        loop = asyncio.get_running_loop()
        outputs = {name: asyncio.StreamReader(_BUFFER_BYTES) for name in self._ends.outputs}
        for name in list(self._ends.outputs):
            reading, descriptor = _Output(outputs[name]), self._ends.outputs.pop(name)
            transport, _ = await loop.connect_read_pipe(
                _giving(reading), os.fdopen(descriptor, "rb", 0)
            )
            # asyncio allocates 256 KiB for each reading, which can cost ten times as much as the
            # reading itself.
            transport.max_size = _PIPE_BYTES  # type: ignore[attr-defined]
            self._reading.append(transport)
        self.outputs = outputs
        if self._ends.input is not None:
            descriptor, self._ends.input = self._ends.input, None
            writing = asyncio.StreamReaderProtocol(asyncio.StreamReader())
            output, _ = await loop.connect_write_pipe(
                _giving(writing), os.fdopen(descriptor, "wb", 0)
            )
            self.input = asyncio.StreamWriter(output, writing, None, loop)

    async def started(self) -> None:
        """Return when the command runs, or has run.

        Raises:
            RuntimeFailedError: it cannot be run; the message is Docker's.
        """
        # The runtime writes the file when the command runs, and nobody tells of it.
        while (pid := read_pid(self._pid_file)) is None:
            if self._process.poll() is not None:
                pid = read_pid(self._pid_file)
                break
            await asyncio.sleep(_POLL_SECONDS)
        if pid is None:
            said = bytearray().join([await output.read() for output in self.outputs.values()])
            if self._ends.messages is not None:
                # crun 1.8 reports a failure on the terminal, and 1.28 in its own output.
                os.set_blocking(self._ends.messages, False)
                spawn.read_available(self._ends.messages, said, _PIPE_BYTES)
            await self.wait()
            raise conmon.failure(said.decode(errors="replace"), self._config)
        self._close_messages()
        self.pid = pid

    def _close_messages(self) -> None:
        if self._ends.messages is not None:
            os.close(self._ends.messages)
            self._ends.messages = None

    def resize(self, rows: int, columns: int) -> None:
        """Change the size of the terminal."""
        if self._ends.terminal is not None and self._process.poll() is None:
            _set_size(self._ends.terminal, rows, columns)
            # The command may have ended, or replaced its input.
            with contextlib.suppress(OSError):
                _resize_input(self.pid, rows, columns)

    async def wait(self) -> int:
        """Return the exit code when the command has ended."""
        code = await spawn.reap(self._process)
        self._pid_file.unlink(missing_ok=True)
        if self.input is not None:
            self.input.close()
        if self._ends.terminal is not None:
            os.close(self._ends.terminal)
            self._ends.terminal = None
        return code if code >= 0 else commands.SIGNALLED - code

    async def kill(self) -> None:
        """Kill the command; the runtime's process ends with it."""
        if self._process.poll() is None:
            await commands.kill_command(read_pid(self._pid_file), self._config.id)
            await spawn.end(self._process)

    def close(self) -> None:
        """Close the streams, also those that `connect` has not come to."""
        for descriptor in (*self._ends.outputs.values(), self._ends.input):
            if descriptor is not None:
                os.close(descriptor)
        self._ends.outputs, self._ends.input = {}, None
        self._close_messages()
        for transport in self._reading:
            transport.close()
        if self.input is not None:
            self.input.close()


async def begin(
    binaries: Binaries,
    directory: ContainerDirectory,
    config: ContainerConfig,
    document: dict[str, object],
    command: ExecCommand,
    *,
    scratch: Path,
) -> OciExecution:
    """Begin a user's command and return when it runs.

    Args:
        binaries: the programs.
        directory: the container's directory.
        config: the container's config.
        document: the OCI `process` of the command.
        command: the command.
        scratch: a directory for temporary files.

    Raises:
        ResourceExhaustedError: there is no disk space for the temporary files.
        RuntimeFailedError: the command cannot be run; the message is Docker's.
    """
    file = scratch / f"exec-{secrets.token_hex(8)}"
    pid_file = file.with_suffix(".pid")
    state_copy = file.with_suffix(".state")
    has_console = command.tty and binaries.name == "crun"

    def clean_up() -> None:
        file.unlink(missing_ok=True)
        if has_console:
            removal.delete(state_copy)

    try:
        state = directory.state_directory
        root = state_for_user(state, document, state_copy) if has_console else None
        argv = commands.command_line(binaries, directory, config.id, file, pid_file, root=root)
        # Without the size, the terminal would have none until the runtime looks at ours.
        size = {"consoleSize": {"height": command.rows, "width": command.columns}}
        write_private(file, msgspec.json.encode({**document, **(size if command.tty else {})}))
        if has_console:
            ends = _with_console(argv, scratch)
        else:
            ends = _with_terminal(argv, command) if command.tty else _with_pipes(argv, command)
    except OSError as error:
        clean_up()
        if error.errno in FULL_ERRNOS:
            raise ResourceExhaustedError(f"no space left on device: {scratch} is full") from error
        raise RuntimeFailedError(f"cannot run {binaries.runtime}: {error.strerror}") from error
    # Neither crun nor runc heeds the member `oomScoreAdj` here.
    spawn.give_oom_score(ends.process, config.oom_score_adj)
    named = msgspec.structs.replace(
        config, argv=command.argv, working_dir=command.working_dir or config.working_dir
    )
    begun = OciExecution(ends, pid_file, named, command)
    try:
        async with asyncio.timeout(BEGIN_SECONDS_MAX):
            await begun.connect()
            await begun.started()
    except TimeoutError as error:
        await _given_up(begun)
        raise RuntimeFailedError(
            f"the command did not start within {BEGIN_SECONDS_MAX:g} s"
        ) from error
    except RuntimeFailedError:
        begun.close()
        raise
    except asyncio.CancelledError:
        # Before the runtime has written the command's PID, the command could not be killed, and
        # would go on without the runtime's process.
        with contextlib.suppress(TimeoutError, RuntimeFailedError):
            async with asyncio.timeout(BEGIN_SECONDS_MAX):
                await begun.started()
        await _given_up(begun)
        raise
    finally:
        clean_up()
    return begun


async def _given_up(begun: OciExecution) -> None:
    await begun.kill()
    await begun.wait()
    begun.close()


class _Output(asyncio.StreamReaderProtocol):
    @override
    def connection_lost(self, exc: Exception | None) -> None:
        """Take it for the end: a terminal whose other side was closed gives an error."""
        super().connection_lost(None)


def _with_console(argv: list[str], scratch: Path) -> _Ends:
    """Run a command whose terminal crun will hand over; until then there are only its messages."""
    console = TerminalSocket(scratch)
    try:
        reading, writing = os.pipe()
        try:
            process = _started(
                [*argv[:-1], f"--console-socket={console.path}", argv[-1]],
                *(subprocess.DEVNULL, writing, writing),
            )
        except OSError:
            os.close(reading)
            raise
        finally:
            os.close(writing)
    except OSError:
        console.close()
        raise
    return _Ends(process, {"stdout": reading}, console=console)


def _with_terminal(argv: list[str], command: ExecCommand) -> _Ends:
    ours, theirs = os.openpty()
    try:
        _set_size(ours, command.rows, command.columns)
        process = _started(argv, theirs, theirs, theirs)
    except OSError:
        os.close(ours)
        raise
    finally:
        os.close(theirs)
    return _Ends(process, {"stdout": os.dup(ours)}, os.dup(ours), ours)


def _with_pipes(argv: list[str], command: ExecCommand) -> _Ends:
    with contextlib.ExitStack() as theirs, contextlib.ExitStack() as ours:

        def pipe(own_end: int) -> tuple[int, int]:
            ends = os.pipe()
            ours.callback(os.close, ends[own_end])
            theirs.callback(os.close, ends[1 - own_end])
            return ends

        reading, writing = pipe(1) if command.has_input else (subprocess.DEVNULL, None)
        output, error = pipe(0), pipe(0)
        process = _started(argv, reading, output[1], error[1])
        ours.pop_all()
        return _Ends(process, {"stdout": output[0], "stderr": error[0]}, writing)


def _started(argv: list[str], reading: int, output: int, error: int) -> subprocess.Popen[bytes]:
    return subprocess.Popen(
        argv,
        stdin=reading,
        stdout=output,
        stderr=error,
        env=conmon.environment(),
        start_new_session=True,
    )


def _giving(protocol: asyncio.StreamReaderProtocol) -> Callable[[], asyncio.StreamReaderProtocol]:
    return lambda: protocol


def _resize_input(pid: int, rows: int, columns: int) -> None:
    """Change the size of a process's input, if that is a terminal.

    The process belongs to a container, which may have put any device there: it is only opened if
    it is a terminal's slave side.
    """
    found = os.open(f"/proc/{pid}/fd/0", os.O_PATH | os.O_CLOEXEC)
    try:
        status = os.fstat(found)
        if stat.S_ISCHR(status.st_mode) and os.major(status.st_rdev) in _SLAVE_MAJORS:
            flags = os.O_RDWR | os.O_NOCTTY | os.O_NONBLOCK | os.O_CLOEXEC
            terminal = os.open(f"/proc/self/fd/{found}", flags)
            try:
                _set_size(terminal, rows, columns)
            finally:
                os.close(terminal)
    finally:
        os.close(found)


def _set_size(terminal: int, rows: int, columns: int) -> None:
    fcntl.ioctl(terminal, termios.TIOCSWINSZ, struct.pack("HHHH", rows, columns, 0, 0))
