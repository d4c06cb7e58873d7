"""Sends the output of containers to log servers, from the files that the node keeps of it anyway.

A container never waits for a log server, and no line is lost while one is away, unless the node's
files are rotated meanwhile. How far the output has been sent is written to the container's
directory, so that the next daemon goes on there; after a crash it may repeat the last second.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
from collections.abc import AsyncGenerator, Callable, Sequence
from pathlib import Path

import msgspec
import structlog

from proto.containers.logtargets import LogTarget
from proto.errors import SwarmError, reason_of
from proto.ids import ContainerID
from proto.sessions.logs import LogOptions, LogRecord
from proto.system.backoff import Backoff
from worker.runtime.api import ContainerConfig
from worker.runtime.directory import ContainerDirectory
from worker.runtime.logs.servers.connections import LogConnection, connect
lazy from worker.runtime.logs.servers.messages import LogSource, Writer, writer_of

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

RETRY_SECONDS, RETRY_SECONDS_MAX = 1.0, 30.0
FINISH_SECONDS_MAX = 5.0
_SAVE_SECONDS = 1.0
_BATCH_MAX = 500
# Its name begins as those of the log's files, which stay when a container is started again.
_FILE = "log.sent"

Reading = Callable[[LogOptions], AsyncGenerator[LogRecord]]


class Progress(msgspec.Struct, frozen=True):
    """How far the output has been sent: up to a time, and how many lines have just that time."""

    time_ns: int = 0
    count: int = 0
    is_whole: bool = False

    def after(self, records: Sequence[LogRecord]) -> Progress:
        """Return the progress when these lines have been sent as well."""
        time_ns, count = self.time_ns, self.count
        for record in records:
            # A line of the other stream may be a little older than the one before.
            count = 1 if record.time_ns > time_ns else count + (record.time_ns == time_ns)
            time_ns = max(time_ns, record.time_ns)
        return Progress(time_ns, count)


class LogServers:
    """The containers of a node whose output is sent elsewhere."""

    def __init__(self) -> None:
        """Begin without containers."""
        self._senders: dict[ContainerID, _LogSender] = {}

    def add(self, config: ContainerConfig, directory: ContainerDirectory, read: Reading) -> None:
        """Send a container's output, until it has ended and everything is sent; idempotent.

        Args:
            config: the container's.
            directory: the container's.
            read: follows its output.
        """
        if config.log.target is None or config.id in self._senders:
            return
        sender = _LogSender(config.log.target, source_of(config, directory), directory, read)
        self._senders[config.id] = sender
        sender.task.add_done_callback(lambda _: self._forget(config.id, sender))

    def _forget(self, container_id: ContainerID, sender: _LogSender) -> None:
        if self._senders.get(container_id) is sender:
            del self._senders[container_id]

    def __contains__(self, container_id: ContainerID) -> bool:
        return container_id in self._senders

    async def finish(self, container_id: ContainerID) -> None:
        """Stop before an ended container's output is deleted; first send the rest, if that is fast.

        The output of one that runs has no end.
        """
        sender = self._senders.pop(container_id, None)
        if sender is not None:
            await asyncio.wait([sender.task], timeout=sender.patience())
            if not sender.task.done():
                log.warning("output_not_sent", container_id=container_id)
            await sender.stop()

    async def close(self) -> None:
        """Stop sending; the next daemon goes on."""
        senders, self._senders = self._senders, {}
        await asyncio.gather(*(sender.stop() for sender in senders.values()))


def source_of(config: ContainerConfig, directory: ContainerDirectory) -> LogSource:
    """Collect what a log server learns of a container."""
    assert config.log.origin is not None, "it comes with the target"
    created_at = 0.0
    with contextlib.suppress(FileNotFoundError):
        created_at = directory.path.joinpath("container.json").stat().st_mtime
    return LogSource(
        container_id=config.id,
        origin=config.log.origin,
        command=" ".join(config.argv),
        created_at=created_at,
        details=tuple(one for one in config.log.details if one[0] != "tag"),
        hostname=socket.gethostname(),
        pid=os.getpid(),
    )


class _LogSender:
    """Sends the output of one container."""

    def __init__(
        self, target: LogTarget, source: LogSource, directory: ContainerDirectory, read: Reading
    ) -> None:
        # Since when the server cannot be reached, by the event loop's clock; None while it can.
        self._failing_since: float | None = None
        self._target = target
        self._write: Writer = writer_of(target, source)
        self._directory = directory
        self._read = read
        self._container_id = source.container_id
        self._connection: LogConnection | None = None
        self._progress = progress_of(directory.path)
        self._saved = self._progress
        self.task = asyncio.create_task(self._run())

    def patience(self) -> float:
        """Return for how many seconds it is worth waiting for the rest to be sent."""
        if self._failing_since is None:
            return FINISH_SECONDS_MAX
        lasted = asyncio.get_running_loop().time() - self._failing_since
        return max(0.0, FINISH_SECONDS_MAX - lasted)

    async def stop(self) -> None:
        self.task.cancel()
        await asyncio.gather(self.task, return_exceptions=True)

    async def _run(self) -> None:
        queue: asyncio.Queue[LogRecord | None] = asyncio.Queue(_BATCH_MAX)
        reading = asyncio.create_task(self._follow(queue))
        saving = asyncio.create_task(self._save_for_ever())
        try:
            while (batch := await _next_batch(queue)) is not None:
                await self._deliver(batch)
                self._progress = self._progress.after(batch)
            await reading  # It raises what has ended it.
            self._progress = msgspec.structs.replace(self._progress, is_whole=True)
        except (SwarmError, OSError) as error:
            log.warning("output_not_sent", container_id=self._container_id, reason=reason_of(error))
        finally:
            for task in (reading, saving):
                task.cancel()
            self._save()
            if self._connection is not None:
                self._connection.close()
            await asyncio.gather(reading, saving, return_exceptions=True)

    async def _follow(self, queue: asyncio.Queue[LogRecord | None]) -> None:
        """Read lines that have not been sent into the queue; None at the end."""
        known = self._progress
        skipped = known.count
        try:
            records = self._read(LogOptions(follow=True, since_ns=known.time_ns))
            async with contextlib.aclosing(records):
                async for record in records:
                    if skipped and record.time_ns == known.time_ns:
                        skipped -= 1
                    else:
                        await queue.put(record)
        except Exception:
            await queue.put(None)  # Not if it is cancelled: then nobody empties the queue any more.
            raise
        await queue.put(None)

    async def _deliver(self, records: Sequence[LogRecord]) -> None:
        """Send lines; try until it succeeds."""
        batch, sent = self._write(records), 0
        backoff = Backoff(RETRY_SECONDS, RETRY_SECONDS_MAX)
        while True:
            try:
                connection = self._connection = self._connection or await connect(self._target)
                while sent < len(batch.messages):
                    await connection.send(batch.messages[sent])
                    sent += 1
                await connection.confirm(batch.receipt)
            except OSError as error:
                self._note_failure(reason_of(error))
            else:
                self._note_success()
                return
            if self._connection is not None:
                self._connection.close()
                self._connection = None
            if batch.receipt:
                sent = 0  # What is confirmed as a whole is also sent again as a whole.
            await asyncio.sleep(backoff.next_seconds())

    def _note_failure(self, reason: str) -> None:
        if self._failing_since is None:
            self._failing_since = asyncio.get_running_loop().time()
            log.warning(
                "log_server_not_reached",
                container_id=self._container_id,
                address=f"{self._target.transport}://{self._target.address}",
                reason=reason,
            )

    def _note_success(self) -> None:
        if self._failing_since is not None:
            self._failing_since = None
            log.info("log_server_reached", container_id=self._container_id)

    async def _save_for_ever(self) -> None:
        while True:
            await asyncio.sleep(_SAVE_SECONDS)
            self._save()

    def _save(self) -> None:
        if self._progress != self._saved:
            # The directory may be gone, or its disk full: then a few lines are sent twice.
            with contextlib.suppress(OSError):
                self._directory.write(_FILE, msgspec.json.encode(self._progress))
                self._saved = self._progress


def has_rest(config: ContainerConfig, directory: ContainerDirectory) -> bool:
    """Tell whether output of an ended container is still to be sent."""
    return config.log.target is not None and not progress_of(directory.path).is_whole


def progress_of(directory: Path) -> Progress:
    """Read how far a container's output has been sent."""
    try:
        return msgspec.json.decode(directory.joinpath(_FILE).read_bytes(), type=Progress)
    except FileNotFoundError, msgspec.DecodeError:
        return Progress()


async def _next_batch(queue: asyncio.Queue[LogRecord | None]) -> list[LogRecord] | None:
    """Wait for a line, and return it with those that have come already; None at the end."""
    record = await queue.get()
    if record is None:
        return None
    batch = [record]
    while len(batch) < _BATCH_MAX and not queue.empty():
        record = queue.get_nowait()
        if record is None:
            queue.put_nowait(None)  # For the next call.
            break
        batch.append(record)
    return batch
