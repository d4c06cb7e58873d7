"""Subscribes to the output of tasks at the leader, for the clients of this manager.

While there is at least one subscription, this manager keeps one stream to the leader. If it leads
itself, it passes the subscriptions to its own dispatcher. When the leader changes, the new leader
gets all subscriptions.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections.abc import AsyncGenerator, Awaitable, Callable
from functools import partial

import structlog
from grpc import aio

from nodeport.channel import ChannelLimits, open_channel
from nodeport.errors import error_of, error_of_call
from nodeport.leader import LeaderSearch
from nodeport.logs.wire import ask_to_wire
from nodeport.remotes import Remotes
from nodeport.served import Subscribers
from nodeport.streams import is_admitted
from pki.identity import CredentialsSource
from proto.errors import SwarmError, UnavailableError
from proto.ids import ClusterID
from proto.sessions.connections import TaskRequest
from proto.sessions.managers import ManagerPeer
from proto.system.waiting import until_first
from proto.v1 import logs_pb2 as pb
from proto.v1 import logs_pb2_grpc

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

ADMIT_SECONDS_MAX = 4.0
"""How many seconds a manager may take to accept this manager's stream."""

IDLE_SECONDS = 5.0
"""For how many seconds the stream stays open after the last subscription, since `service logs` is
often repeated."""

RETRY_SECONDS = 0.2

Call = aio.StreamStreamCall[pb.LogAsk, pb.LogAnswer]
Answer = Callable[[str], None]


