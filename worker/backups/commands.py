"""Runs a command for a volume in a task: a dump, restore, check, query or replay."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable
from functools import partial

from disk import jobthread
from proto.errors import RuntimeFailedError
from proto.ids import ContainerID
from proto.system.waiting import cancel_tasks
from worker.backups.activity import (
    watch_processes,
)
from worker.backups.restic import ErrorLines
from worker.backups.session import Host
from worker.runtime.api import ExecCommand, Execution
from worker.runtime.exec.descendants import kill_family, list_family

_OUTPUT_SECONDS_MAX = 2.0
"""How long to wait for the last error output, which a process left behind may keep open."""
_OUTPUT_BYTES_MAX = 1 << 16
_BESIDE_APPLICATION = frozenset({"dump", "query"})
_PIPE = re.compile(r"(?<!\|)\|(?!\|)")
_WITH_PIPEFAIL = (
    'if (set -o pipefail) 2>/dev/null; then exec sh -c "set -o pipefail; $1"; fi; '
    'if command -v bash >/dev/null; then exec bash --posix -o pipefail -c "$1"; fi; '
    'echo "this image has no shell with pipefail, so a failure in a pipe would go unnoticed: '
    'write to a file instead of a pipe" >&2; exit 2'
)
"""The dash of Debian 12 and Ubuntu 24.04 lacks the option, but their images have bash."""


def build_argv(kind: str, text: str) -> tuple[str, ...]:
    """Return the process of a command. A dump fails if any command of a pipe does."""
    is_piped = kind == "dump" and _PIPE.search(text)
    return ("sh", "-c", _WITH_PIPEFAIL, "sh", text) if is_piped else ("sh", "-c", text)


async def run_command(
    host: Host,
    container: ContainerID,
    kind: str,
    text: str,
    transfer: Callable[[Execution], Awaitable[None]],
    *,
    user: str = "",
) -> None:
    """Run a command with `sh`, while `transfer` moves its data.

    Raises:
        RuntimeFailedError: it has failed; the message has the last line of its error output.
    """
    is_restore, errors = kind == "restore", ErrorLines()
    command = await host.standalone.begin_command(
        container, ExecCommand(build_argv(kind, text), user=user, has_input=is_restore)
    )
    readers = [asyncio.create_task(errors.read(command.outputs["stderr"]))]
    if kind in {"restore", "check"}:  # Checkers report what they find on either output.
        output = ErrorLines() if is_restore else errors
        readers.append(asyncio.create_task(output.read(command.outputs["stdout"])))

    async def list_workers() -> list[int]:
        members = await host.standalone.runtime.processes(container)
        return list_family(command.pid, members) if kind in _BESIDE_APPLICATION else members

    watching, code = asyncio.create_task(watch_processes(list_workers)), None
    try:
        await transfer(command)
        code = await command.wait()
        await asyncio.wait(readers, timeout=_OUTPUT_SECONDS_MAX)
    finally:
        tasks = [*readers, watching]
        await asyncio.shield(_end_command(host, container, command, tasks, is_cut=code is None))
    if code:
        raise RuntimeFailedError(f"the {kind} command has exited with {code}: {errors.summarize()}")


async def read_output(
    host: Host, container: ContainerID, kind: str, text: str, user: str = ""
) -> str:
    """Return the end of what a command prints; raises as `run_command`."""
    output = b""

    async def read(command: Execution) -> None:
        nonlocal output
        while piece := await command.outputs["stdout"].read(_OUTPUT_BYTES_MAX):
            output = (output + piece)[-_OUTPUT_BYTES_MAX:]

    await run_command(host, container, kind, text, read, user=user)
    return output.decode(errors="replace")


async def _end_command(
    host: Host,
    container: ContainerID,
    command: Execution,
    tasks: list[asyncio.Task[None]],
    *,
    is_cut: bool,
) -> None:
    loop, runtime = asyncio.get_running_loop(), host.standalone.runtime

    def list_members() -> list[int]:
        return asyncio.run_coroutine_threadsafe(runtime.processes(container), loop).result()

    if is_cut:  # The shell's children would keep their locks in the database.
        await jobthread.begin(partial(kill_family, command.pid, list_members))
    await command.kill()
    command.close()
    await cancel_tasks(tasks)
