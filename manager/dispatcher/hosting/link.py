"""The leader's end of a host's uplink: carries its sessions to and from the dispatcher."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Sequence
from functools import partial
from typing import assert_never

from manager.dispatcher.events import HostDelayed, HostHeard, HostLost, Registration
from manager.dispatcher.loop import Leadership, OpenSession
from proto.errors import SwarmError, UnavailableError
from proto.ids import NodeID
from proto.networking.examination import ExaminationRequest
from proto.sessions.assignments import Outgoing, SessionInfo
from proto.sessions.connections import ConnectionRequest
from proto.sessions.hosting import (
    Answered,
    Applied,
    Beats,
    Ended,
    Examined,
    Failure,
    FromHost,
    FromLeader,
    Greeting,
    Joined,
    Left,
    Measured,
    Progress,
    Report,
    Ticket,
    Told,
)
from proto.sessions.logs import LogRequest

QUEUED_MAX = 200_000
"""How many messages may wait for a host that does not read; then its uplink ends."""


class HostLink:
    """One uplink during one leadership."""

    def __init__(self, leadership: Leadership, host_id: NodeID) -> None:
        """Begin without sessions, and end the host's former uplink."""
        self._leadership = leadership
        self._host_id = host_id
        self._sessions: dict[int, OpenSession] = {}
        self._opening: dict[int, asyncio.Task[None]] = {}
        self._working: set[asyncio.Task[None]] = set()
        self._queued: list[FromLeader] = []
        self._has_news = asyncio.Event()
        self._end: SwarmError | None = None
        self._is_behind = True
        leadership.add_uplink(host_id, self.close)

    async def send(self, messages: Sequence[FromHost]) -> None:
        """Take a batch of the host.

        Raises:
            SwarmError: the uplink has ended.
        """
        if self._end is not None:
            raise self._end
        self._leadership.handle(HostHeard(self._host_id, self._is_behind))
        for message in messages:
            if isinstance(message, Beats):
                self._take_beats(message)
            elif isinstance(message, Joined):
                self._opening[message.key] = self._start(self._open(message))
            elif (session := self._sessions.get(message.key)) is not None:
                self._take(session, message)
            elif isinstance(message, Left) and message.key in self._opening:
                self._opening.pop(message.key).cancel()

    async def receive(self) -> Sequence[FromLeader]:
        """Wait for the next batch for the host; raises as `send`."""
        await self._has_news.wait()
        if self._end is not None:
            raise self._end
        self._has_news.clear()
        batch, self._queued = self._queued, []
        return batch

    def close(self, reason: SwarmError | None = None) -> None:
        """End the uplink. The host keeps its sessions, and their nodes get time to come back."""
        if self._end is not None:
            return
        self._end = reason or UnavailableError("the uplink has ended")
        self._has_news.set()
        for task in self._working:
            task.cancel()
        session_ids = tuple(session.session_id for session in self._sessions.values())
        self._leadership.handle(HostLost(self._host_id, session_ids))

    def _take_beats(self, beats: Beats) -> None:
        if beats.late_seconds:
            self._leadership.handle(HostDelayed(self._host_id, beats.late_seconds))
        for session in filter(None, map(self._sessions.get, beats.keys)):
            session.heartbeat()
        if beats.is_ping:
            self._is_behind = beats.is_behind
            self._put(Progress(self._leadership.version))

    def _take(
        self, session: OpenSession, message: Report | Applied | Measured | Examined | Left
    ) -> None:
        match message:
            case Report():
                _ = self._start(self._store(session, message))
            case Applied():
                session.networks_applied(message.version, message.busy)
            case Measured():
                if message.usages:
                    session.used(message.usages)
                if message.counters:
                    session.counted(message.counters)
            case Examined():
                session.examined(message.answer)
            case Left():
                del self._sessions[message.key]
                session.close(is_goodbye=message.is_goodbye)
            case _:
                assert_never(message)

    def _start(self, work: Coroutine[None, None, None]) -> asyncio.Task[None]:
        task = asyncio.create_task(work)
        self._working.add(task)
        task.add_done_callback(self._working.discard)
        task.add_done_callback(self._leadership.raise_bug_of)
        return task

    async def _open(self, joined: Joined) -> None:
        registration = Registration(
            node_id=joined.node_id,
            description=joined.description,
            address=joined.address,
            certificate_role=joined.certificate_role,
            certificate_until=joined.certificate_until,
            instance=joined.instance,
            state=joined.state,
            greeting=Greeting(attempt=joined.attempt),
            host_id=self._host_id,
            is_kept=joined.is_kept,
            stretch=joined.stretch,
        )
        try:
            session = await self._leadership.open_session(registration)
        except SwarmError as error:
            self._put_failure(Ended(joined.key, Failure.of(error)))
        else:
            self._sessions[joined.key] = session
            session.carry(partial(self._carry, joined.key))
        finally:
            self._opening.pop(joined.key, None)

    async def _store(self, session: OpenSession, report: Report) -> None:
        try:
            if report.statuses is not None:
                await session.update_statuses(report.statuses)
            if report.description is not None:
                await session.describe(report.description)
            if report.attachments is not None:
                await session.attach(report.attachments)
        except SwarmError as error:
            self._put_failure(Answered(report.key, report.call, Failure.of(error)))
        else:
            self._put(Answered(report.key, report.call))

    def _carry(self, key: int, message: Outgoing | Ticket | SwarmError) -> None:
        match message:
            case Ticket():
                self._put(Told(key, ticket=message))
            case SessionInfo():
                self._put(Told(key, info=message))
            case LogRequest():
                self._put(Told(key, logs=message))
            case ConnectionRequest():
                self._put(Told(key, connection=message))
            case ExaminationRequest():
                self._put(Told(key, examination=message))
            case _:
                assert isinstance(message, SwarmError), "a hosted session has tickets for the rest"
                if self._sessions.pop(key, None) is not None:
                    self._put(Ended(key, Failure.of(message)))

    def _put_failure(self, message: Ended | Answered) -> None:
        """Pass a failure on, unless the leadership is over: the host then asks the next leader."""
        if self._leadership.is_leading():
            self._put(message)
        else:
            self.close(UnavailableError("this manager is no longer the leader"))

    def _put(self, message: FromLeader) -> None:
        if self._end is not None:
            return
        self._queued.append(message)
        self._has_news.set()
        if len(self._queued) == QUEUED_MAX:
            # Not now: the dispatcher may be in the middle of an event.
            reason = UnavailableError("the host does not read its uplink")
            asyncio.get_running_loop().call_soon(self.close, reason)
