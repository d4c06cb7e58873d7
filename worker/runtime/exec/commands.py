"""Runs a command in a running container, with the rights of its main process, for health checks.

The command does not run under conmon: it belongs to the daemon, which waits for it. Its temporary
files are in the directory for sockets and the runtime's state, since the disk with the containers
may be full. `interactive` runs the commands of users in the same way.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import secrets
import signal
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path

import msgspec

from disk import jobthread
from proto.errors import ResourceExhaustedError, RuntimeFailedError
from proto.ids import ContainerID
from proto.system import linux
from proto.system.waiting import timeout_without_pauses
from worker.diskspace import FULL_ERRNOS
from worker.runtime import conmon, prepare
from worker.runtime.api import ContainerConfig, ExecCommand
from worker.runtime.conmon import Binaries
from worker.runtime.directory import ContainerDirectory, read_pid, write_private
from worker.runtime.exec import descendants
from worker.runtime.linux import procfs, spawn
from worker.runtime.spec import ocispec
from worker.runtime.spec.hostfacts import HostFacts

OUTPUT_BYTES_MAX = 4096
SIGNALLED = 128
_KILLED_SECONDS_MAX = 2.0
_REAP_SECONDS = 0.5


def process_document(
    command: ExecCommand, config: ContainerConfig, facts: HostFacts, root_fd: int
) -> dict[str, object]:
    """Return the OCI `process` of a command: the container's own with the command's values."""
    changed = msgspec.structs.replace(
        config,
        argv=command.argv,
        env=(*config.env, *command.env),
        user=command.user or config.user,
        working_dir=command.working_dir or config.working_dir,
        init=False,
        tty=command.tty,
        capability_add=("ALL",) if command.is_privileged else config.capability_add,
        capability_drop=() if command.is_privileged else config.capability_drop,
    )
    return ocispec.process(changed, facts, prepare.identify(changed, root_fd))


async def run(
    binaries: Binaries,
    directory: ContainerDirectory,
    config: ContainerConfig,
    document: dict[str, object],
    *,
    scratch: Path,
    timeout: float,
    members: Callable[[], Iterable[int]] = tuple,
) -> tuple[int, bytes]:
    """Run a command for `timeout` seconds at most; return its exit code and the first output.

    `scratch` is a directory for temporary files. `members` lists the container's processes.

    Raises:
        TimeoutError: the command took too long, and was killed with its children.
        ResourceExhaustedError: there is no disk space for the temporary files.
        RuntimeFailedError: the runtime cannot be started.
    """
    file = scratch / f"exec-{secrets.token_hex(8)}"
    pid_file = file.with_suffix(".pid")
    argv = command_line(binaries, directory, config.id, file, pid_file)
    running: asyncio.Task[spawn.Finished] | None = None
    try:
        write_private(file, msgspec.json.encode(document))
        # A task, so that the command's children are found before anything is killed.
        running = asyncio.create_task(
            spawn.run(
                argv,
                environment=conmon.environment(),
                output_bytes_max=OUTPUT_BYTES_MAX,
                oom_score=config.oom_score_adj,
            )
        )
        async with timeout_without_pauses(timeout):
            finished = await asyncio.shield(running)
    except OSError as error:
        if isinstance(error, TimeoutError):
            raise
        if error.errno in FULL_ERRNOS:
            raise ResourceExhaustedError(f"no space left on device: {scratch} is full") from error
        raise RuntimeFailedError(f"cannot run {binaries.runtime}: {error.strerror}") from error
    finally:
        await asyncio.shield(_clean_up(running, file, pid_file, config.id, members))
    code = finished.code
    return (code if code >= 0 else SIGNALLED - code), finished.output


async def _clean_up(
    running: asyncio.Task[spawn.Finished] | None,
    file: Path,
    pid_file: Path,
    container_id: ContainerID,
    members: Callable[[], Iterable[int]],
) -> None:
    """Kill a command that has not finished, with its children, and delete its files."""
    if running is not None and not running.done():
        if (pid := read_pid(pid_file)) is not None:
            await jobthread.begin(partial(descendants.kill_family, pid, members))
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)
    pid = read_pid(pid_file)
    file.unlink(missing_ok=True)
    pid_file.unlink(missing_ok=True)
    # If only the runtime's process is killed, the command goes on running in the container.
    await kill_command(pid, container_id)


def command_line(
    binaries: Binaries,
    directory: ContainerDirectory,
    container_id: ContainerID,
    file: Path,
    pid_file: Path,
    *,
    root: Path | None = None,
) -> list[str]:
    """Return the runtime's command line; `file` has the OCI `process`.

    `root` replaces the directory with the runtime's state.
    """
    return [
        binaries.runtime, f"--root={root or directory.state_directory.parent}", "exec",
        "--process", str(file), "--pid-file", str(pid_file), container_id,
    ]  # fmt: skip


async def kill_command(pid: int | None, container_id: ContainerID) -> None:
    """Kill a command that is still running; its cgroup proves that the PID belongs to it."""
    if pid is not None and procfs.is_in_cgroup(pid, container_id):
        started = procfs.start_time(pid)
        descriptor = None if started is None else procfs.open_pidfd(pid, started)
        if descriptor is not None:
            try:
                with contextlib.suppress(ProcessLookupError):
                    linux.pidfd_send_signal(descriptor, signal.SIGKILL)
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(_KILLED_SECONDS_MAX):
                        await spawn.readable(descriptor)
            finally:
                os.close(descriptor)
    # If a command cannot be run, the runtime may leave a process that needs a moment to end.
    procfs.reap_orphans()
    asyncio.get_running_loop().call_later(_REAP_SECONDS, procfs.reap_orphans)
