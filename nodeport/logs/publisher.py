"""Sends the output of this node's tasks to the managers that subscribe to it.

There is one stream for each request, and up to 200 share a connection. If a stream cannot be opened
or breaks, the node does not try again: the manager subscribes again if it still wants the output.
"""

from __future__ import annotations

import asyncio
import itertools
from collections import Counter, defaultdict
from collections.abc import AsyncGenerator, Callable

import structlog
from grpc import aio

from nodeport.channel import ChannelLimits, Opener, SharedChannels
from nodeport.errors import error_of_call
from nodeport.logs.wire import REQUEST_KEY, end_to_wire, lines_to_wire
from nodeport.streams import is_admitted
from pki.identity import CredentialsSource
from proto.errors import NotFoundError, SwarmError
from proto.ids import ClusterID, TaskID
from proto.sessions.logs import LogOptions, LogRecord, LogRequest
from proto.sessions.managers import ManagerPeer
from proto.system.waiting import closing, merge_batches
from proto.v1 import logs_pb2, logs_pb2_grpc

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

STREAMS_MAX = 2_000
REFUSALS_MAX = 100
"""How many more streams may be open, which only tell managers that there are too many."""

_CONNECTION_STREAMS_MAX = 200
"""A manager accepts 256 on one connection. A further stream would wait until one of them ends."""

MESSAGE_BYTES = 64 * 1024
LINES_AHEAD_MAX = 1_024

Call = aio.StreamUnaryCall[logs_pb2.LogLines, logs_pb2.LogPublished]
Read = Callable[[TaskID, LogOptions], AsyncGenerator[LogRecord]]


class LogPublisher:
    """Answers the managers' requests for the output of tasks. Belongs to one event loop."""

    def __init__(
        self,
        cluster_id: ClusterID,
        credentials: CredentialsSource,
        read: Read,
        limits: ChannelLimits = ChannelLimits(),  # noqa: B008 -- frozen
        opener: Opener | None = None,
    ) -> None:
        """Create the publisher; it connects with the first request.

        Args:
            cluster_id: the ID of this node's cluster.
            credentials: returns this node's credentials; called for each connection.
            read: yields the output of one of this node's tasks.
            limits: the limits of the connections.
            opener: opens the channel to a manager; by default a direct one.
        """
        self._read = read
        self._running: dict[str, asyncio.Task[None]] = {}
        self._channels = defaultdict[int, SharedChannels](
            lambda: SharedChannels(cluster_id, credentials, limits, opener)
        )
        self._streams: Counter[int] = Counter()

    def take(self, request: LogRequest) -> None:
        """Begin to answer a request, unless it is being answered already."""
        if request.id in self._running:
            return
        has_room = len(self._running) < STREAMS_MAX
        if not has_room:
            log.warning("log_request_refused", task_id=request.task_id, streams_max=STREAMS_MAX)
            if len(self._running) >= STREAMS_MAX + REFUSALS_MAX:
                return
        refusal = (
            "" if has_room else f"the node is already streaming the logs of {STREAMS_MAX} tasks"
        )
        task = asyncio.create_task(self._respond(request, refusal))
        self._running[request.id] = task
        task.add_done_callback(lambda done: self._done(request.id, done))

    def _done(self, request_id: str, task: asyncio.Task[None]) -> None:
        del self._running[request_id]
        if not task.cancelled() and (bug := task.exception()) is not None:
            log.error("log_stream_crashed", exc_info=bug)

    async def close(self) -> None:
        """End all streams."""
        tasks = list(self._running.values())
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _respond(self, request: LogRequest, refusal: str) -> None:
        lane = next(i for i in itertools.count() if self._streams[i] < _CONNECTION_STREAMS_MAX)
        self._streams[lane] += 1
        try:
            peer = ManagerPeer(request.manager_id, request.address)
            async with self._channels[lane].to(peer) as channel:
                await self._publish(channel, request, refusal)
        except NotFoundError:
            return  # The manager that asked for the output is gone.
        except SwarmError as error:
            log.info("logs_not_sent", task_id=request.task_id, reason=error.message)
        finally:
            self._streams[lane] -= 1

    async def _publish(self, channel: aio.Channel, request: LogRequest, refusal: str) -> None:
        stub: logs_pb2_grpc.LogsAsyncStub = logs_pb2_grpc.LogsStub(channel)
        call = stub.Publish(None, metadata=((REQUEST_KEY, request.id),))
        sender = asyncio.create_task(self._send(call, request, refusal))
        answer = asyncio.ensure_future(_answer(call))
        try:
            # The manager answers before the end of the stream if nobody wants the lines any more.
            await asyncio.wait((sender, answer), return_when=asyncio.FIRST_COMPLETED)
            if sender.done() and sender.exception() is None:
                await asyncio.wait((answer,))
            (answer if answer.done() else sender).result()
        except aio.AioRpcError as error:
            raise error_of_call(error) from error
        finally:
            sender.cancel()
            answer.cancel()
            call.cancel()
            await asyncio.gather(sender, answer, return_exceptions=True)

    async def _send(self, call: Call, request: LogRequest, refusal: str) -> None:
        try:
            if not is_admitted(await call.initial_metadata()):
                return
            problem = refusal or await self._send_lines(call, request)
            await call.write(end_to_wire(problem))
            await call.done_writing()
        except asyncio.InvalidStateError:
            return  # The call has ended; `_answer` raises the reason.

    async def _send_lines(self, call: Call, request: LogRequest) -> str:
        """Send the lines; return why some of them cannot be read, or "" if all were sent."""
        lines = self._read(request.task_id, request.options)
        try:
            async with closing(_batches(lines)) as batches:
                async for records in batches:
                    await call.write(lines_to_wire(records))
        except SwarmError as error:
            log.info("logs_not_read", task_id=request.task_id, reason=error.message)
            return error.message
        return ""


async def _batches(lines: AsyncGenerator[LogRecord]) -> AsyncGenerator[list[LogRecord]]:
    """Yield lists of lines for one message each: the lines that are available without waiting."""
    async with closing(merge_batches([lines], ahead_max=LINES_AHEAD_MAX)) as gathered:
        async for records in gathered:
            begin = size = 0
            for end, record in enumerate(records, 1):
                size += len(record.data)
                if size >= MESSAGE_BYTES or end == len(records):
                    yield records[begin:end]
                    begin, size = end, 0


async def _answer(call: Call) -> None:
    await call
