"""Runs a DNS job in a child process, so that the daemon loads none of its libraries."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

import msgspec

from manager.controllers.dnsnames.messages import Job, Report
from proto.errors import InvalidError, reason_of
from proto.late import LateName
from proto.objects.certificates import DnsSettings
from proto.objects.dnsnames import DnsName
from proto.world import draw_name
from worker.children import Program, end_child, find_module, start_child

if TYPE_CHECKING:
    import manager.controllers.dnsnames.program
else:
    manager = LateName("manager")

LINE_BYTES_MAX = 256 * 1024
_PROGRAM = Program(
    find_module(manager.controllers.dnsnames.program.main), inherits_environment=True
)


async def run_job(job: Job) -> Report:
    """Do a job. If the caller is cancelled, the process ends."""
    try:
        process = await start_child(_PROGRAM, line_bytes_max=LINE_BYTES_MAX)
    except OSError as error:
        return _fail(job, f"cannot start the DNS client: {reason_of(error)}")
    assert process.stdin is not None
    assert process.stdout is not None
    try:
        async with asyncio.timeout(job.seconds_max):
            process.stdin.write(msgspec.json.encode(job) + b"\n")
            return msgspec.json.decode(await process.stdout.readuntil(), type=Report)
    except TimeoutError:
        return _fail(job, f"there was no answer within {job.seconds_max:.0f} s")
    except asyncio.IncompleteReadError, asyncio.LimitOverrunError:
        return _fail(job, "the DNS client has crashed: see the log of the leader's daemon")
    finally:
        await end_child(process)


def _fail(job: Job, error: str) -> Report:
    return Report([DnsName(name, error=error) for name in job.names])


async def try_settings(settings: DnsSettings) -> None:
    """Write a TXT value below each name, and remove it.

    Raises:
        InvalidError: that has failed.
    """
    names = dict.fromkeys(name.removeprefix("*.") for name in settings.names or [settings.zone])
    report = await run_job(Job(settings, list(names), probe=f"swarm-{draw_name(8)}"))
    if errors := dict.fromkeys(row.error for row in report.names if row.error):
        raise InvalidError(f"the proxy was not changed: {'; '.join(errors)}")
