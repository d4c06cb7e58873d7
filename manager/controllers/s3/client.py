"""Runs operations on a bucket in a child process, which exists only while it is used.

So the daemon never loads botocore, and a bucket that hangs holds none of its threads.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
from collections.abc import Callable
from typing import TYPE_CHECKING

import msgspec
import structlog
from msgspec.structs import replace
from yarl import URL

from manager.controllers.s3.calls import Call, Download, Operation, Put, Result, Upload
from proto.errors import ResourceExhaustedError, UnavailableError, reason_of
from proto.late import LateName
from proto.objects.storage import Bucket
from worker.children import (
    Program,
    end_child,
    find_module,
    kill_child,
    start_child,
)
from worker.images.distribution.proxies import proxy_for

if TYPE_CHECKING:
    import manager.controllers.s3.child
else:
    manager = LateName("manager")

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

IDLE_SECONDS_MAX = 60.0
"""How long the process stays after its last call."""

TRANSFERS_MAX = 8
"""How many blobs a manager uploads or downloads at once; as many other calls run beside them."""

_LINE_BYTES_MAX = 8 << 20
_PROGRAM = Program(
    find_module(manager.controllers.s3.child.main),
    variables={"HOME": "/nonexistent", "AWS_EC2_METADATA_DISABLED": "true"},
)


def bucket_error(bucket: Bucket, reason: str) -> UnavailableError:
    """Return the error for an operation that has failed."""
    return UnavailableError(f"cannot use the bucket {bucket.name} at {bucket.endpoint}: {reason}")


class _Child:
    """One process, and the calls that wait for it."""

    def __init__(self, process: asyncio.subprocess.Process) -> None:
        self.process = process
        self.waiting: dict[int, asyncio.Queue[Result]] = {}
        self.is_open = True
        self.reading = asyncio.create_task(self._read())

    def send(self, call: Call) -> None:
        assert self.process.stdin is not None
        if self.is_open:
            self.process.stdin.write(msgspec.json.encode(call) + b"\n")

    async def _read(self) -> None:
        assert self.process.stdout is not None
        try:
            while line := await self._next_line(self.process.stdout):
                result = msgspec.json.decode(line, type=Result)
                waiter = self.waiting.get(result.number)
                if waiter is not None:
                    waiter.put_nowait(result)
        except ValueError as error:
            log.warning("s3_process_failed", error=reason_of(error))
        finally:
            self.is_open = False
            for waiter in self.waiting.values():
                waiter.put_nowait(Result(failure="unavailable", text="the S3 client has exited"))
            await end_child(self.process)

    async def _next_line(self, output: asyncio.StreamReader) -> bytes:
        """Return the next result; b"" if the process has ended or is idle."""
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(IDLE_SECONDS_MAX):
                    return await output.readline()
            if not self.waiting:
                return b""


class S3Client:
    """The daemon's end of the S3 process."""

    def __init__(self) -> None:
        """Begin without a process."""
        self._child: _Child | None = None
        self._starting = asyncio.Lock()
        self._numbers = itertools.count(1)
        self._transfers = asyncio.Semaphore(TRANSFERS_MAX)
        self._others = asyncio.Semaphore(TRANSFERS_MAX)

    async def close(self) -> None:
        """End the process; calls that wait for it fail."""
        child, self._child = self._child, None
        if child is not None:
            kill_child(child.process)
            await asyncio.wait([child.reading])

    async def _running(self) -> _Child:
        async with self._starting:
            if self._child is None or not self._child.is_open:
                await self.close()
                self._child = _Child(await start_child(_PROGRAM, line_bytes_max=_LINE_BYTES_MAX))
            return self._child

    async def _call(self, call: Call, report: Callable[[], None]) -> Result:
        endpoint = call.bucket.endpoint or f"https://s3.{call.bucket.region}.amazonaws.com"
        proxy = str(proxy_for(URL(endpoint), os.environ) or "")
        # Reads of ranges count as other calls, so that a restore does not wait for backups.
        is_transfer = isinstance(call.operation, Upload | Download | Put)
        async with self._transfers if is_transfer else self._others:
            try:
                child = await self._running()
            except OSError as error:
                return Result(failure="unavailable", text=f"no S3 client: {reason_of(error)}")
            number, pieces = next(self._numbers), []
            results = child.waiting[number] = asyncio.Queue[Result]()
            child.send(replace(call, number=number, proxy=proxy))
            try:
                while (result := await results.get()).is_partial:
                    pieces.append(result.data)
                    report()
            except asyncio.CancelledError:
                child.send(Call(number))
                raise
            finally:
                del child.waiting[number]
        return replace(result, data=b"".join(pieces))

    async def run_patiently(
        self, bucket: Bucket, operation: Operation, report: Callable[[], None]
    ) -> Result:
        """Run an operation with long timeouts, and `report` its progress. A failure is a result."""
        return await self._call(Call(0, operation, bucket, is_patient=True), report)

    async def run(self, bucket: Bucket, operation: Operation, *, is_quick: bool = False) -> Result:
        """Run an operation. That an object is missing or damaged is a result, and no error.

        Raises:
            UnavailableError: the bucket cannot be reached, or has refused the request.
            ResourceExhaustedError: this node's disk is full.
        """
        result = await self._call(Call(0, operation, bucket, is_quick=is_quick), lambda: None)
        if result.failure == "disk full":
            raise ResourceExhaustedError("no space left on device for a blob from the bucket")
        if result.failure == "unavailable":
            raise bucket_error(bucket, result.text)
        return result

    async def require(
        self, bucket: Bucket, operation: Operation, *, is_quick: bool = False
    ) -> Result:
        """Run an operation for which "not found" is an error too."""
        result = await self.run(bucket, operation, is_quick=is_quick)
        if result.failure:
            raise bucket_error(bucket, result.text)
        return result
