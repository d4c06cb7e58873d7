"""The shell of the dispatcher, which runs on the leader.

It turns calls, changes in the store and the time into events for `machine`, and carries out the
machine's instructions: writes, messages and answers. All sessions share one watch on the store and
one timer.

The dispatcher works while `run` does, that is, while this manager leads. Each leadership has its
own machine, and all sessions end with it.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import itertools
import random
from collections.abc import AsyncIterator, Callable, Sequence
from typing import Any, assert_never

import structlog

from manager.dispatcher.events import (
    NOBODY,
    AnswerSubscriber,
    AttachmentReport,
    CallID,
    Close,
    ClusterFacts,
    Confirm,
    DescriptionReport,
    Event,
    ExaminationAnswered,
    ExaminationAsked,
    HeartbeatReceived,
    HeldNodes,
    Instruction,
    LogSubscribed,
    LogUnsubscribed,
    LostTasks,
    NetworksApplied,
    NodeDelayed,
    NodeFailures,
    Open,
    PassAnswer,
    ReadyToSend,
    Refuse,
    Registration,
    ReportIgnored,
    ReportPeriod,
    Request,
    RequestReceived,
    Send,
    SessionEnded,
    SessionID,
    SilentNodes,
    StandInReported,
    StatusReport,
    StoreChanged,
    StoreWrite,
    TimerExpired,
    UnconfirmedStops,
    WakeAt,
    Write,
    WriteFailed,
    WriteStored,
)
from manager.dispatcher.machine import DispatcherMachine
from manager.dispatcher.networking.networks import PROXY_KINDS, NetworkDirectory
from manager.dispatcher.writer import Writer
from manager.dispatcher.writes import operations_of
from manager.proxy.reports import note_report
from manager.store.store import Store
from manager.store.watch import Watch
from nodeport.access.validation import checked_text
from proto.clock import Clock
from proto.errors import RedirectedError, RuntimeFailedError, SwarmError, UnavailableError
from proto.ids import NodeID, TaskID
from proto.monitoring.metrics import Histogram
from proto.monitoring.usage import REPORTED_MAX, LatestUsage, TaskUsage
from proto.networking.examination import RESULTS, Examination, ExaminationAnswer, ExaminationResult
from proto.objects import (
    Account,
    AttachmentRequest,
    Cluster,
    Departure,
    Network,
    Node,
    NodeDescription,
    RetiringService,
    Service,
    Task,
)
from proto.routing.proxy import RouteCounters
from proto.sessions.assignments import (
    AgentState,
    AssignmentChanges,
    Numbered,
    Outgoing,
    SessionInfo,
    StatusUpdate,
)
from proto.sessions.connections import TaskRequest
from proto.sessions.hosting import Greeting, Ticket
from proto.sessions.managers import ManagerPeer
from proto.states import TaskState
from proto.system.pacing import Breaks
from proto.system.waiting import until_first

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

WATCHED_KINDS = (Task, Node, Cluster, Service, RetiringService, Network, Account, *PROXY_KINDS)
"""The objects whose changes can concern a node."""

START_SECONDS_MAX = 2.0
"""How long a registration waits for a new leader's dispatcher to start before it is refused."""

READ_TASKS_MAX = 2000
"""The networks of more tasks are read in a thread: a leader silent for a second is replaced."""

TIMER_SECONDS = 0.000_001
"""How much too early a timer of the event loop may come."""

GC_SESSIONS_MIN = 100
GC_THRESHOLDS = (4_000, 1, 50_000)
"""The thresholds of the garbage collector from `GC_SESSIONS_MIN` sessions on.

Each session consists of some fifty objects with a long life. With Python's default thresholds the
collector visits all of them again and again while many nodes register, and stops the event loop for
up to half a second. Then nodes take the manager for dead and register again. The young generations
stay small, since the collector takes a microsecond or two for each of their objects.
"""

GC_CHANGES_MAX = 400
"""After so many changes of the store the young generations are collected in any case. Python counts
new objects less the freed ones, so while new rows replace old ones they would grow unnoticed."""


