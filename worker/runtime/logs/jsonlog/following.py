"""Keeps the JSON logs of a node's containers up to date. A silent container costs nothing."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import NamedTuple

import structlog

from disk import jobthread
from proto.errors import reason_of
from proto.ids import ContainerID
from worker.runtime.api import ContainerConfig
from worker.runtime.directory import ContainerDirectory
from worker.runtime.linux.inotify import Watches
from worker.runtime.logs.jsonlog.copier import Copier

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

FINISH_SECONDS_MAX = 5.0
"""How long the removal or restart of a container waits for the rest of its log to be copied."""

_GATHER_SECONDS = 0.05
_RETRY_SECONDS = 1.0


class _Followed(NamedTuple):
    copier: Copier
    task: asyncio.Task[None]


class JsonLogs:
    """The containers of a node that have the log option `format=json`."""

    def __init__(self, watches: Watches) -> None:
        """Begin without containers."""
        self._watches = watches
        self._followed: dict[ContainerID, _Followed] = {}
        # One batch at a time: more threads would only take the interpreter from the event loop.
        self._turn = asyncio.Lock()

    def __contains__(self, container_id: ContainerID) -> bool:
        return container_id in self._followed

    def add(
        self,
        config: ContainerConfig,
        directory: ContainerDirectory,
        ended: Callable[[], Awaitable[None]],
    ) -> None:
        """Copy a container's log until `ended` has returned and nothing is left; idempotent."""
        if config.log.json is None or config.id in self._followed or not directory.has_spool:
            return
        copier = Copier(directory, config.log.json, dict(config.log.details))
        task = asyncio.create_task(self._follow(config.id, directory, copier, ended))
        self._followed[config.id] = _Followed(copier, task)

    def may_rotate(self, container_id: ContainerID) -> bool:
        """Tell whether conmon's files can be rotated without losing a line that was not copied."""
        followed = self._followed.get(container_id)
        return followed is None or followed.copier.is_in_newest()

    async def wait(self, container_id: ContainerID) -> None:
        """Wait for a limited time until the log of a container that has ended is complete."""
        if (followed := self._followed.get(container_id)) is not None:
            await asyncio.wait({followed.task}, timeout=FINISH_SECONDS_MAX)

    async def stop(self, container_id: ContainerID) -> None:
        """Stop copying; no file of the container is changed after this."""
        if (followed := self._followed.get(container_id)) is not None:
            followed.task.cancel()
            await asyncio.wait({followed.task})
            self._followed.pop(container_id, None)

    async def close(self) -> None:
        """Stop copying; the next daemon continues."""
        for container_id in list(self._followed):
            await self.stop(container_id)

    async def _follow(
        self,
        container_id: ContainerID,
        directory: ContainerDirectory,
        copier: Copier,
        ended: Callable[[], Awaitable[None]],
    ) -> None:
        changed = asyncio.Event()
        ending = asyncio.ensure_future(ended())
        ending.add_done_callback(lambda _: changed.set())
        try:
            with self._watches.watching(directory.log_directory, changed):
                await self._copy(container_id, copier, changed, ending)
        except OSError as error:
            log.warning("json_log_not_written", container_id=container_id, error=reason_of(error))
        finally:
            ending.cancel()
        del self._followed[container_id]

    async def _copy(
        self,
        container_id: ContainerID,
        copier: Copier,
        changed: asyncio.Event,
        ending: asyncio.Future[None],
    ) -> None:
        is_failing = False
        while True:
            # This is checked before reading. Otherwise the last output could be missed.
            has_ended = ending.done() and not ending.cancelled()
            changed.clear()
            try:
                has_more = await self._step(copier, has_ended=has_ended)
            except OSError as error:
                if not is_failing:
                    reason = reason_of(error)
                    log.warning("json_log_not_written", container_id=container_id, error=reason)
                is_failing = True
                await asyncio.sleep(_RETRY_SECONDS)
                continue
            is_failing = False
            if has_more and (has_ended or copier.is_behind):
                continue
            if has_ended:
                return
            await asyncio.wait({ending}, timeout=_GATHER_SECONDS)
            await changed.wait()

    async def _step(self, copier: Copier, *, has_ended: bool) -> bool:
        """Copy a batch in a thread; if this is cancelled, it still ends after the batch."""
        async with self._turn:
            running = jobthread.begin(partial(copier.step, has_ended=has_ended))
            try:
                return await asyncio.shield(running)
            except asyncio.CancelledError:
                await asyncio.gather(running, return_exceptions=True)
                raise
