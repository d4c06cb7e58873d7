"""Keeps the commands that users run in containers, and connects users with them.

Clients create a command, start it, and ask for its exit code afterwards. All of this is lost when
the daemon ends, and so are running commands.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections.abc import Awaitable, Callable, Collection

import msgspec
import structlog
from aiohttp import web

from engine.http.terminals.detachkeys import DEFAULT_KEYS, KeyScanner
from engine.http.transport.frames import frame
from engine.http.transport.takeover import Conversation
from proto.errors import ConflictError, NotFoundError, ResourceExhaustedError, SwarmError
from proto.ids import ContainerID
from proto.system.pacing import Pace
from worker.runtime.api import ExecCommand, Execution

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

COMMANDS_MAX, ACCOUNT_COMMANDS_MAX = 1000, 250
_HALF = 32
_READ_BYTES = 1 << 15
# Programs that a command has left in the background may keep its outputs open for ever.
_SILENT_SECONDS = 0.5
_LOOK_SECONDS = 2.0
_NOT_FOUND, _NOT_RUNNABLE, _KILLED = 127, 126, 137

Begin = Callable[[ContainerID, ExecCommand], Awaitable[Execution]]


def new_command_id(container_id: ContainerID, rng: random.Random) -> str:
    """Draw an ID for a command; its first half is that of its container's.

    So a manager knows to which node a request for the command belongs.
    """
    return f"{container_id[:_HALF]}{rng.getrandbits(4 * _HALF):0{_HALF}x}"


def container_of_command(command_id: str) -> str:
    """Return the beginning of the ID of a command's container."""
    return command_id[:_HALF]


class CommandUser(msgspec.Struct):
    """A user who is connected with a command.

    Attributes:
        streams: the connection.
        has_frames: whether what is written to it has headers that name the stream.
        outputs: the streams that the user wants.
        is_gone: whether the user has left, or the connection is broken.
    """

    streams: Conversation
    has_frames: bool
    outputs: frozenset[str]
    is_gone: bool = False


class CommandRecord:
    """A command that a client has created.

    Attributes:
        id: its ID.
        container_id: the container in which it runs.
        command: the command.
        detach_keys: what its user presses in a terminal to leave it.
        outputs: the streams that its user wants, of `stdout` and `stderr`.
        execution: the running command; None before and after.
        exit_code: None until it has ended.
        pid: its PID in the daemon's PID namespace; 0 before it has begun.
        account_id: the account that has created it; "" for a caller without one.
    """

    def __init__(
        self,
        id_: str,
        container_id: ContainerID,
        command: ExecCommand,
        *,
        detach_keys: bytes = DEFAULT_KEYS,
        outputs: frozenset[str] = frozenset({"stdout", "stderr"}),
        pace: Pace | None = None,
    ) -> None:
        """Begin with a command that was not started; `pace` is what it shares with others."""
        self.id = id_
        self.container_id = container_id
        self.command = command
        self.execution: Execution | None = None
        self.exit_code: int | None = None
        self.pid = 0
        self.account_id = ""
        self.detach_keys = detach_keys
        self.outputs = outputs
        self._is_started = False
        self._pace = pace or Pace()
        self._left = asyncio.Event()

    @property
    def is_running(self) -> bool:
        """Whether the command was started and has not ended."""
        return self._is_started and self.exit_code is None

    def resize(self, rows: int, columns: int) -> None:
        """Change the size of the command's terminal, also before it has begun."""
        self.command = msgspec.structs.replace(self.command, rows=rows, columns=columns)
        if self.execution is not None:
            self.execution.resize(rows, columns)

    def claim(self) -> None:
        """Take the right to start the command, which only one client gets.

        Raises:
            ConflictError: it was started before.
        """
        if self._is_started:
            state = "is already running" if self.exit_code is None else "has already run"
            raise ConflictError(f"Exec command {self.id} {state}")
        self._is_started = True

    def give_up(self) -> None:
        """Note that the command never begins, if it has not: its client went before that."""
        if self.execution is None and self.exit_code is None:
            self.exit_code = _NOT_RUNNABLE

    async def begin(self, begin: Begin) -> None:
        """Begin the command; `finish` has to be called next.

        Raises:
            SwarmError: it cannot be run; `exit_code` is that of a shell.
        """
        asked = self.command
        try:
            self.execution = await begin(self.container_id, asked)
        except SwarmError as error:
            is_missing = "not found" in error.message or "no such file" in error.message
            self.exit_code = _NOT_FOUND if is_missing else _NOT_RUNNABLE
            raise
        except BaseException:
            self.exit_code = _NOT_RUNNABLE
            raise
        self.pid = self.execution.pid
        if self.command is not asked:  # The client has changed the size of its terminal meanwhile.
            self.execution.resize(self.command.rows, self.command.columns)

    async def until_left(self, running: asyncio.Task[None]) -> None:
        """Wait for the end of `finish`, or until the user has pressed the keys to leave."""
        leaving = asyncio.create_task(self._left.wait())
        try:
            await asyncio.wait({running, leaving}, return_when=asyncio.FIRST_COMPLETED)
        finally:
            leaving.cancel()
        if running.done():
            running.result()

    async def finish(self, user: CommandUser | None = None) -> None:
        """Return when the command has ended, connected with a user until then if there is one.

        When this is cancelled, the command is killed.
        """
        execution, code = self.execution, None
        assert execution is not None
        try:
            scanner = KeyScanner(self.detach_keys) if self.command.tty else None
            code = await _CommandStreams(
                execution, user, scanner, self._left, self._pace
            ).until_over()
        finally:
            try:
                if code is None:
                    await execution.kill()
                    code = await execution.wait()
            finally:
                self.exit_code = _KILLED if code is None else code
                self.execution = None
                execution.close()