class Dispatcher:
    """The dispatcher of this manager; used from one event loop only.

    Attributes:
        sending: how long tasks took from their assignment to a node until they were sent there.
    """

    def __init__(
        self,
        store: Store,
        *,
        clock: Clock,
        rng: random.Random,
        managers: Callable[[], Sequence[ManagerPeer]],
        renewing: Callable[[], frozenset[NodeID]] = frozenset,
        unreachable: Callable[[], frozenset[NodeID]] = frozenset,
        usage: LatestUsage | None = None,
        own_id: NodeID = NodeID(""),  # noqa: B008 -- a string
        managers_delay: Callable[[], float] = float,
        cut_off: Callable[[], float] = float,
    ) -> None:
        """Prepare a dispatcher, which begins to work with `run`.

        The functions are called for nearly every event, so they must be quick.

        Args:
            store: the state of the cluster.
            clock: the monotonic time is for timeouts, the wall-clock time for the store.
            rng: draws the IDs of sessions.
            managers: returns the managers with their addresses, for the nodes.
            renewing: returns the nodes that have to renew their certificates now.
            unreachable: returns the managers with which the replicated log has no connection.
            usage: is told what nodes report about the use of their tasks.
            own_id: this manager's node.
            managers_delay: returns the largest recent delay among the managers, in seconds.
            cut_off: returns for how many seconds this manager had no majority before its election.
        """
        self._own_id = own_id
        self._cut_off = cut_off
        self._managers_delay = managers_delay
        self._usage = usage or LatestUsage()
        self._store = store
        self._clock = clock
        self._rng = rng
        self._managers = managers
        self._renewing = renewing
        self._unreachable = unreachable
        self._writer = Writer(store)
        self.sending = Histogram()
        self._leadership: Leadership | None = None
        self._started = asyncio.Event()

    async def run(self) -> None:
        """Run until the leadership ends, and then end all sessions.

        Raises:
            NotLeaderError: this manager does not lead.
        """
        self._check_leader()
        term = self._store.term
        async with self._store.watch(*WATCHED_KINDS) as watch:
            watch.batch_bursts(Service)
            networks = await read_networks(watch)
            leadership = Leadership(
                self._clock,
                self._rng,
                self._writer,
                self._facts,
                self.sending,
                usage=self._usage,
                networks=networks,
                is_leading=lambda: self._store.term == term,
            )
            self._leadership = leadership
            self._started.set()
            log.info("dispatcher_began", term=term, nodes=len(watch.view.nodes))
            try:
                await until_first(
                    self._store.role_changed(term), leadership.follow(watch), leadership.keep_time()
                )
            finally:
                self._started.clear()
                self._leadership = None
                leadership.end(self._not_leading)
        log.info("dispatcher_ended", term=term)

    async def register(
        self,
        node_id: NodeID,
        description: NodeDescription,
        *,
        address: str = "",
        is_local: bool = False,
        certificate_role: str = "",
        certificate_until: float = float("inf"),
        instance: str = "",
        state: AgentState = AgentState(),  # noqa: B008 -- frozen
        greeting: Greeting = Greeting(),  # noqa: B008 -- frozen
    ) -> OpenSession:
        """Open a session for a node, which is READY from then on.

        An older session of the same program ends. The arguments are those of `events.Registration`.

        Raises:
            DuplicateNodeError: another program has registered as the same node and is alive.
            NotLeaderError: another manager leads.
            RemovedError: the node is not in the cluster, or no longer.
            UnavailableError: the node registers too often, or the change could not be stored.
        """
        return await self.open_session(
            Registration(
                node_id=node_id,
                description=description,
                address=address,
                is_local=is_local,
                certificate_role=certificate_role,
                certificate_until=certificate_until,
                instance=instance,
                state=state,
                greeting=greeting,
            )
        )

    async def open_session(self, registration: Registration) -> OpenSession:
        """Do what `register` does, for a node that is connected to this manager.

        Raises:
            RedirectedError: the cluster is large, and a follower should take the node.
        """
        leadership = await self._started_leadership()
        if registration.greeting.attempt and not registration.greeting.insists:
            other = leadership.machine.other_host(self._clock.monotonic())
            if other is not None and other.node_id != registration.node_id:
                raise RedirectedError(other.address)
        return await leadership.open_session(registration)

    async def leadership(self) -> Leadership:
        """Return the present leadership, for the uplink of a manager that hosts sessions.

        Raises:
            NotLeaderError: another manager leads.
            UnavailableError: the dispatcher has not begun yet.
        """
        return await self._started_leadership()

    async def stand_in(self, node_id: NodeID, ended: frozenset[TaskID]) -> bool:
        """Take a heartbeat of a restarting daemon's stand-in; return whether it is still needed.

        Raises:
            NotLeaderError: another manager leads.
            UnavailableError: the dispatcher has not begun yet.
        """
        leadership = await self._started_leadership()
        leadership.handle(StandInReported(node_id, ended))
        node = self._store.view().nodes.get(node_id)
        absence = None if node is None else node.absence
        return absence is not None and absence.departure is Departure.RESTART

    async def log_subscriptions(self) -> Subscribers:
        """Return this leadership's subscriptions to the output of tasks, to add one or end one.

        Raises:
            NotLeaderError: another manager leads.
            UnavailableError: the dispatcher has not begun yet.
        """
        return (await self._started_leadership()).subscribers

    async def examine(self, node_id: NodeID, examination: Examination) -> ExaminationResult:
        """Let a node examine something, and return what it has found.

        Raises:
            NotLeaderError: another manager leads.
            RuntimeFailedError: the node could not do it.
            UnavailableError: the node has no connection, or lost it.
        """
        leadership = await self._started_leadership()
        answer = await leadership.call(lambda call: ExaminationAsked(call, node_id, examination))
        assert isinstance(answer, ExaminationAnswer)
        if answer.result is None:
            raise RuntimeFailedError(checked_text(answer.problem))
        if not isinstance(answer.result, RESULTS[type(examination)]):
            raise RuntimeFailedError(f"node {node_id} sent an unexpected response")
        return answer.result

    def has_session(self, node_id: NodeID) -> bool:
        """Tell whether a node has a session with this manager."""
        return self.machine is not None and self.machine.has_session(node_id)

    @property
    def heartbeat_seconds(self) -> float:
        """The heartbeat period that this manager asks for; 0 if it does not lead."""
        return 0.0 if self.machine is None else self.machine.heartbeat_seconds

    @property
    def machine(self) -> DispatcherMachine | None:
        """The machine of this leadership, for reading; None if this manager does not lead."""
        return None if self._leadership is None else self._leadership.machine

    async def _started_leadership(self) -> Leadership:
        self._check_leader()
        try:
            async with asyncio.timeout(START_SECONDS_MAX):
                await self._started.wait()
        except TimeoutError:
            self._check_leader()
            raise UnavailableError("this manager's dispatcher has not started yet") from None
        if self._leadership is None:
            raise self._not_leading()
        return self._leadership

    def _check_leader(self) -> None:
        if not self._store.term:
            raise self._not_leading()

    def _not_leading(self) -> SwarmError:
        """Return the error of the store, which names the leader if there is one."""
        return self._store.refusal() or UnavailableError("this manager's dispatcher is restarting")

    def _facts(self) -> ClusterFacts:
        return ClusterFacts(
            view=self._store.view(),
            wall=self._clock.wall(),
            managers=tuple(self._managers()),
            renewing=self._renewing(),
            unreachable=self._unreachable(),
            own_id=self._own_id,
            managers_delay_seconds=self._managers_delay(),
            cut_off_seconds=self._cut_off(),
        )


