"""Runs the dump or restore command of a volume in a task."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from proto.errors import RuntimeFailedError
from proto.ids import ContainerID
from proto.waiting import cancel_tasks
from worker.backups.restic import ErrorLines
from worker.backups.session import Host
from worker.runtime.api import ExecCommand, Execution

_OUTPUT_SECONDS_MAX = 2.0
"""How long to wait for the last error output, which a process left behind may keep open."""


async def run_command(
    host: Host,
    container: ContainerID,
    kind: str,
    text: str,
    transfer: Callable[[Execution], Awaitable[None]],
) -> None:
    """Run a command of the `kind` dump or restore with `sh`, while `transfer` moves its data.

    Raises:
        RuntimeFailedError: it has failed; the message has the last line of its error output.
    """
    is_restore, errors = kind == "restore", ErrorLines()
    command = await host.standalone.begin_command(
        container, ExecCommand(("sh", "-c", text), has_input=is_restore)
    )
    readers = [asyncio.create_task(errors.read(command.outputs["stderr"]))]
    if is_restore:
        readers.append(asyncio.create_task(ErrorLines().read(command.outputs["stdout"])))
    try:
        await transfer(command)
        code = await command.wait()
        await asyncio.wait(readers, timeout=_OUTPUT_SECONDS_MAX)
    finally:
        await asyncio.shield(_end_command(command, readers))
    if code:
        raise RuntimeFailedError(f"the {kind} command has exited with {code}: {errors.summarize()}")


async def _end_command(command: Execution, readers: list[asyncio.Task[None]]) -> None:
    await command.kill()
    command.close()
    await cancel_tasks(readers)