class Commands:
    """The commands that clients have created."""

    def __init__(self) -> None:
        """Begin without commands."""
        self._records: dict[str, CommandRecord] = {}

    def add(self, record: CommandRecord) -> None:
        """Keep a command, and forget the oldest one that does not run; first the account's own.

        Raises:
            ResourceExhaustedError: too many commands are running.
        """
        own = [row for row in self._records.values() if row.account_id == record.account_id]
        if record.account_id and len(own) >= ACCOUNT_COMMANDS_MAX:
            self._forget_oldest(own)
        elif len(self._records) >= COMMANDS_MAX:
            self._forget_oldest(self._records.values())
        self._records[record.id] = record

    def _forget_oldest(self, records: Collection[CommandRecord]) -> None:
        oldest = next((row.id for row in records if not row.is_running), None)
        if oldest is None:
            raise ResourceExhaustedError(f"{len(records)} exec commands are already running")
        del self._records[oldest]

    def running_in(self, container_id: ContainerID) -> list[str]:
        """Return the IDs of the commands that run in a container."""
        found = self._records.values()
        return [one.id for one in found if one.container_id == container_id and one.is_running]

    def get(self, id_: str) -> CommandRecord:
        """Return a command.

        Raises:
            NotFoundError: there is none with this ID.
        """
        found = self._records.get(id_)
        if found is None:
            raise NotFoundError("exec instance", id_, f"No such exec instance: {id_}")
        return found


COMMANDS: web.AppKey[Commands] = web.AppKey("commands", Commands)


class _CommandStreams:
    """Copies between a user and a command, until the command has ended."""

    def __init__(
        self,
        execution: Execution,
        user: CommandUser | None,
        scanner: KeyScanner | None,
        left: asyncio.Event,
        pace: Pace,
    ) -> None:
        """Begin without copying; `scanner` is for a terminal, and `left` is set by its keys."""
        self._execution = execution
        self._user = user
        self._scanner = scanner
        self._left = left
        self._pace = pace
        self._copied = 0
        self._sending = 0

    async def until_over(self) -> int:
        """Return the exit code; all output of the command itself has been sent then."""
        outputs = {asyncio.create_task(self._send(name)) for name in self._execution.outputs}
        others = {asyncio.create_task(self._receive()), asyncio.create_task(self._look())}
        try:
            code = await self._execution.wait()
            while outputs:
                before = self._copied
                _, outputs = await asyncio.wait(outputs, timeout=_SILENT_SECONDS)
                if before == self._copied and not self._sending:
                    break
            return code
        finally:
            for task in (*outputs, *others):
                task.cancel()
            await asyncio.gather(*outputs, *others, return_exceptions=True)

    async def _send(self, name: str) -> None:
        """Send an output to the user. After the user has gone, it is read all the same."""
        output, user = self._execution.outputs[name], self._user
        while data := await output.read(_READ_BYTES):
            self._copied += len(data)
            self._sending += 1
            try:
                await self._pace.turn()
                if user is not None and not user.is_gone and name in user.outputs:
                    await user.streams.begun()
                    user.streams.output.write(frame(name, data) if user.has_frames else data)
                    await user.streams.output.drain()
            except ConnectionError:
                assert user is not None, "only writing to a user raises this"
                user.is_gone = True
            finally:
                self._sending -= 1

    async def _receive(self) -> None:
        """Send the user's input to the command, until the user leaves it."""
        writer, user = self._execution.input, self._user
        if user is None or writer is None:
            return
        with contextlib.suppress(ConnectionError):
            while data := await user.streams.input.read(_READ_BYTES):
                is_left = False
                if self._scanner is not None:
                    data, is_left = self._scanner.take(data)
                writer.write(data)
                await writer.drain()
                if is_left:
                    user.is_gone = True
                    self._left.set()
                    return
        # Also if the connection has broken: a command that waits for input would wait for ever.
        if self._scanner is None:
            writer.close()

    async def _look(self) -> None:
        """Let a command in a terminal go on alone when its user has gone.

        The stock client looks for the keys itself, and only closes the connection.
        """
        user = self._user
        while user is not None and self._scanner is not None:
            await asyncio.sleep(_LOOK_SECONDS)
            if self._left.is_set():
                return
            if user.streams.is_over:
                user.is_gone = True
                self._left.set()