async def read_networks(watch: Watch) -> NetworkDirectory | None:
    """Return the networks of the state that the watch's events follow; None if that is small."""
    while len(watch.view.tasks) > READ_TASKS_MAX:
        networks = await asyncio.to_thread(NetworkDirectory, watch.view, Breaks())
        if not watch.has_missed_events:
            return networks
        # The machine would read them again, in the event loop.
        watch.drain()
    return None


def measure_sending(histogram: Histogram, message: Outgoing | Ticket, wall: float) -> None:
    """Measure how long new tasks have waited; a new session's whole list says nothing of it."""
    if isinstance(message, Numbered) and message.applies_to:
        assignments = (
            message.content.updated if isinstance(message.content, AssignmentChanges) else ()
        )
        for status in (assignment.task.status for assignment in assignments):
            if status.state is TaskState.ASSIGNED:
                histogram.observe(wall - status.timestamp)


def tune_collector(session_count: int) -> None:
    """Set `GC_THRESHOLDS` when the sessions have become so many."""
    if session_count == GC_SESSIONS_MIN:
        gc.set_threshold(*GC_THRESHOLDS)


class Leadership:
    """The machine of one leadership, with its callers, sessions and subscribers."""

    def __init__(
        self,
        clock: Clock,
        rng: random.Random,
        writer: Writer,
        facts: Callable[[], ClusterFacts],
        sending: Histogram,
        *,
        usage: LatestUsage,
        networks: NetworkDirectory | None,
        is_leading: Callable[[], bool] = lambda: True,
    ) -> None:
        self.is_leading = is_leading
        self._uplinks: dict[NodeID, Callable[[SwarmError], None]] = {}
        self._usage = usage
        self.machine = DispatcherMachine(facts(), clock.monotonic(), rng, networks)
        self.subscribers = Subscribers(self)
        self._clock = clock
        self._writer = writer
        self._facts = facts
        self._sending = sending
        self._sessions: dict[SessionID, OpenSession] = {}
        self._callers: dict[CallID, asyncio.Future[Answer]] = {}
        self._calls = itertools.count(NOBODY + 1)
        self._wake_at = clock.monotonic()
        self._is_over = False
        self._is_sooner = asyncio.Event()
        self._bug: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    @property
    def facts(self) -> ClusterFacts:
        """The present facts about the cluster, for an event."""
        return self._facts()

    @property
    def version(self) -> int:
        """The version of the committed state."""
        return self._facts().view.version

    async def open_session(self, registration: Registration) -> OpenSession:
        """Register a node; raises as `Dispatcher.register`."""
        session = await self.ask(registration)
        assert isinstance(session, OpenSession)
        return session

    def add_uplink(self, host_id: NodeID, close: Callable[[SwarmError], None]) -> None:
        """End a host's former uplink; `close` is called when the new one has to end."""
        if host_id in self._uplinks:
            self._uplinks[host_id](UnavailableError("the manager has opened another uplink"))
        self._uplinks[host_id] = close

    def raise_bug_of(self, task: asyncio.Task[None]) -> None:
        """Have `keep_time` raise the exception of a task that nobody awaits."""
        if not task.cancelled() and (bug := task.exception()) and not self._bug.done():
            self._bug.set_exception(bug)
            self._is_sooner.set()

    def note_usage(self, node_id: NodeID, usages: Sequence[TaskUsage]) -> None:
        """Remember what tasks use, as far as they are the node's own."""
        tasks = self.facts.view.tasks
        own = [
            one
            for one in usages[:REPORTED_MAX]
            if (task := tasks.get(one.task_id)) is not None and task.node_id == node_id
        ]
        self._usage.note(own, self._clock.monotonic())

    def note_traffic(self, node_id: NodeID, counters: Sequence[RouteCounters]) -> None:
        """Remember the requests that a node's proxy has counted."""
        now = self._clock.monotonic()
        note_report(self._usage.traffic, self.facts.view, node_id, counters, now)

    async def follow(self, watch: Watch) -> None:
        """Pass changes of the store to the machine."""
        changes = 0
        async for first in watch:
            events = (*first, *watch.drain())
            self.handle(StoreChanged(events, self.facts))
            changes += len(events)
            if changes >= GC_CHANGES_MAX and len(self._sessions) >= GC_SESSIONS_MIN:
                changes = 0
                gc.collect(1)

    async def keep_time(self) -> None:
        """Send the machine `TimerExpired` at the time that it has asked for.

        This also raises exceptions from `_later`, which has no caller that could handle them.
        """
        while not self._bug.done():
            at, seconds = self._wake_at, self._wake_at - self._clock.monotonic()
            if seconds <= TIMER_SECONDS:
                self._wake_at = float("inf")
                self.handle(TimerExpired(self.facts), max(at, self._clock.monotonic()))
                await asyncio.sleep(0)
                continue
            self._is_sooner.clear()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(None if at == float("inf") else seconds):
                    await self._is_sooner.wait()
        self._bug.result()

    def end(self, reason: Callable[[], SwarmError]) -> None:
        """End all sessions and subscriptions, and answer all waiting callers with an error."""
        self._is_over = True
        # First, so that the hosts are not told that their sessions end.
        for close in self._uplinks.values():
            close(reason())
        self.subscribers.end()
        for session in self._sessions.values():
            session.end_with(reason())
        self._sessions.clear()
        for call in list(self._callers):
            self._answer(call, reason())

    async def ask(self, request: Request) -> Answer:
        """Pass a node's request to the machine, and wait for the answer.

        Returns:
            The session if the request was a registration, else None.
        """
        return await self.call(lambda call: RequestReceived(call, request))

    async def call(self, event_of: Callable[[CallID], Event]) -> Answer:
        """Pass an event to the machine, and wait for the answer to the call that it names."""
        call = CallID(next(self._calls))
        caller: asyncio.Future[Answer] = asyncio.get_running_loop().create_future()
        self._callers[call] = caller
        try:
            self.handle(event_of(call))
            return await caller
        except asyncio.CancelledError:
            is_answered = caller.done() and not caller.cancelled() and not caller.exception()
            if is_answered and isinstance(session := caller.result(), OpenSession):
                session.close()  # It opened just before, and nobody will use it.
            raise
        finally:
            self._callers.pop(call, None)

    def handle(  # noqa: C901, PLR0912 -- one case for each instruction
        self, event: Event, now: float | None = None
    ) -> None:
        """Pass an event to the machine, and carry out its instructions."""
        if self._is_over:
            return
        for instruction in self.machine.handle(event, now or self._clock.monotonic()):
            match instruction:
                case Send(session_id=session_id, message=message):
                    self._sessions[session_id].deliver(message)
                    measure_sending(self._sending, message, self._clock.wall())
                case StoreWrite(call=call, write=write):
                    self._write(call, write)
                case Open(call=call, info=info):
                    self._open(call, info)
                case Close(session_id=session_id, reason=reason):
                    self._sessions.pop(session_id).end_with(reason)
                case Confirm(call=call):
                    self._answer(call, None)
                case Refuse(call=call, error=error):
                    self._answer(call, error)
                case AnswerSubscriber(request_id=request_id, obstacle=obstacle):
                    self.subscribers.answer(request_id, obstacle)
                case PassAnswer(call=call, answer=answer):
                    self._answer(call, answer)
                case WakeAt(at=at):
                    self._wake_at = at
                    self._is_sooner.set()
                case ReportIgnored() | ReportPeriod():
                    pass
                case _:
                    assert_never(instruction)
            _log(instruction)

    def _later(self, event: Event) -> None:
        """Handle an event in a callback; `keep_time` raises an exception that occurs here."""
        try:
            self.handle(event)
        except Exception as bug:  # noqa: BLE001 -- raised by `keep_time`
            if not self._bug.done():
                self._bug.set_exception(bug)
            self._is_sooner.set()

    def _write(self, call: CallID, write: Write) -> None:
        done = self._writer.put(operations_of(write, self.machine.is_present))
        done.add_done_callback(lambda done: self._later(self._outcome(call, write, done)))

    def _outcome(
        self, call: CallID, write: Write, done: asyncio.Future[list[Any]]
    ) -> WriteStored | WriteFailed:
        error = (
            UnavailableError("the write was abandoned") if done.cancelled() else done.exception()
        )
        if error is None:
            _log_stored(write, done.result())
            return WriteStored(call, write, tuple(done.result()), self.facts)
        assert isinstance(error, SwarmError), "the writer raises nothing else"
        if call == NOBODY:
            log.warning("change_not_stored", change=type(write).__name__, error=error.message)
        return WriteFailed(call, write, error)

    def _open(self, call: CallID, info: SessionInfo) -> None:
        session = OpenSession(self, info, self._clock)
        self._sessions[session.session_id] = session
        tune_collector(len(self._sessions))
        caller = self._callers.get(call)
        if caller is not None and not caller.done():
            caller.set_result(session)
        else:
            # The caller was cancelled meanwhile, so nobody will use the session.
            asyncio.get_running_loop().call_soon(session.close)

    def _answer(self, call: CallID, answer: SwarmError | ExaminationAnswer | None) -> None:
        caller = self._callers.pop(call, None)
        if caller is None or caller.done():
            return
        if isinstance(answer, SwarmError):
            caller.set_exception(answer)
        else:
            caller.set_result(answer)


