"""Takes the sessions of nodes on every manager, and keeps the uplink to the leader."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from collections.abc import Callable, Hashable, Sequence
from typing import Protocol

import structlog

from manager.dispatcher.assignments import changed_assignments
from manager.dispatcher.descriptions import accepted
from manager.dispatcher.events import Registration
from manager.dispatcher.hosting.feed import Feed
from manager.dispatcher.hosting.link import HostLink
from manager.dispatcher.hosting.rejoins import Rejoins
from manager.dispatcher.hosting.session import HostedSession
from manager.dispatcher.hosting.standing import Standing, ping_seconds
from manager.dispatcher.liveness.heartbeats import HeartbeatSettings
from manager.dispatcher.loop import (
    WATCHED_KINDS,
    Dispatcher,
    OpenSession,
    measure_sending,
    read_networks,
    tune_collector,
)
from manager.dispatcher.networking.networks import NetworkDirectory
from manager.dispatcher.overload.timer import TimerDelays
from manager.store import Store, View
from manager.store.watch import Change, Event, Watch
from nodeport.access.validation import checked_instance
from proto.clock import Clock
from proto.errors import (
    NotLeaderError,
    RemovedError,
    SwarmError,
    UnavailableError,
)
from proto.ids import NodeID
from proto.objects import Node, NodeDescription
from proto.sessions.assignments import AgentState, Outgoing
from proto.sessions.hosting import (
    Answered,
    Applied,
    Beats,
    FromHost,
    FromLeader,
    Greeting,
    Left,
    Measured,
    Progress,
    Told,
)
from proto.sessions.spread import SPREAD_NODES_MIN
from proto.system.backoff import grow_pause
from proto.system.waiting import until_first

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

RETRY_SECONDS = 0.05
"""How soon a host tries the uplink again; the pause doubles while the leader stays the same."""
RETRY_SECONDS_MAX = 1.0
BUILT_MAX = 16
"""Messages for nodes in one turn of the event loop. Thousands at once would take seconds."""
BATCH_MAX = 100
"""How many messages one batch has. The leader handles a batch without a break."""
BATCH_PAUSE_SECONDS = 0.005
"""The pause after a batch in a large cluster, in which the next one fills."""


class Uplink(Protocol):
    """A host's stream to the leader; both methods raise `SwarmError` when it has ended."""

    async def send(self, messages: Sequence[FromHost]) -> None:
        """Send a batch."""

    async def receive(self) -> Sequence[FromLeader]:
        """Wait for a batch."""


Connect = Callable[[NodeID], contextlib.AbstractAsyncContextManager[Uplink]]
"""Opens an uplink to the manager with an ID."""


