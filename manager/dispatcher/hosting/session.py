"""One node's session at its host, for the service that carries its messages."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Sequence
from typing import Protocol

import msgspec

from manager.dispatcher.events import Registration
from manager.dispatcher.hosting.feed import Feed
from manager.dispatcher.liveness.heartbeats import HeartbeatSettings
from proto.clock import Clock
from proto.errors import SwarmError, UnavailableError
from proto.ids import TaskID
from proto.monitoring.usage import TaskUsage
from proto.networking.examination import ExaminationAnswer
from proto.objects import AttachmentRequest, NodeDescription
from proto.routing.proxy import RouteCounters
from proto.sessions.assignments import AgentState, Outgoing, StatusUpdate
from proto.sessions.hosting import (
    Answered,
    Applied,
    Examined,
    FromHost,
    Joined,
    Measured,
    Report,
    Told,
)


class Host(Protocol):
    """What a session needs of `host.SessionHost`, which describes these members."""

    clock: Clock

    def post(self, message: FromHost) -> None:
        """Send the leader a message."""

    def post_latest(self, message: Applied | Measured, kind: str) -> None:
        """Send a message in place of an older one that still waits."""

    def beat(self, key: int) -> None:
        """Pass a heartbeat on."""

    def remove(self, session: HostedSession, *, is_goodbye: bool) -> None:
        """Forget a session."""

    def hurry(self, key: int) -> None:
        """Register a session again soon."""

    async def take_turn(self) -> None:
        """Wait until a session may build a message."""

    def next_message(self, session: HostedSession, feed: Feed) -> Outgoing | None:
        """Return a session's next message."""