class OpenSession:
    """A node's session, for the service that carries its messages or for an agent in this process.

    Attributes:
        session_id: the session's ID.
        node_id: the node's ID.
        info: the last information that the node was sent about itself and the managers.
        end: the reason why the session ended; None while it is open.
        said_goodbye: whether the agent ended the session because its node is shutting down.
    """

    def __init__(self, leadership: Leadership, info: SessionInfo, clock: Clock) -> None:
        """Begin a session; `info` is its first message."""
        self.session_id = SessionID(info.session_id)
        self.node_id: NodeID = info.node.id
        self.info = info
        self.end: SwarmError | None = None
        self.said_goodbye = False
        self._leadership = leadership
        self._clock = clock
        self._heartbeat = HeartbeatReceived(self.session_id)
        self._is_ready = False
        self._message: Outgoing | None = None
        self._waiter: asyncio.Future[None] | None = None
        self._carrier: Callable[[Outgoing | Ticket | SwarmError], None] | None = None

    # --- from the node ---

    def heartbeat(self) -> None:
        """Record a heartbeat of the node."""
        self._leadership.handle(self._heartbeat)

    def used(self, usages: Sequence[TaskUsage]) -> None:
        """Record what tasks of the node use; this is never stored."""
        self._leadership.note_usage(self.node_id, usages)

    def counted(self, counters: Sequence[RouteCounters]) -> None:
        """Record the requests that the node's proxy has counted; this is never stored."""
        self._leadership.note_traffic(self.node_id, counters)

    def has_published_ports(self) -> bool:
        """Tell whether any service of the cluster publishes a port."""
        return any(service.endpoint.ports for service in self._leadership.facts.view.services)

    async def describe(self, description: NodeDescription) -> None:
        """Store the node's description of itself; it is durable when this returns.

        Raises:
            SwarmError: the session has ended, or the change could not be stored.
        """
        self._check_open()
        await self._leadership.ask(DescriptionReport(self.session_id, self.node_id, description))

    async def attach(self, wanted: Sequence[AttachmentRequest]) -> None:
        """Give the node's stand-alone containers places on networks; the node's row shows them.

        Raises:
            SwarmError: the session has ended, or the change could not be stored.
        """
        self._check_open()
        await self._leadership.ask(AttachmentReport(self.session_id, self.node_id, tuple(wanted)))

    async def update_statuses(self, updates: Sequence[StatusUpdate]) -> None:
        """Store statuses of the node's tasks; they are durable when this returns.

        Raises:
            SwarmError: the session has ended, or the changes could not be stored.
        """
        self._check_open()
        await self._leadership.ask(StatusReport(self.session_id, self.node_id, tuple(updates)))

    def networks_applied(self, version: int, busy: Sequence[TaskID] = ()) -> None:
        """Record that the node has applied all changes of networks up to this version."""
        self._leadership.handle(NetworksApplied(self.session_id, version, frozenset(busy)))

    def examined(self, answer: ExaminationAnswer) -> None:
        """Pass on the node's answer to an examination."""
        self._leadership.handle(ExaminationAnswered(self.session_id, answer))

    def close(self, reason: SwarmError | None = None, *, is_goodbye: bool = False) -> None:
        """End the session, if it is open.

        The node may come back until its timeout is over. With `is_goodbye` it is marked as DOWN
        now.
        """
        reason = reason or UnavailableError("the session has ended")
        self._leadership.handle(SessionEnded(self.session_id, reason, is_goodbye))

    def _check_open(self) -> None:
        if self.end is not None:
            raise self.end

    # --- to the node ---

    async def messages(self) -> AsyncIterator[Outgoing]:
        """Yield the messages for the node, the `SessionInfo` first.

        Raises:
            SwarmError: the reason why the session ended.
        """
        while True:
            yield await self.next()

    async def next(self) -> Outgoing:
        """Wait for the next message for the node, and return it.

        Raises:
            SwarmError: the reason why the session ended.
        """
        assert self._waiter is None, "a session has one reader"
        if not self._is_ready:
            # This event is sent once for each message. If an earlier call of `next` was cancelled,
            # it was sent then, and there may be a message already.
            self._is_ready = True
            self._leadership.handle(ReadyToSend(self.session_id))
        while self.end is None and self._message is None:
            self._waiter = asyncio.get_running_loop().create_future()
            try:
                await self._waiter
            finally:
                self._waiter = None
        self._check_open()
        message, self._message = self._message, None
        assert message is not None
        self._is_ready = False
        return message

    def carry(self, carrier: Callable[[Outgoing | Ticket | SwarmError], None]) -> None:
        """Pass all messages of a hosted session to a function, and last the reason it ended."""
        self._carrier = carrier
        if self.end is None:
            self._leadership.handle(ReadyToSend(self.session_id))
        else:
            carrier(self.end)

    def deliver(self, message: Outgoing | Ticket) -> None:
        """Pass a message to the reader; called at most once after each `ReadyToSend`."""
        if self._carrier is not None:
            self._carrier(message)
            return
        assert not isinstance(message, Ticket), "only hosted sessions have tickets"
        assert self._message is None, "the node was not ready for a message"
        if isinstance(message, SessionInfo):
            self.info = message
        self._message = message
        self._wake()

    def end_with(self, reason: SwarmError) -> None:
        """Record the reason why the session has ended, and wake the reader."""
        self.end = reason
        if self._carrier is not None:
            self._carrier(reason)
        self._wake()

    def _wake(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)