class SessionHost:
    """Implements `nodeport.served.Dispatcher` for a manager, whether or not it leads."""

    def __init__(
        self,
        store: Store,
        dispatcher: Dispatcher,
        *,
        own_id: NodeID,
        leader_id: Callable[[], NodeID],
        connect: Connect,
        clock: Clock,
    ) -> None:
        """Prepare a host, which works while `run` runs.

        Args:
            store: this manager's copy of the state.
            dispatcher: this manager's, for the times when it leads.
            own_id: this manager's node.
            leader_id: returns the leader's node; "" if none is known.
            connect: opens an uplink to another manager.
            clock: the time.
        """
        self.clock = clock
        self._store = store
        self._dispatcher = dispatcher
        self._own_id = own_id
        self._leader_id = leader_id
        self._connect = connect
        self._sessions: dict[int, HostedSession] = {}
        self._of_node: dict[NodeID, HostedSession] = {}
        self._keys = itertools.count(1)
        self._has_sessions = asyncio.Event()
        self._standing = Standing()
        self._delays = TimerDelays()
        self._building = asyncio.Semaphore(BUILT_MAX)
        self._is_adrift = False
        # What is to be sent, in its order; None without an uplink.
        self._outbox: dict[Hashable, FromHost] | None = None
        self._beats: dict[int, None] = {}
        self._has_mail = asyncio.Event()
        self._rejoins = Rejoins()
        # The state that messages are built from, and the sessions that wait for a newer one.
        self._view = store.view()
        self._directory: NetworkDirectory | None = None
        self._waiting: dict[int, HostedSession] = {}

    @property
    def session_count(self) -> int:
        """How many sessions this manager hosts, without the direct ones of a leader."""
        return len(self._sessions)

    async def open_uplink(self, host_id: NodeID) -> HostLink:
        """Open a manager's uplink to this one; raises as `Dispatcher.leadership`."""
        return HostLink(await self._dispatcher.leadership(), host_id)

    async def run(self) -> None:
        """Work until cancelled, and end all sessions then."""
        try:
            await until_first(self._keep_uplink(), self._follow_store(), self._keep_standing())
        finally:
            self._close_all("this manager is stopping")

    async def register(
        self,
        node_id: NodeID,
        description: NodeDescription,
        *,
        address: str,
        certificate_role: str,
        certificate_until: float,
        instance: str,
        state: AgentState = AgentState(),  # noqa: B008 -- frozen
        greeting: Greeting = Greeting(),  # noqa: B008 -- frozen
    ) -> OpenSession | HostedSession:
        """Open a session; see `Dispatcher.register`.

        Raises:
            NotLeaderError: this manager cannot serve the node now, or the node needs the leader.
        """
        registration = Registration(
            node_id=node_id,
            description=description,
            address=address,
            certificate_role=certificate_role,
            certificate_until=certificate_until,
            instance=instance,
            state=state,
            greeting=greeting,
        )
        if self._store.term or not greeting.attempt:
            return await self._dispatcher.open_session(registration)
        if self._outbox is None or not self._takes_sessions():
            raise NotLeaderError
        accepted(node_id, description)  # An oversized one must not get onto the uplink.
        checked_instance(instance)
        session = HostedSession(self, next(self._keys), registration)
        self._sessions[session.key] = session
        self._has_sessions.set()
        tune_collector(len(self._sessions))
        self.post(session.joined())
        try:
            feed = await session.opened()
        except BaseException:
            session.close()
            raise
        if session.end is None:
            self._of_node[node_id] = session
            feed.set_adrift(is_adrift=self._is_adrift)
        log.info("session_hosted", node_id=node_id)
        return session

    # --- for the sessions ---

    def post(self, message: FromHost, slot: Hashable = None) -> None:
        """Send the leader a message, if there is an uplink."""
        if self._outbox is not None:
            self._outbox[next(self._keys) if slot is None else slot] = message
            self._has_mail.set()

    def post_latest(self, message: Applied | Measured, kind: str) -> None:
        """Send a message in place of one of its session and kind that still waits."""
        self.post(message, (message.key, kind))

    def beat(self, key: int) -> None:
        """Pass a heartbeat on: at once in a small cluster, else with the next batch."""
        self._beats[key] = None
        if len(self._sessions) <= SPREAD_NODES_MIN:
            self._has_mail.set()

    def remove(self, session: HostedSession, *, is_goodbye: bool) -> None:
        """Forget a session that has ended."""
        del self._sessions[session.key]
        self._waiting.pop(session.key, None)
        if self._of_node.get(session.node_id) is session:
            del self._of_node[session.node_id]
        if not self._sessions:
            self._has_sessions.clear()
        self.post(Left(session.key, is_goodbye))
        self._rejoins.remove(session.key)
        self._rejoin_some()

    def hurry(self, key: int) -> None:
        """Register a session again before those of idle nodes, if it waits for that."""
        self._rejoins.hurry(key)

    def _rejoin_some(self) -> None:
        for key in self._rejoins.take():
            session = self._sessions[key]
            self.post(session.joined(session.find_stretch(self._heartbeats())))

    async def take_turn(self) -> None:
        """Wait until a session may build a message, so that the log is served in between."""
        await self._building.acquire()
        asyncio.get_running_loop().call_soon(self._building.release)

    def next_message(self, session: HostedSession, feed: Feed) -> Outgoing | None:
        """Return a session's next message; it is woken when a newer state may bring one."""
        message = feed.next_message(self._view, self._directory)
        if feed.is_waiting or self._directory is None:
            self._waiting[session.key] = session
        if message is not None:
            measure_sending(self._dispatcher.sending, message, self.clock.wall())
        return message

    # --- the uplink ---

    async def _keep_uplink(self) -> None:
        pause, former = RETRY_SECONDS, NodeID("")
        while True:
            leader = self._leader_id()
            if self._store.term and not self._sessions:
                await self._store.role_changed(self._store.term)
            elif leader and (self._sessions or leader != self._own_id):
                began = self.clock.monotonic()
                await until_first(self._try_uplink(leader), self._until_other(leader))
                has_lasted = self.clock.monotonic() - began > RETRY_SECONDS_MAX
                is_new = has_lasted or leader != former
                pause = grow_pause(0 if is_new else pause, RETRY_SECONDS, RETRY_SECONDS_MAX)
                former = leader
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(pause):
                        await self._until_other(leader, RETRY_SECONDS)
                continue
            await asyncio.sleep(RETRY_SECONDS)

    async def _until_other(self, leader: NodeID, seconds: float = 4 * RETRY_SECONDS) -> None:
        """Wait for another leader. During an election the former one may still be the best."""
        while self._leader_id() in {leader, ""}:  # noqa: ASYNC110 -- the log has no event for it
            await asyncio.sleep(seconds)

    async def _try_uplink(self, leader: NodeID) -> None:
        try:
            if leader == self._own_id:
                with contextlib.closing(await self.open_uplink(leader)) as link:
                    await self._use(link, is_own=True)
            else:
                async with self._connect(leader) as uplink:
                    await self._use(uplink, is_own=False)
        except SwarmError as error:
            log.debug("uplink_ended", leader=leader, reason=error.message)

    def _close_silent(self) -> None:
        """End the sessions of silent nodes, unless their heartbeats may be waiting here unread."""
        now, heartbeats = self.clock.monotonic(), self._heartbeats()
        timeout = heartbeats.timeout_seconds
        if self._delays.was_late(now - timeout, now):
            return
        for session in list(self._sessions.values()):
            is_silent = now - session.heard_at > timeout * session.find_stretch(heartbeats)
            if is_silent and not session.has_reports:
                session.close(UnavailableError(f"node {session.node_id} sent no heartbeat in time"))

    async def _use(self, uplink: Uplink, *, is_own: bool) -> None:
        self._close_silent()
        self._outbox = {}
        self._beats.clear()
        self._rejoins = Rejoins(self._sessions)
        for session in self._sessions.values():
            if session.has_work:
                self.hurry(session.key)
        self._rejoin_some()
        log.info("uplink_opened", kept_sessions=len(self._sessions))
        try:
            await until_first(self._send_all(uplink, is_own=is_own), self._receive_all(uplink))
        finally:
            self._outbox, self._rejoins = None, Rejoins()
            for session in list(self._sessions.values()):
                session.uplink_lost()

    async def _send_all(self, uplink: Uplink, *, is_own: bool) -> None:
        """Send batches; on the leader itself only as long as there are sessions."""
        outbox, ping_at = self._outbox, self.clock.monotonic()
        assert outbox is not None
        while self._sessions or outbox or not is_own:
            self._has_mail.clear()
            now = self.clock.monotonic()
            batch = [outbox.pop(slot) for slot in list(itertools.islice(outbox, BATCH_MAX))]
            if now >= ping_at:
                ping_at = now + ping_seconds(self._heartbeats().timeout_seconds)
                late = self._delays.take_longest(now)
                batch.insert(0, Beats(tuple(self._beats), True, not self._is_current(), late))
            elif self._beats:
                batch.insert(0, Beats(tuple(self._beats)))
            self._beats.clear()
            if batch:
                await uplink.send(batch)
            if outbox or len(self._sessions) > SPREAD_NODES_MIN:
                await asyncio.sleep(BATCH_PAUSE_SECONDS)
            if not outbox:
                timer = asyncio.get_running_loop().call_later(
                    max(ping_at - self.clock.monotonic(), BATCH_PAUSE_SECONDS), self._has_mail.set
                )
                try:
                    await self._has_mail.wait()
                finally:
                    timer.cancel()

    async def _receive_all(self, uplink: Uplink) -> None:
        while True:
            for message in await uplink.receive():
                if isinstance(message, Progress):
                    self._standing.heard(message.version, self.clock.monotonic())
                    self._advise()
                elif (session := self._sessions.get(message.key)) is None:
                    continue
                elif isinstance(message, Told):
                    self._rejoins.remove(message.key)
                    session.take(message)
                elif isinstance(message, Answered):
                    session.answer(message)
                else:
                    session.close(message.failure.error())
            self._rejoin_some()

    # --- being up to date ---

    def _heartbeats(self) -> HeartbeatSettings:
        cluster = self._store.view().cluster
        return HeartbeatSettings() if cluster is None else HeartbeatSettings.of(cluster.spec)

    def _is_current(self) -> bool:
        return self._standing.is_current(self._store.view().version, self.clock.monotonic())

    def _takes_sessions(self) -> bool:
        """Tell whether nodes may register. A short lag must not send a crowd to other managers."""
        view, now = self._store.view(), self.clock.monotonic()
        return not self._standing.is_adrift(view.version, len(view.nodes), now)

    async def _keep_standing(self) -> None:
        while True:
            await self._has_sessions.wait()
            seconds = ping_seconds(self._heartbeats().timeout_seconds) / 2
            self._delays.start(self.clock.monotonic() + seconds)
            await asyncio.sleep(seconds)
            now = self.clock.monotonic()
            self._delays.finish(now)
            if self._delays.has_just_paused(now):
                continue
            self._advise()
            if self._standing.is_hopeless(len(self._store.view().nodes), self.clock.monotonic()):
                self._close_all("this manager has no connection to a leader, or is behind it")

    def _advise(self) -> None:
        view = self._store.view()
        is_adrift = self._standing.is_adrift(view.version, len(view.nodes), self.clock.monotonic())
        if is_adrift == self._is_adrift:
            return
        self._is_adrift = is_adrift
        if self._sessions:
            log.info("host_adrift" if is_adrift else "host_recovered", sessions=len(self._sessions))
        for session in self._sessions.values():
            if session.feed is not None:
                session.feed.set_adrift(is_adrift=is_adrift)
                session.wake()

    def _close_all(self, reason: str) -> None:
        for session in list(self._sessions.values()):
            session.close(UnavailableError(reason))

    # --- the state ---

    async def _follow_store(self) -> None:
        """Keep the networks of the state while there are sessions."""
        while True:
            await self._has_sessions.wait()
            # Tickets name versions, which any table may raise.
            async with self._store.watch() as watch:
                try:
                    await self._follow(watch)
                finally:
                    self._directory = None

    async def _follow(self, watch: Watch) -> None:
        directory = await read_networks(watch) or NetworkDirectory(watch.view)
        self._waiting |= self._sessions
        events: Sequence[Event] = ()
        while self._sessions:
            events = (*events, *watch.drain())
            changes = [event for event in events if isinstance(event, Change)]
            if len(changes) < len(events):
                return  # Changes were lost, so the networks are read again.
            self._apply(directory, self._store.view(), changes)
            if (first := await anext(watch, None)) is None:
                await asyncio.Event().wait()  # The manager stops, and cancels this.
            events = first or ()

    def _apply(self, directory: NetworkDirectory, view: View, changes: list[Change]) -> None:
        self._view, self._directory = view, directory
        watched = [c for c in changes if isinstance(c.new or c.old, WATCHED_KINDS)]
        for node_id in directory.apply(view, watched) & self._of_node.keys() if watched else ():
            if (feed := self._of_node[node_id].feed) is not None:
                feed.has_stale_networks = True
        for node_id, task_id in changed_assignments(view, watched):
            if (session := self._of_node.get(node_id)) is not None and session.feed is not None:
                session.feed.task_changed(task_id)
                self.hurry(session.key)
        for change in watched:
            if change.new is None and isinstance(change.old, Node):
                session = self._of_node.get(change.old.id)
                if session is not None:
                    session.close(RemovedError(session.node_id, is_known=True))
        waiting, self._waiting = self._waiting, {}
        for session in waiting.values():
            session.wake()
