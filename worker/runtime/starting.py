"""Starts created containers with the runtime's `start` command, and records that they were started.

The record is the container's `started` file, so that reading a state runs no program. The file is
missing if a daemon was killed during the start, or if an earlier version started the container.
The runtime's `state` command then decides, unless the process has executed its program: after a
`start` that was killed halfway the runtime reports "created", and another `start` never returns.

Source: OCI runtime-spec, runtime.md ("State", "Start"); crun(1); runc-start(8), runc-state(8).
"""

from __future__ import annotations

import asyncio

import msgspec
import structlog

from proto.errors import RuntimeFailedError, reason_of
from worker.runtime import conmon
from worker.runtime.api import ContainerConfig
from worker.runtime.conmon import Binaries
from worker.runtime.directory import ContainerDirectory, ProcessRecord
from worker.runtime.linux import procfs, spawn

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

_STATE_SECONDS_MAX = 10.0
# A `start` that is killed halfway leaves a container whose state the runtime reports wrongly.
_CANCEL_GRACE_SECONDS = 1.0
# The output of `state` includes the annotations, and so the compiled seccomp filter.
_OUTPUT_BYTES_MAX = 1 << 20


class _State(msgspec.Struct, frozen=True):
    status: str


async def start(
    binaries: Binaries,
    directory: ContainerDirectory,
    config: ContainerConfig,
    record: ProcessRecord,
) -> None:
    """Let a created container execute its program; succeed if it already does.

    Raises:
        RuntimeFailedError: the process has exited before its start, or the runtime has failed.
    """
    if has_started(record):
        return
    try:
        finished = await _run_with_grace(binaries, directory, "start")
    except OSError as error:
        raise RuntimeFailedError(f"cannot run {binaries.name}: {reason_of(error)}") from error
    if finished.code == 0 or has_started(record):
        return
    if procfs.start_time(record.pid) != record.pid_started:
        raise RuntimeFailedError("cannot start an already stopped container")
    if await status(binaries, directory) not in {"running", "paused"}:
        raise conmon.failure(
            directory.redact_text(finished.output.decode(errors="replace")), config
        )


def has_started(record: ProcessRecord | None) -> bool:
    """Tell whether the process that the runtime has forked has executed the container's program."""
    return record is not None and procfs.has_executed(record.pid, record.pid_started)


async def status(binaries: Binaries, directory: ContainerDirectory) -> str | None:
    """Return the status that the runtime reports, such as "created"; None if it reports none."""
    try:
        async with asyncio.timeout(_STATE_SECONDS_MAX):
            finished = await _run(binaries, directory, "state")
    except TimeoutError:
        reason = f"no response within {_STATE_SECONDS_MAX:g} s"
    except OSError as error:
        reason = reason_of(error)
    else:
        # Warnings may precede the JSON document.
        _, brace, rest = finished.output.partition(b"{")
        try:
            return msgspec.json.decode(brace + rest, type=_State).status
        except msgspec.DecodeError:
            reason = finished.output.decode(errors="replace").strip().partition("\n")[0]
    log.warning("container_status_not_read", container_id=directory.path.name, error=reason)
    return None


async def _run(binaries: Binaries, directory: ContainerDirectory, command: str) -> spawn.Finished:
    root = f"--root={directory.state_directory.parent}"
    return await spawn.run(
        [binaries.runtime, root, command, directory.path.name],
        environment=conmon.environment(),
        output_bytes_max=_OUTPUT_BYTES_MAX,
    )


async def _run_with_grace(
    binaries: Binaries, directory: ContainerDirectory, command: str
) -> spawn.Finished:
    """Run a command; if the caller is cancelled, give it a grace period before it is killed."""
    task = asyncio.create_task(_run(binaries, directory, command))
    try:
        return await asyncio.shield(task)
    except asyncio.CancelledError:
        timer = asyncio.get_running_loop().call_later(_CANCEL_GRACE_SECONDS, task.cancel)
        await asyncio.wait([task])
        timer.cancel()
        raise