Answer = OpenSession | ExaminationAnswer | None
"""The answers to calls: to a registration, to an examination, and to everything else."""


class Subscribers:
    """The managers that subscribe to the output of tasks, during one leadership.

    Attributes:
        ended: set when the leadership is over, and all subscriptions with it.
    """

    def __init__(self, leadership: Leadership) -> None:
        """Begin without subscriptions."""
        self.ended = asyncio.Event()
        self._leadership = leadership
        self._answers: dict[str, Callable[[str], None]] = {}

    def subscribe(self, request: TaskRequest, answer: Callable[[str], None]) -> None:
        """Have a task's node asked for the task's output, until `unsubscribe`.

        The node is asked now, and again when the task is assigned to another node or the node opens
        a new session.

        Args:
            request: the subscription.
            answer: called now and whenever the node is asked again, with "" or with the reason why
                the node could not be asked.
        """
        self._answers[request.id] = answer
        self._leadership.handle(LogSubscribed(request, self._leadership.facts))

    def unsubscribe(self, request_id: str) -> None:
        """End a subscription; the manager that subscribed tells the node itself."""
        self._answers.pop(request_id, None)
        self._leadership.handle(LogUnsubscribed(request_id))

    def answer(self, request_id: str, obstacle: str) -> None:
        """Pass an answer to the subscriber, unless it has unsubscribed."""
        answer = self._answers.get(request_id)
        if answer is not None:
            answer(obstacle)

    def end(self) -> None:
        """End all subscriptions, because the leadership has ended."""
        self._answers.clear()
        self.ended.set()


