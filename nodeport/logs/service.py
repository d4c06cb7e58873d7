"""The gRPC service for the output of tasks.

Managers subscribe to output at the leader. Nodes send the lines to the manager that subscribed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, override

from grpc import aio

from nodeport.access.peer import identity_of
from nodeport.access.validation import checked_text
from nodeport.errors import abort
from nodeport.logs.wire import REQUEST_KEY, asked_of, lines_of
from nodeport.served import Reading, Readings, Subscribers
from nodeport.streams import admit, write
from proto.errors import (
    DeniedError,
    InvalidError,
    NotFoundError,
    NotLeaderError,
    SwarmError,
    UnavailableError,
)
from proto.system.waiting import until_first
from proto.v1 import logs_pb2 as pb
from proto.v1 import logs_pb2_grpc

Context = aio.ServicerContext[Any, Any]


class LogsService(logs_pb2_grpc.LogsServicer):
    """Serves managers that subscribe to output, and nodes that send it."""

    def __init__(
        self,
        readings: Readings,
        subscribers: Callable[[], Awaitable[Subscribers]],
        leader: Callable[[], str],
    ) -> None:
        """Create the service of one manager.

        Args:
            readings: the output that this manager's clients are reading.
            subscribers: returns the part of the leader that takes subscriptions; raises
                `NotLeaderError` if another manager leads.
            leader: returns the address of the leader's node port; "" if it is not known.
        """
        self._readings = readings
        self._subscribers = subscribers
        self._leader = leader

    @override
    async def Ask(self, request_iterator: object, context: Context) -> None:  # type: ignore[override]  # grpc.aio takes a coroutine, too
        """Keep another manager's subscriptions while it is connected and this manager leads."""
        try:
            subscribers = await self._subscribers()
            await admit(context)
            conversation = _Conversation(subscribers, context, identity_of(context).node_id)
            await until_first(conversation.read(), conversation.write(), subscribers.ended.wait())
            if subscribers.ended.is_set():
                raise UnavailableError("this manager is no longer the leader")
        except NotLeaderError as error:
            await abort(context, NotLeaderError(self._leader() or error.leader_address))
        except SwarmError as error:
            await abort(context, error)

    @override
    async def Publish(self, request_iterator: object, context: Context) -> pb.LogPublished:
        """Receive the lines of one task from its node."""
        try:
            reading = self._readings.begin(_request_id(context), identity_of(context).node_id)
            await admit(context)
            try:
                await until_first(_take(reading, context), reading.over.wait())
            finally:
                reading.over.set()
            if not reading.is_complete:
                raise NotFoundError("log request", reading.request.id)
        except SwarmError as error:
            await abort(context, error)
        return pb.LogPublished()


class _Conversation:
    """The subscriptions of one manager, and the answers to them."""

    def __init__(self, subscribers: Subscribers, context: Context, manager_id: str) -> None:
        self._subscribers = subscribers
        self._context = context
        self._manager_id = manager_id
        self._answers: asyncio.Queue[pb.LogAnswer] = asyncio.Queue()

    async def read(self) -> None:
        kept: set[str] = set()
        try:
            while isinstance(message := await self._context.read(), pb.LogAsk):
                if message.WhichOneof("kind") == "unsubscribe":
                    kept.discard(message.unsubscribe)
                    self._subscribers.unsubscribe(message.unsubscribe)
                    continue
                request = asked_of(message)
                if request.manager_id != self._manager_id:
                    raise DeniedError(
                        "a manager may only subscribe for itself, not for another manager"
                    )
                kept.add(request.id)
                self._subscribers.subscribe(request, partial(self._answer, request.id))
        finally:
            for request_id in kept:
                self._subscribers.unsubscribe(request_id)

    def _answer(self, request_id: str, obstacle: str) -> None:
        self._answers.put_nowait(pb.LogAnswer(id=request_id, obstacle=obstacle))

    async def write(self) -> None:
        while True:
            await write(self._context, await self._answers.get())


async def _take(reading: Reading, context: Context) -> None:
    """Pass on the lines of a stream. Only its last message says that they are complete."""
    while isinstance(message := await context.read(), pb.LogLines):
        records = lines_of(message)
        if records:
            await reading.put(records)
        if message.is_last:
            await reading.end(checked_text(message.problem))
            return


def _request_id(context: Context) -> str:
    for key, value in context.invocation_metadata() or ():
        if key == REQUEST_KEY and isinstance(value, str):
            return value
    raise InvalidError("a log stream must identify the request that it responds to")