class HostedSession:
    """Implements `nodeport.served.OpenSession`.

    Attributes:
        key: its number on the uplink.
        feed: None until the leader has first accepted it.
        is_accepted: whether the leader has accepted it on the present uplink.
        heard_at: when the node was last heard; seconds, monotonic.
        end: why it has ended; None while it is open.
    """

    def __init__(self, host: Host, key: int, registration: Registration) -> None:
        """Begin a session that the leader has yet to accept."""
        self.key = key
        self.node_id = registration.node_id
        self.said_goodbye = False
        self.feed: Feed | None = None
        self.is_accepted = False
        self.heard_at = host.clock.monotonic()
        self.end: SwarmError | None = None
        self._host = host
        self._registration = registration
        self._calls = itertools.count(1)
        self._reports: dict[int, tuple[Report, asyncio.Future[None]]] = {}
        self._changed = asyncio.Event()

    # --- for the service ---

    async def next(self) -> Outgoing:
        """Wait for the next message for the node.

        Raises:
            SwarmError: the reason why the session ended.
        """
        while True:
            await self._host.take_turn()
            feed = await self.opened()
            self._changed.clear()
            message = self._host.next_message(self, feed)
            self._confirm(feed)
            if message is not None:
                return message
            await self._changed.wait()

    async def opened(self) -> Feed:
        """Wait until the leader has first accepted the session; raises as `next`."""
        while self.end is None and self.feed is None:
            self._changed.clear()
            await self._changed.wait()
        if self.end is not None:
            raise self.end
        assert self.feed is not None
        return self.feed

    def heartbeat(self) -> None:
        """Record a heartbeat of the node."""
        self.heard_at = self._host.clock.monotonic()
        if self.is_accepted:
            self._host.beat(self.key)

    def used(self, usages: Sequence[TaskUsage]) -> None:
        """Pass on what tasks of the node use, if there is a leader."""
        if self.is_accepted:
            self._host.post_latest(Measured(self.key, usages=tuple(usages)), "usages")

    def counted(self, counters: Sequence[RouteCounters]) -> None:
        """Pass on the requests that the node's proxy has counted, if there is a leader."""
        if self.is_accepted:
            self._host.post_latest(Measured(self.key, counters=tuple(counters)), "counters")

    async def describe(self, description: NodeDescription) -> None:
        """Store the node's description; raises as `update_statuses`."""
        self._registration = msgspec.structs.replace(self._registration, description=description)
        await self._report(Report(self.key, next(self._calls), description=description))

    async def attach(self, wanted: Sequence[AttachmentRequest]) -> None:
        """Give the node's standalone containers places on networks; raises as `update_statuses`."""
        await self._report(Report(self.key, next(self._calls), attachments=tuple(wanted)))

    async def update_statuses(self, updates: Sequence[StatusUpdate]) -> None:
        """Store statuses of the node's tasks, with this leader or the next.

        Raises:
            SwarmError: the session has ended, or the changes could not be stored.
        """
        await self._report(Report(self.key, next(self._calls), statuses=tuple(updates)))

    def networks_applied(self, version: int, busy: Sequence[TaskID] = ()) -> None:
        """Record that the node has applied all updates of networks up to this version."""
        if self.feed is not None:
            self.feed.applied(version, tuple(busy))
            self._confirm(self.feed)

    def examined(self, answer: ExaminationAnswer) -> None:
        """Pass on the node's answer to an examination."""
        if self.feed is not None and self.feed.take_answer(answer.number) and self.is_accepted:
            self._host.post(Examined(self.key, answer))

    def close(self, reason: SwarmError | None = None, *, is_goodbye: bool = False) -> None:
        """End the session, if it is open."""
        if self.end is not None:
            return
        self.end = reason or UnavailableError("the session has ended")
        self.is_accepted = False
        self._host.remove(self, is_goodbye=is_goodbye)
        self.wake()
        for _, stored in self._reports.values():
            if not stored.done():
                stored.set_exception(self.end)

    # --- for the host ---

    @property
    def has_reports(self) -> bool:
        """Whether reports wait to be stored, behind which the node's heartbeats may be unread."""
        return bool(self._reports)

    @property
    def has_work(self) -> bool:
        """Whether a report or a change of a task waits for the leader to accept the session."""
        return self.has_reports or (self.feed is not None and self.feed.has_unsent_tasks)

    def wake(self) -> None:
        """Look for a message again."""
        self._changed.set()

    def find_stretch(self, heartbeats: HeartbeatSettings) -> int:
        """Return by which factor a leader has lengthened the node's configured period."""
        if self.feed is None:
            return 1
        return max(round(self.feed.heartbeat_seconds / heartbeats.of_node(self.node_id)), 1)

    def joined(self, stretch: int = 1) -> Joined:
        """Return the registration for the present uplink."""
        asked, is_kept = self._registration, self.feed is not None
        return Joined(
            key=self.key,
            node_id=asked.node_id,
            description=asked.description,
            address=asked.address,
            certificate_role=asked.certificate_role,
            certificate_until=asked.certificate_until,
            instance=asked.instance,
            attempt=asked.greeting.attempt,
            # The rest of the state was true only when the node connected.
            state=AgentState(departure=asked.state.departure) if is_kept else asked.state,
            is_kept=is_kept,
            stretch=stretch,
        )

    def uplink_lost(self) -> None:
        """Wait for the next uplink; a node that has no session yet tries another manager."""
        self.is_accepted = False
        if self.feed is None:
            self.close(UnavailableError("this manager has lost its connection to the leader"))
        else:
            self.feed.uplink_lost()

    def take(self, told: Told) -> None:
        """Take something that the leader has for the node."""
        if told.info is not None:
            self.feed = self.feed or Feed(self._registration, told.info)
            self.feed.tell(told.info)
            if not self.is_accepted:
                self.is_accepted = True
                for report, _ in self._reports.values():
                    self._host.post(report)
        order = told.ticket or told.logs or told.connection or told.examination
        if order is not None and self.feed is not None and not self.feed.put(order):
            self.close(UnavailableError("this manager is too far behind the leader"))
        self.wake()

    def answer(self, answered: Answered) -> None:
        """Take the leader's answer to a report."""
        _, stored = self._reports.get(answered.call, (None, None))
        if stored is None or stored.done():
            return
        if answered.failure is None:
            stored.set_result(None)
        else:
            stored.set_exception(answered.failure.error())

    async def _report(self, report: Report) -> None:
        if self.end is not None:
            raise self.end
        self.heard_at = self._host.clock.monotonic()
        stored: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._reports[report.call] = (report, stored)
        try:
            if self.is_accepted:
                self._host.post(report)
            else:
                self._host.hurry(self.key)
            await stored
        finally:
            del self._reports[report.call]

    def _confirm(self, feed: Feed) -> None:
        if self.is_accepted and (confirmation := feed.take_confirmation()) is not None:
            self._host.post_latest(Applied(self.key, *confirmation), "applied")