def _log(instruction: Instruction) -> None:  # noqa: C901, PLR0912 -- one case for each
    """Log the instructions that matter to an operator."""
    match instruction:
        case Open(info=info, host_id=host_id):
            through = {"through": host_id} if host_id else {}
            log.info("node_registered", node_id=info.node.id, session_id=info.session_id, **through)
        case Close(session_id=session_id, node_id=node_id, reason=reason):
            log.info("session_ended", node_id=node_id, session_id=session_id, reason=reason.message)
        case StoreWrite(write=NodeFailures(node_ids=node_ids, reason=reason)):
            for node_id in node_ids:
                log.warning("node_down", node_id=node_id, reason=reason)
        case StoreWrite(write=HeldNodes(node_ids=node_ids)):
            log.warning("outage_suspected", nodes=node_ids)
        case StoreWrite(write=SilentNodes(node_ids=node_ids)):
            for node_id in node_ids:
                log.warning("node_silent", node_id=node_id)
        case StoreWrite(write=NodeDelayed(node_id=node_id, seconds=seconds)):
            log.warning("node_slow", node_id=node_id, late_seconds=round(seconds, 1))
        case StoreWrite(write=UnconfirmedStops(late=late)):
            for one in late:
                log.warning("drain_unconfirmed", task_id=one.task_id, nodes=one.node_ids)
        case ReportPeriod(seconds=seconds, is_longer=True):
            log.warning("heartbeat_lengthened", seconds=seconds, reason="a manager is overloaded")
        case ReportPeriod(seconds=seconds):
            log.info("heartbeat_shortened", seconds=seconds)
        case ReportIgnored(node_id=node_id, burst=burst):
            log.warning(
                "statuses_ignored",
                node_id=node_id,
                count=burst.count,
                task_id=burst.first.task_id,
                reason=burst.first.reason,
            )
        case _:
            pass


def _log_stored(write: Write, results: Sequence[Any]) -> None:
    if isinstance(write, LostTasks):
        log.warning("tasks_orphaned", nodes=len(write.node_ids), tasks=sum(results))
