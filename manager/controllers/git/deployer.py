"""Runs one job in a child process, which is an ordinary client with the stack's service account."""

from __future__ import annotations

import asyncio
import contextlib
import signal
import socket
from collections.abc import AsyncIterator
from pathlib import Path

import msgspec

from manager.controllers.context import Context
from manager.git.logs import Log
from proto.deployments.gitwire import CommitJob, JobOutcome
from proto.objects import StackSource
from proto.system.waiting import cancel_tasks
from worker.children import Program, end_child, start_child
from worker.execution.apisockets import bind_socket
from worker.files import tree

MEMORY_BYTES_MAX = 2 * 1024 * 1024 * 1024
SOCKET = "api.sock"

# The client must not find the configuration of root, with its proxies and credentials.
_VARIABLES = {"HOME": "/nonexistent", "DOCKER_CONFIG": "/nonexistent", "PYTHONUTF8": "1"}


async def start_deployer(module: str) -> asyncio.subprocess.Process:
    """Start a process that waits for its job."""
    program = Program(module, variables=_VARIABLES, memory_bytes=MEMORY_BYTES_MAX)
    return await start_child(program, stderr=asyncio.subprocess.PIPE)


@contextlib.asynccontextmanager
async def open_deployer(
    context: Context, source: StackSource, credential: str, directory: Path
) -> AsyncIterator[asyncio.subprocess.Process]:
    """Provide a process that waits for its job, and a new directory with its API socket."""
    await asyncio.to_thread(tree.remove, directory)
    directory.mkdir(mode=0o700, parents=True)
    async with contextlib.AsyncExitStack() as stack:
        stack.push_async_callback(asyncio.to_thread, tree.remove, directory)
        listener = stack.enter_context(bind_socket(directory / SOCKET, 0o600))
        tasks: set[asyncio.Task[None]] = set()
        tasks.add(asyncio.create_task(_accept(context, source, credential, listener, tasks)))
        stack.push_async_callback(lambda: cancel_tasks(list(tasks)))
        process = await start_deployer(context.services.find_deployer())
        stack.push_async_callback(end_child, process)
        yield process


async def _accept(
    context: Context,
    source: StackSource,
    credential: str,
    listener: socket.socket,
    tasks: set[asyncio.Task[None]],
) -> None:
    async def serve(client: socket.socket) -> None:
        with client:
            await context.services.serve_account(source.account_id, credential, client)

    while True:
        client, _ = await asyncio.get_running_loop().sock_accept(listener)
        tasks.add(task := asyncio.create_task(serve(client)))
        task.add_done_callback(tasks.discard)


async def _copy_log(stream: asyncio.StreamReader, log: Log) -> None:
    while data := await stream.read(1 << 16):
        log.feed(data)
    log.feed(b"")


async def run_job(process: asyncio.subprocess.Process, job: CommitJob, log: Log) -> JobOutcome:
    """Give the process its job, and log its output until it ends."""
    assert process.stdin is not None
    assert process.stdout is not None
    assert process.stderr is not None
    process.stdin.write(msgspec.json.encode(job))
    process.stdin.close()
    # An outcome with many warnings does not fit into its pipe.
    output, _ = await asyncio.gather(process.stdout.read(), _copy_log(process.stderr, log))
    if await process.wait() == -signal.SIGTERM:  # As when systemd stops the daemon.
        return JobOutcome(error="the deploying process was stopped", is_temporary=True)
    if process.returncode:
        return JobOutcome(
            error=f"the deploying process has ended with status {process.returncode}; its files "
            "may need more memory than it has"
        )
    return msgspec.json.decode(output, type=JobOutcome)
