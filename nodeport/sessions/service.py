"""The dispatcher's gRPC service, with one stream for the session of each node.

Two coroutines serve a session. One reads the node's messages, nearly all of which are heartbeats
and take almost no time. The other waits for messages to the node and writes them. When one of them
ends, the session ends, and the agent gets the reason.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Any, override

import structlog
from google.protobuf.message import DecodeError
from grpc import aio

from nodeport.access.peer import address_of, identity_of
from nodeport.access.rate_limit import Allowance, Rate
from nodeport.access.validation import session_address
from nodeport.errors import abort
from nodeport.served import Dispatcher, OpenSession
from nodeport.sessions import wire
from nodeport.sessions.pings import choose_pause_seconds
from nodeport.sessions.queue import RegistrationQueue
from nodeport.sessions.uplink import serve_uplink
from nodeport.streams import admit, write
from proto.errors import (
    InvalidError,
    NotLeaderError,
    ResourceExhaustedError,
    SwarmError,
    UnavailableError,
)
from proto.ids import NodeID, TaskID
from proto.objects import AttachmentRequest, NodeDescription
from proto.sessions.spread import EARLY_PER_SECOND, spread_seconds
from proto.system.waiting import timeout_without_pauses, until_first
from proto.v1 import dispatcher_pb2 as pb
from proto.v1 import dispatcher_pb2_grpc

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

HELLO_SECONDS_MAX = 5.0
"""How many seconds an agent may take to send the first message of a session."""

REPORTS_MAX = 4
"""How many reports of one session may be in work; until one is stored, no more are read."""

_ALL_NODES = NodeID("")

Context = aio.ServicerContext[Any, Any]


class DispatcherService(dispatcher_pb2_grpc.DispatcherServicer):
    """Carries sessions between agents and the dispatcher."""

    def __init__(
        self,
        dispatcher: Dispatcher,
        leader: Callable[[], str],
        count_nodes: Callable[[], int] = int,
    ) -> None:
        """Create the service.

        Args:
            dispatcher: the dispatcher of this manager.
            leader: returns the address of the leader's node port; "" if it is not known.
            count_nodes: returns the size of the cluster.
        """
        self._dispatcher = dispatcher
        self._leader = leader
        self._count_nodes = count_nodes
        self._queue = RegistrationQueue()
        self._early = Allowance(Rate(burst=EARLY_PER_SECOND, per_second=EARLY_PER_SECOND))

    @override
    async def Session(self, request_iterator: object, context: Context) -> None:  # type: ignore[override]  # grpc.aio takes a coroutine, too
        """Serve one session until it ends."""
        try:
            session = await self._open(context)
            try:
                await _serve(session, context)
            finally:
                session.close(is_goodbye=session.said_goodbye)
        except NotLeaderError as error:
            await abort(context, NotLeaderError(self._leader() or error.leader_address))
        except DecodeError as error:
            await abort(context, InvalidError(f"a message of the session cannot be read: {error}"))
        except SwarmError as error:
            await abort(context, error)

    @override
    async def Uplink(self, request_iterator: object, context: Context) -> None:  # type: ignore[override]  # as above
        """Serve the uplink of another manager until it ends."""
        try:
            link = await self._dispatcher.open_uplink(identity_of(context).node_id)
            try:
                await admit(context)
                await serve_uplink(link, context, self._choose_uplink_pause)
            finally:
                link.close()
        except SwarmError as error:
            await abort(context, error)

    def _choose_uplink_pause(self) -> float:
        """Wait longer for a host of many sessions, all of which it would have to register again."""
        return choose_pause_seconds(spread_seconds(self._count_nodes())) / 2

    async def _open(self, context: Context) -> OpenSession:
        identity = identity_of(context)
        spread = spread_seconds(self._count_nodes())
        await admit(context, spread)
        try:
            async with timeout_without_pauses(max(HELLO_SECONDS_MAX, spread)):
                first = await context.read()
        except TimeoutError as error:
            raise UnavailableError("the agent did not say hello in time") from error
        if not isinstance(first, pb.FromAgent) or first.WhichOneof("kind") != "hello":
            raise InvalidError("a session begins with a hello")
        state: dict[str, Any] = (
            {"state": wire.state_of(first.hello.state)} if first.hello.state else {}
        )
        if first.hello.greeting:
            greeting = state["greeting"] = wire.greeting_of(first.hello.greeting)
            now = asyncio.get_running_loop().time()
            if greeting.is_early and self._early.take(_ALL_NODES, now):
                raise UnavailableError("many nodes have lost their manager; wait for your turn")
        async with self._queue.take_slot():
            return await self._dispatcher.register(
                identity.node_id,
                wire.description_of(first.hello.description),
                address=session_address(first.hello.address, address_of(context)),
                certificate_role=identity.role,
                certificate_until=identity.valid_until,
                instance=first.hello.instance,
                **state,
            )


async def _serve(session: OpenSession, context: Context) -> None:
    writing = asyncio.Lock()
    await until_first(
        _write_all(session, context, writing), _Reader(session, context, writing).run()
    )


async def _write_all(session: OpenSession, context: Context, writing: asyncio.Lock) -> None:
    while True:
        message = wire.to_agent(await session.next())
        async with writing:
            await write(context, message)


class _Reader:
    """Reads the messages of an agent."""

    def __init__(self, session: OpenSession, context: Context, writing: asyncio.Lock) -> None:
        self._session = session
        self._context = context
        self._writing = writing
        self._reports = asyncio.Semaphore(REPORTS_MAX)
        self._storing: set[asyncio.Task[None]] = set()

    async def run(self) -> None:
        """Read until the agent says goodbye or the stream ends, for example as it broke."""
        read, heartbeat = self._context.read, self._session.heartbeat
        try:
            while isinstance(message := await read(), pb.FromAgent):
                if message.HasField("heartbeat"):
                    heartbeat()
                    if message.heartbeat.usage:
                        self._session.used(wire.usages_of(message.heartbeat.usage))
                    if message.heartbeat.traffic:
                        self._session.counted(wire.counters_of(message.heartbeat.traffic))
                elif message.HasField("goodbye"):
                    self._session.said_goodbye = True
                    return
                else:
                    await self._take(message)
        finally:
            for task in self._storing:
                task.cancel()
            await asyncio.gather(*self._storing, return_exceptions=True)

    async def _take(self, message: pb.FromAgent) -> None:
        match message.WhichOneof("kind"):
            case "statuses":
                await self._reports.acquire()
                task = asyncio.create_task(self._store(message.statuses))
                self._storing.add(task)
                task.add_done_callback(self._stored)
            case "networks_applied":
                applied = message.networks_applied
                busy = list(map(TaskID, applied.busy_tasks))
                self._session.networks_applied(applied.version, busy)
            case "node":
                await self._describe(wire.description_of(message.node.description))
            case "attachments":
                await self._attach(wire.attachments_of(message.attachments.wanted))
            case "examined":
                self._session.examined(wire.examined_of(message.examined.answer))
            case _:
                raise InvalidError("a session has a second hello, or a message of an unknown kind")

    async def _describe(self, description: NodeDescription) -> None:
        try:
            await self._session.describe(description)
        except ResourceExhaustedError as error:
            # The node can work without this; it sends its description again when it registers.
            log.warning(
                "description_not_stored", node_id=self._session.node_id, error=error.message
            )

    async def _attach(self, wanted: Sequence[AttachmentRequest]) -> None:
        try:
            await self._session.attach(wanted)
        except ResourceExhaustedError as error:
            log.warning(
                "containers_not_attached", node_id=self._session.node_id, error=error.message
            )

    async def _store(self, report: pb.StatusReport) -> None:
        """Store a report and acknowledge it; otherwise the agent sends it again."""
        try:
            await self._session.update_statuses(wire.updates_of(report.updates))
        except ResourceExhaustedError as error:
            log.warning("statuses_not_stored", node_id=self._session.node_id, error=error.message)
            return
        async with self._writing:
            await write(self._context, wire.ack(report.number))

    def _stored(self, task: asyncio.Task[None]) -> None:
        self._storing.discard(task)
        self._reports.release()
        error = None if task.cancelled() else task.exception()
        if isinstance(error, SwarmError):
            self._session.close(error)
        elif error is not None and not isinstance(error, asyncio.InvalidStateError):
            task.get_loop().call_exception_handler(
                {"message": "storing a report failed", "exception": error, "task": task}
            )
            self._session.close(UnavailableError("the dispatcher failed; register again"))
