"""The API sockets of tasks that have a service account.

Each such task has a socket of its own, `<run>/tasks/<task's ID>`, which is mounted into its
container. Only root can enter the directory, so a connection proves which task is calling. This
module only accepts connections; `node.workloads.taskapi` takes them to a manager.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
from collections.abc import Awaitable, Callable, Collection
from pathlib import Path

import structlog

from proto.access.taskapi import socket_path_of
from proto.errors import RuntimeFailedError, reason_of
from proto.ids import TaskID
from proto.system.machine import create_socket
from worker.api import Assignment
from worker.runtime.api import ContainerMount
from worker.runtime.remounting import remount_sockets

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

TASK_CONNECTIONS_MAX = 32
"""How many connections of one task are served. Further ones wait until one of these ends."""

_BACKLOG = 128
_RETRY_SECONDS = 0.5

Serve = Callable[[TaskID, socket.socket], Awaitable[None]]
"""Serves a task's connection until it ends; the caller closes the socket."""


class ApiSockets:
    """Listens on the sockets of this node's tasks.

    Args:
        directory: has the sockets; it is created for the first one.
        containers: the runtime's directory of containers.
        serve: gets each connection.
    """

    def __init__(self, directory: Path, containers: Path, serve: Serve) -> None:
        """Begin without sockets."""
        self._directory = directory
        self._containers = containers
        self._serve = serve
        self._listeners: dict[TaskID, asyncio.Task[None]] = {}

    def open(self, assignment: Assignment) -> ContainerMount:
        """Listen for a task, and return the mount for its container; idempotent.

        Raises:
            InvalidError: the path in the container is not valid.
            RuntimeFailedError: the socket cannot be created.
        """
        target = socket_path_of(assignment.spec.task.container.labels)
        self._listen(assignment.task.id)
        source = str(self._directory / assignment.task.id)
        return ContainerMount(type="bind", source=source, target=target, read_only=True)

    async def adopt(self, running: Collection[TaskID]) -> None:
        """Give the running tasks of an earlier daemon new sockets, and remove all other files."""
        for path in self._directory.glob("*"):
            if path.name not in running:
                _delete(path)
        for task_id in running:
            try:
                self._listen(task_id)
            except RuntimeFailedError as error:
                log.warning("api_socket_not_restored", task_id=task_id, error=error.message)
        paths = [self._directory / task_id for task_id in self._listeners]
        if paths:
            await asyncio.to_thread(remount_sockets, self._containers, paths)

    async def remove(self, task_id: TaskID) -> None:
        """End a task's connections, and delete its socket if it has one."""
        listener = self._listeners.pop(task_id, None)
        if listener is not None:
            _delete(self._directory / task_id)
            listener.cancel()
            await asyncio.wait([listener])

    async def close(self) -> None:
        """End all connections. Clients are refused until `adopt` replaces the sockets."""
        for task_id in list(self._listeners):
            await self.remove(task_id)

    def _listen(self, task_id: TaskID) -> None:
        if task_id in self._listeners:
            return
        try:
            listening = bind_socket(self._directory / task_id)
        except OSError as error:
            raise RuntimeFailedError(
                f"cannot create the task's API socket in {self._directory}: {reason_of(error)}"
            ) from error
        listener = self._listeners[task_id] = asyncio.create_task(self._accept(task_id, listening))
        listener.add_done_callback(lambda _: listening.close())

    async def _accept(self, task_id: TaskID, listening: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        slots = asyncio.Semaphore(TASK_CONNECTIONS_MAX)
        async with asyncio.TaskGroup() as connections:
            while True:
                await slots.acquire()
                try:
                    client, _ = await loop.sock_accept(listening)
                except OSError as error:  # The daemon may be out of descriptors.
                    log.warning("connections_not_accepted", task_id=task_id, error=reason_of(error))
                    slots.release()
                    await asyncio.sleep(_RETRY_SECONDS)
                    continue
                served = connections.create_task(self._served(task_id, client))
                served.add_done_callback(lambda _, ended=client: ended.close())  # type: ignore[misc]
                served.add_done_callback(lambda _: slots.release())

    async def _served(self, task_id: TaskID, client: socket.socket) -> None:
        try:
            await self._serve(task_id, client)
        except Exception:
            log.exception("api_connection_crashed", task_id=task_id)


def _delete(path: Path) -> None:
    try:
        path.unlink(missing_ok=True)
    except OSError as error:
        log.warning("api_socket_not_removed", task_id=path.name, error=reason_of(error))


def bind_socket(path: Path, mode: int = 0o666) -> socket.socket:
    """Create a listening socket, by default for every user of a container."""
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    path.unlink(missing_ok=True)
    with contextlib.ExitStack() as until_ready:
        listening = until_ready.enter_context(create_socket(socket.AF_UNIX, socket.SOCK_STREAM))
        directory = os.open(path.parent, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            # The whole path may be too long for a socket's address.
            listening.bind(f"/proc/self/fd/{directory}/{path.name}")
        finally:
            os.close(directory)
        path.chmod(mode)
        listening.listen(_BACKLOG)
        listening.setblocking(False)
        until_ready.pop_all()
    return listening
