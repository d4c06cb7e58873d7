"""Lets the task of `swarm run` have a process only while its client is connected.

A task has one client, which is connected before the process starts, and so misses no output. The
node needs no manager to end it. Nothing is stored: a daemon that restarts has lost the client.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial

from proto.errors import ConflictError, RuntimeFailedError
from proto.ids import TaskID, container_id_of
from proto.services.runwire import SILENCE_SECONDS_MAX
from worker.runtime.api import ConsoleRuntime, ContainerConsole

_LOOK_SECONDS = 0.25


class RunSession:
    """The connection of a client with its task.

    Attributes:
        console: the streams of the process, from the client's arrival.
        resize: gives its terminal other rows and columns.
        outcome: the exit code, or why there is none.
    """

    console: ContainerConsole
    resize: Callable[[int, int], Awaitable[None]]

    def __init__(self) -> None:
        """Begin without a client."""
        self.outcome: asyncio.Future[int | str] = asyncio.get_running_loop().create_future()
        self.is_claimed = False
        self.has_client, self.is_deserted = asyncio.Event(), asyncio.Event()


class RunSessions:
    """The sessions of this node's runs, from the start of each task to its end."""

    def __init__(self) -> None:
        """Begin without any."""
        self._sessions: dict[TaskID, RunSession] = {}

    async def await_client(self, task_id: TaskID, is_wanted: Callable[[], bool]) -> None:
        """Return when the process may start.

        Raises:
            RuntimeFailedError: the client has not come, or the task is to stop.
        """
        session = self._sessions[task_id] = RunSession()
        for _ in range(int(SILENCE_SECONDS_MAX / _LOOK_SECONDS)):
            if not is_wanted():
                raise RuntimeFailedError("it was stopped before its client had connected")
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(session.has_client.wait(), _LOOK_SECONDS)
                return
        raise RuntimeFailedError(f"its client has not connected in {SILENCE_SECONDS_MAX:.0f} s")

    @contextlib.asynccontextmanager
    async def attach(self, task_id: TaskID, runtime: ConsoleRuntime) -> AsyncIterator[RunSession]:
        """Connect the client, which then sets `has_client`; afterwards the process is stopped.

        Raises:
            ConflictError: the task does not wait for a client.
        """
        session = self._sessions.get(task_id)
        if session is None or session.is_claimed:
            raise ConflictError(f"task {task_id} is not waiting for a client of swarm run")
        session.is_claimed = True
        try:
            session.resize = partial(runtime.resize, container_id_of(task_id))
            session.console = await runtime.attach(container_id_of(task_id))
            with contextlib.closing(session.console):
                yield session
        finally:
            session.is_deserted.set()

    async def until_deserted(self, task_id: TaskID) -> None:
        """Return when a task has no client."""
        if (session := self._sessions.get(task_id)) is not None:
            await session.is_deserted.wait()

    def finish(self, task_id: TaskID, outcome: int | str) -> None:
        """Give the client the exit code, or the reason why there is none."""
        if (session := self._sessions.pop(task_id, None)) is not None:
            session.outcome.set_result(outcome)
