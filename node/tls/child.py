"""Runs an ACME job in a child process, so that the daemon loads none of its libraries."""

from __future__ import annotations

import asyncio
import contextlib
import sys
from collections.abc import Awaitable, Callable
from pathlib import Path

import msgspec
import structlog

from node.tls.messages import Failed, Job, Message, Ordered, Result, Warned
from proto.errors import reason_of
from proto.text import printable

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

LINE_BYTES_MAX = 256 * 1024
EXIT_SECONDS_MAX = 5.0

_PACKAGES = Path(__file__).parents[2]
_PROGRAM = "import sys; sys.path.append(sys.argv[1]); from node.tls.program import main; main()"


async def run_job(job: Job, store_order: Callable[[Ordered], Awaitable[None]]) -> Result:
    """Do a job. If the caller is cancelled, the process ends, and so does a hook that it runs."""
    try:
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-P", "-c", _PROGRAM, str(_PACKAGES)),
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            limit=LINE_BYTES_MAX,
            start_new_session=True,
        )
    except OSError as error:
        return Failed(f"cannot start the ACME client: {reason_of(error)}")
    try:
        async with asyncio.timeout(job.seconds_max):
            return await _exchange(process, job, store_order)
    except TimeoutError:
        return Failed(f"it took more than {job.seconds_max:.0f} s")
    finally:
        await _end(process)


async def _exchange(
    process: asyncio.subprocess.Process, job: Job, store_order: Callable[[Ordered], Awaitable[None]]
) -> Result:
    assert process.stdin is not None
    assert process.stdout is not None
    process.stdin.write(msgspec.json.encode(job) + b"\n")
    while True:
        try:
            line = await process.stdout.readuntil()
        except asyncio.IncompleteReadError:
            return Failed("the ACME client has crashed: see the log of the leader's daemon")
        except asyncio.LimitOverrunError:
            return Failed(f"the ACME server has sent more than {LINE_BYTES_MAX} bytes")
        message: Message = msgspec.json.decode(line, type=Message)
        if isinstance(message, Ordered):
            await store_order(message)
            process.stdin.write(b"\n")
        elif isinstance(message, Warned):
            log.warning("dns_record_not_removed", error=printable(message.message))
        else:
            return message


async def _end(process: asyncio.subprocess.Process) -> None:
    assert process.stdin is not None
    process.stdin.close()  # At that, the child kills its process group.
    try:
        async with asyncio.timeout(EXIT_SECONDS_MAX):
            await process.communicate()
    except TimeoutError:
        with contextlib.suppress(ProcessLookupError):
            process.kill()
        await process.wait()
