"""Connects the agent of a manager's node with the leader's dispatcher, wherever that is.

If this manager leads, its dispatcher is in the same process, and the agent calls it directly,
without gRPC. Otherwise the agent uses a client. When another manager becomes the leader, the
session ends, and the agent registers again.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from typing import TYPE_CHECKING, Protocol

import structlog
from msgspec.structs import replace

from nodeport.sessions.describing import (
    DESCRIBE_ITSELF_SECONDS,
    DESCRIBE_SECONDS,
    keep_described,
)
from proto.errors import SwarmError, UnavailableError
from proto.ids import NodeID, TaskID
from proto.monitoring.usage import TaskUsage
from proto.networking.examination import ExaminationAnswer, ExaminationRequest
from proto.networking.networks import NetworkUpdate
from proto.objects import AttachmentRequest, Node, NodeDescription
from proto.routing.proxy import RouteCounters
from proto.sessions.assignments import AgentState, FileUpdate, Orders, SessionInfo, StatusUpdate
from proto.sessions.connections import TaskRequest

if TYPE_CHECKING:
    from manager.dispatcher.loop import Dispatcher, OpenSession

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


class Client(Protocol):
    """The methods of `DispatcherClient` that are used here; this module does not import grpc."""

    def interrupt(self, reason: str) -> None:
        """End the session."""

    async def register(self, node_id: NodeID, description: NodeDescription) -> Node:
        """Open a session."""

    def assignments(self, node_id: NodeID) -> AsyncIterator[Orders]:
        """Yield the messages about this node's tasks, their files and their networks."""

    async def update_statuses(self, node_id: NodeID, updates: Sequence[StatusUpdate]) -> None:
        """Report statuses of tasks."""

    async def networks_applied(
        self, node_id: NodeID, version: int, busy: Sequence[TaskID] = ()
    ) -> None:
        """Report that the node has applied all changes of networks up to this version."""

    async def report_usage(self, node_id: NodeID, usages: Sequence[TaskUsage]) -> None:
        """Report what tasks use."""

    async def report_traffic(self, counters: Sequence[RouteCounters]) -> None:
        """Report the requests that the node's proxy has counted."""

    async def attach(self, wanted: Sequence[AttachmentRequest]) -> None:
        """Ask for places of the node's stand-alone containers on networks of the cluster."""

    async def examined(self, answer: ExaminationAnswer) -> None:
        """Answer a request to examine something."""

    async def describe(self, description: NodeDescription) -> None:
        """Report a changed description of the node."""


class _Local:
    """A session with the dispatcher in this process."""

    def __init__(
        self,
        session: OpenSession,
        on_session: Callable[[SessionInfo], None],
        on_task_request: Callable[[TaskRequest], None],
        on_examination: Callable[[ExaminationRequest], None],
        describe: Callable[[], NodeDescription] | None,
    ) -> None:
        self._on_examination = on_examination
        self._describe = describe
        self._session = session
        self._on_session = on_session
        self._on_task_request = on_task_request
        self._next_message: asyncio.Future[None] | None = None

    def interrupt(self, reason: str) -> None:
        self._session.close(UnavailableError(reason))

    async def assignments(self, _node_id: NodeID) -> AsyncIterator[Orders]:
        describing = asyncio.create_task(self._keep_described())
        try:
            async for message in self._session.messages():
                if self._next_message is not None and not self._next_message.done():
                    self._next_message.set_result(None)
                if isinstance(message, SessionInfo):
                    self._on_session(message)
                elif isinstance(message, TaskRequest):
                    self._on_task_request(message)
                elif isinstance(message, ExaminationRequest):
                    self._on_examination(message)
                elif isinstance(message, NetworkUpdate | FileUpdate):
                    yield message
                else:
                    yield message.content
        finally:
            describing.cancel()
            self._session.close()
            await asyncio.gather(describing, return_exceptions=True)

    async def _keep_described(self) -> None:
        """Report changes of this node's description, as a client does for other nodes."""
        if self._describe is None:
            return
        stored = self._session.info.node.description
        while True:
            try:
                await keep_described(
                    stored, self._describe, self._session.describe, pause=self._pause
                )
            except SwarmError as error:
                log.warning("description_not_stored", error=error.message)

    async def _pause(self, told: NodeDescription) -> None:
        """Wait for the next comparison: briefly only while others depend on a change.

        That is so while programs could keep published ports, and while tunnels are awaited.
        """
        if not (told.clear_peers or (told.listeners and self._session.has_published_ports())):
            self._next_message = asyncio.get_running_loop().create_future()
            await asyncio.wait([self._next_message], timeout=DESCRIBE_ITSELF_SECONDS)
            if not self._next_message.done():
                return
        await asyncio.sleep(DESCRIBE_SECONDS)

    async def update_statuses(self, _node_id: NodeID, updates: Sequence[StatusUpdate]) -> None:
        await self._session.update_statuses(updates)

    async def networks_applied(
        self, _node_id: NodeID, version: int, busy: Sequence[TaskID] = ()
    ) -> None:
        self._session.networks_applied(version, busy)

    async def report_usage(self, _node_id: NodeID, usages: Sequence[TaskUsage]) -> None:
        self._session.used(usages)

    async def report_traffic(self, counters: Sequence[RouteCounters]) -> None:
        self._session.counted(counters)

    async def attach(self, wanted: Sequence[AttachmentRequest]) -> None:
        await self._session.attach(wanted)

    async def examined(self, answer: ExaminationAnswer) -> None:
        self._session.examined(answer)

    async def describe(self, description: NodeDescription) -> None:
        await self._session.describe(description)