class LogSubscriber:
    """Keeps this manager's subscriptions at the leader while `run` is running.

    It belongs to one event loop.
    """

    def __init__(
        self,
        cluster_id: ClusterID,
        credentials: CredentialsSource,
        remotes: Remotes,
        *,
        is_leader: Callable[[], bool],
        own_subscribers: Callable[[], Awaitable[Subscribers]],
        rng: random.Random,
        limits: ChannelLimits = ChannelLimits(),  # noqa: B008 -- frozen
    ) -> None:
        """Create the subscriber; it connects with the first subscription.

        Args:
            cluster_id: the ID of this node's cluster.
            credentials: returns this node's credentials; called for each connection.
            remotes: the other managers.
            is_leader: returns whether this manager leads.
            own_subscribers: returns the part of this manager that takes subscriptions while it
                leads.
            rng: chooses among the managers.
            limits: the limits of the connections.
        """
        self._cluster_id = cluster_id
        self._credentials = credentials
        self._remotes = remotes
        self._is_leader = is_leader
        self._own_subscribers = own_subscribers
        self._rng = rng
        self._limits = limits
        self._subscriptions: dict[str, tuple[TaskRequest, Answer]] = {}
        # Changes that the leader does not know yet: new subscriptions, and the IDs of ended ones.
        self._changes: asyncio.Queue[TaskRequest | str] = asyncio.Queue()
        self._has_any = asyncio.Event()

    def subscribe(self, request: TaskRequest, answer: Answer) -> None:
        """Subscribe until `unsubscribe` is called.

        `answer` is called with the reason why the output is not available at the moment, or with ""
        when the task's node was asked for it.
        """
        self._subscriptions[request.id] = (request, answer)
        self._changes.put_nowait(request)
        self._has_any.set()

    def unsubscribe(self, request_id: str) -> None:
        """End a subscription."""
        if self._subscriptions.pop(request_id, None) is not None:
            self._changes.put_nowait(request_id)
        if not self._subscriptions:
            self._has_any.clear()

    async def run(self) -> None:
        """Keep the subscriptions at the leader until cancelled."""
        while True:
            await self._has_any.wait()
            try:
                if self._is_leader():
                    await self._subscribe_here()
                else:
                    await self._subscribe_with_leader()
            except SwarmError as error:
                if self._subscriptions:
                    count = len(self._subscriptions)
                    log.info("log_subscriptions_refused", count=count, reason=error.message)
                await asyncio.sleep(RETRY_SECONDS)

    def _answer(self, request_id: str, obstacle: str) -> None:
        subscription = self._subscriptions.get(request_id)
        if subscription is not None:
            subscription[1](obstacle)

    def _start_over(self) -> list[TaskRequest]:
        """Return all subscriptions, for a new leader; `_next` then returns later changes only."""
        while not self._changes.empty():
            self._changes.get_nowait()
        return [request for request, _ in self._subscriptions.values()]

    async def _next(self) -> TaskRequest | str | None:
        """Return a new subscription, or the ID of an ended one.

        None means that there has been no subscription for a while.
        """
        while True:
            try:
                async with asyncio.timeout(None if self._subscriptions else IDLE_SECONDS):
                    return await self._changes.get()
            except TimeoutError:
                if not self._subscriptions:
                    return None

    async def _subscribe_here(self) -> None:
        subscribers = await self._own_subscribers()
        await until_first(subscribers.ended.wait(), self._keep_subscribed(subscribers))

    async def _keep_subscribed(self, subscribers: Subscribers) -> None:
        kept: set[str] = set()

        def subscribe(request: TaskRequest) -> None:
            kept.add(request.id)
            subscribers.subscribe(request, partial(self._answer, request.id))

        try:
            for request in self._start_over():
                subscribe(request)
            while (change := await self._next()) is not None:
                if isinstance(change, TaskRequest):
                    subscribe(change)
                else:
                    kept.discard(change)
                    subscribers.unsubscribe(change)
        finally:
            for request_id in kept:
                subscribers.unsubscribe(request_id)

    async def _subscribe_with_leader(self) -> None:
        search = LeaderSearch(self._remotes, self._rng)
        reason = "this manager has no addresses of other managers"
        while (peer := search.next()) is not None:
            try:
                async with self._admitted(peer) as call:
                    self._remotes.observe(peer.address, is_good=True)
                    await self._converse(call)
                    return
            except UnavailableError as error:
                search.failed(peer, error)
                reason = f"{peer.address}: {error.message}"
        raise UnavailableError(f"no manager responded as leader ({reason})")

    @contextlib.asynccontextmanager
    async def _admitted(self, peer: ManagerPeer) -> AsyncGenerator[Call]:
        """Open a stream to a manager that may be the leader.

        Raises:
            SwarmError: the manager does not accept the stream, for example as it is not the leader.
        """
        channel = open_channel(peer, self._cluster_id, self._credentials(), self._limits)
        try:
            stub: logs_pb2_grpc.LogsAsyncStub = logs_pb2_grpc.LogsStub(channel)
            call = stub.Ask(None)
            try:
                async with asyncio.timeout(ADMIT_SECONDS_MAX):
                    admitted = await call.initial_metadata()
            except TimeoutError as error:
                raise UnavailableError("the manager did not respond in time") from error
            if not is_admitted(admitted):
                raise await _reason(call)
            yield call
        except aio.AioRpcError as error:
            raise error_of_call(error) from error
        finally:
            await channel.close(None)

    async def _converse(self, call: Call) -> None:
        reading = asyncio.create_task(self._read(call))
        writing = asyncio.create_task(self._write(call))
        try:
            await asyncio.wait((reading, writing), return_when=asyncio.FIRST_COMPLETED)
            # `_read` raises the reason why the call ended.
            (reading if reading.done() else writing).result()
        finally:
            writing.cancel()
            reading.cancel()
            await asyncio.gather(reading, writing, return_exceptions=True)

    async def _read(self, call: Call) -> None:
        while isinstance(message := await call.read(), pb.LogAnswer):
            self._answer(message.id, message.obstacle)
        raise await _reason(call)

    async def _write(self, call: Call) -> None:
        try:
            for request in self._start_over():
                await call.write(ask_to_wire(request))
            while (change := await self._next()) is not None:
                if isinstance(change, TaskRequest):
                    await call.write(ask_to_wire(change))
                else:
                    await call.write(pb.LogAsk(unsubscribe=change))
        except asyncio.InvalidStateError:
            raise await _reason(call) from None


async def _reason(call: Call) -> SwarmError:
    """Return the error with which a call ended."""
    return error_of(await call.code(), await call.details(), await call.trailing_metadata())
