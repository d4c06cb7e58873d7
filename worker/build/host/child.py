"""One builder process, from its start until everything that it has left is removed."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import subprocess
from pathlib import Path

import msgspec
import structlog

from proto.errors import RuntimeFailedError, SwarmError, reason_of
from proto.system.waiting import until_first
from worker.build.channel import serve_calls
from worker.build.daemon import Daemon
from worker.build.host import cgroup
from worker.build.host.service import HostService
from worker.build.settings import BuilderSettings
from worker.build.workdir import empty_temporary
from worker.children import (
    Program,
    kill_child,
    spawn_child,
)
from worker.files import tree
from worker.images.work import to_the_end
from worker.runtime.api import ConsoleRuntime
from worker.runtime.linux import cgroups, spawn
from worker.standalone.containers import StandaloneContainers

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

STOP_SECONDS_MAX = 5.0
"""How long the process may take to store its cache's index before it is killed."""
NICENESS = 10
_BACKLOG = 512


class BuilderChild:
    """Runs the process, and answers its calls."""

    def __init__(self, daemon: Daemon, standalone: StandaloneContainers) -> None:
        """Begin without a process."""
        self._settings = daemon.settings
        self._runtime = standalone.runtime
        self._service = HostService(daemon, standalone)
        self._stopping = asyncio.Event()
        self._life: asyncio.Task[None] | None = None

    @property
    def is_running(self) -> bool:
        """Whether the process takes connections."""
        return self._life is not None and not self._stopping.is_set()

    async def start(self, program: str) -> None:
        """Start the process. Connections to its socket wait until it is ready.

        Raises:
            RuntimeFailedError: it cannot be started.
        """
        await to_the_end(self._start(program))

    async def _start(self, program: str) -> None:
        ours, theirs = socket.socketpair()
        try:
            with theirs:
                process = await asyncio.to_thread(_spawn, self._settings, program, theirs)
        except OSError as error:
            ours.close()
            await remove_leftovers(self._settings, self._runtime)
            raise RuntimeFailedError(f"cannot start the builder: {reason_of(error)}") from error
        log.info("builder_started", pid=process.pid)
        self._life = asyncio.create_task(self._run(process, ours))

    async def stop(self) -> None:
        """End the process, and wait until nothing is left of it."""
        self._stopping.set()
        if self._life is not None:
            await asyncio.shield(self._life)

    async def _run(self, process: subprocess.Popen[bytes], connection: socket.socket) -> None:
        await until_first(serve_calls(connection, self._service.handle), self._stopping.wait())
        is_expected = self._stopping.is_set()
        self._stopping.set()
        connection.close()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(STOP_SECONDS_MAX):
                await spawn.reap(process)
        kill_child(process)
        await spawn.end(process)
        await self._service.close()
        await remove_leftovers(self._settings, self._runtime)
        if is_expected:
            log.info("builder_stopped")
        else:
            log.warning("builder_exited", code=process.returncode)


def _own_directories(settings: BuilderSettings) -> tuple[Path, ...]:
    return settings.work_dir, settings.scratch_dir, settings.cache_dir, settings.contexts_dir


def _spawn(
    settings: BuilderSettings, program: str, channel: socket.socket
) -> subprocess.Popen[bytes]:
    for directory in (
        Path(settings.run_dir),
        Path(settings.state_dir),
        *_own_directories(settings),
    ):
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    settings.socket.unlink(missing_ok=True)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(settings.socket))
        listener.listen(_BACKLOG)
        descriptors = (channel.fileno(), listener.fileno())
        process = spawn_child(
            Program(program, inherits_environment=True, niceness=NICENESS),
            [*map(str, descriptors), msgspec.json.encode(settings).decode()],
            descriptors,
        )
    try:
        cgroup.confine(settings, process.pid)
    except OSError:
        process.kill()
        process.wait()
        raise
    return process


async def remove_leftovers(settings: BuilderSettings, runtime: ConsoleRuntime) -> None:
    """Remove the processes, containers, cgroups, mounts and temporary files of a builder.

    The run directory goes last, since it tells the next daemon that something is left.
    """

    def remove_rest() -> None:
        cgroups.remove(cgroups.detect(), settings.cgroup)
        empty_temporary(settings)
        tree.remove(settings.run_dir)

    try:
        for container_id in runtime.containers_below(settings.steps_cgroup):
            await runtime.remove(container_id)
        await asyncio.to_thread(remove_rest)
    except (SwarmError, OSError) as error:
        log.warning("build_leftovers_not_removed", error=reason_of(error))