class DispatcherSwitch:
    """Passes the agent's calls to the dispatcher of the present leader."""

    def __init__(
        self,
        on_session: Callable[[SessionInfo], None] = lambda _session: None,
        on_task_request: Callable[[TaskRequest], None] = lambda _request: None,
        on_examination: Callable[[ExaminationRequest], None] = lambda _request: None,
        describe: Callable[[], NodeDescription] | None = None,
        state: Callable[[], AgentState] = AgentState,
    ) -> None:
        """Begin without a dispatcher.

        The functions are for sessions within this process; a client has its own.

        Args:
            on_session: called with new information about this node and the managers.
            on_task_request: called with each request of a manager that concerns one of this node's
                tasks.
            on_examination: called with each request to examine something.
            describe: returns this node's present description of itself.
            state: returns what the agent says about itself when it opens a session.
        """
        self._state = state
        self._describe = describe
        self._on_session = on_session
        self._on_task_request = on_task_request
        self._on_examination = on_examination
        self._own: Dispatcher | None = None
        self._client: Client | None = None
        self._current: _Local | Client | None = None
        self._is_served = asyncio.Event()
        self._searching: asyncio.Timeout | None = None

    def lead(self, own: Dispatcher | None) -> None:
        """Use this manager's own dispatcher from now on; None if this manager does not lead."""
        if own is not self._own:
            self._own = own
            if own is not None and self._searching is not None and not self._searching.expired():
                self._searching.reschedule(0)
            self._changed("the leader changed")

    def use(self, client: Client | None) -> None:
        """Use this client while this manager does not lead; None if there is no client."""
        if client is not self._client:
            is_used = self._current is not None and self._current is self._client
            self._client = client
            self._changed("this node's client was replaced", is_moved=is_used or not self._current)

    def interrupt(self, reason: str) -> None:
        """End the session, so that the agent opens another one with its present state."""
        self._changed(reason)

    def _changed(self, reason: str, *, is_moved: bool = True) -> None:
        if self._own is not None or self._client is not None:
            self._is_served.set()
        else:
            self._is_served.clear()
        if is_moved and self._current is not None:
            self._current.interrupt(reason)
            self._current = None

    async def register(self, node_id: NodeID, description: NodeDescription) -> Node:
        """Open a session, after waiting until there is a dispatcher or a client."""
        await self._is_served.wait()
        if self._describe is not None:
            # The agent's is that of its start. Its want of a session is a trouble that ends here.
            description = replace(self._describe(), trouble=description.trouble)
        own, client = self._own, self._client
        if own is not None:
            session = await own.register(node_id, description, is_local=True, state=self._state())
            if own is not self._own:
                session.close()
                raise UnavailableError("the leader changed")
            self._current = _Local(
                session,
                self._on_session,
                self._on_task_request,
                self._on_examination,
                self._describe,
            )
            return session.info.node
        if client is None:
            raise UnavailableError("no manager can be reached")
        node = await self._search(client, node_id, description)
        if client is not self._client or self._own is not None:
            client.interrupt("the leader changed")
            raise UnavailableError("the leader changed")
        self._current = client
        return node

    async def _search(self, client: Client, node_id: NodeID, description: NodeDescription) -> Node:
        """Register by the client, but give that up as soon as this manager leads itself."""
        try:
            async with asyncio.timeout(None) as self._searching:
                return await client.register(node_id, description)
        except TimeoutError:
            raise UnavailableError("the leader changed") from None
        finally:
            self._searching = None

    def assignments(self, node_id: NodeID) -> AsyncIterator[Orders]:
        """Yield the messages about this node's tasks, their files and their networks."""
        return self._session().assignments(node_id)

    async def update_statuses(self, node_id: NodeID, updates: Sequence[StatusUpdate]) -> None:
        """Report statuses of tasks."""
        await self._session().update_statuses(node_id, updates)

    async def networks_applied(
        self, node_id: NodeID, version: int, busy: Sequence[TaskID] = ()
    ) -> None:
        """Report that the node has applied all changes of networks up to this version."""
        await self._session().networks_applied(node_id, version, busy)

    async def describe_now(self) -> None:
        """Report the node's description, without waiting for the next comparison."""
        if self._describe is not None:
            await self._session().describe(self._describe())

    async def report_usage(self, node_id: NodeID, usages: Sequence[TaskUsage]) -> None:
        """Report what tasks use."""
        await self._session().report_usage(node_id, usages)

    async def report_traffic(self, counters: Sequence[RouteCounters]) -> None:
        """Report the requests that the node's proxy has counted."""
        await self._session().report_traffic(counters)

    async def attach(self, wanted: Sequence[AttachmentRequest]) -> None:
        """Ask for places of the node's stand-alone containers on networks of the cluster.

        The answer is in the node's row, which `on_session` is called with.

        Raises:
            SwarmError: there is no session, or it has ended.
        """
        await self._session().attach(wanted)

    async def examined(self, answer: ExaminationAnswer) -> None:
        """Answer a request to examine something.

        Raises:
            SwarmError: there is no session, or it has ended.
        """
        await self._session().examined(answer)

    def _session(self) -> _Local | Client:
        if self._current is None:
            raise UnavailableError("no manager can be reached")
        return self._current
