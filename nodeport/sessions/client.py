"""The agent's end of a session with the dispatcher, over gRPC.

The client opens its session with any manager that accepts it. It sends heartbeats as often as the
manager asks for, and the node's description whenever that changes. It notices a dead manager within
two seconds, by pings of the connection and by data that is not acknowledged. In a large cluster it
pings more rarely. After a session has ended, the agent decides when to register again.

If its manager advises it to move, it opens the next session first, and then ends the present one.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import random
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence

import msgspec
import structlog
from grpc import ChannelConnectivity, aio

from nodeport.channel import ChannelLimits, open_channel
from nodeport.errors import error_of, error_of_call
from nodeport.leader import LeaderSearch
from nodeport.reachability import PROBE_SECONDS, is_cut_off, is_reachable_again
from nodeport.remotes import Remotes
from nodeport.sessions import pings, wire
from nodeport.sessions.describing import keep_described
from nodeport.sessions.turn import BUSY_SECONDS_MIN, BusyBackoff, Turn
from nodeport.streams import is_admitted, read_spread
from pki.identity import CredentialsSource
from proto.clock import Clock
from proto.errors import (
    DuplicateNodeError,
    NotLeaderError,
    RedirectedError,
    SwarmError,
    UnavailableError,
    reason_of,
)
from proto.ids import ClusterID, NodeID, TaskID, new_id
from proto.monitoring.usage import TaskUsage
from proto.networking.examination import ExaminationAnswer, ExaminationRequest
from proto.networking.networkchanges import KnownNetworkState
from proto.networking.networks import NetworkUpdate
from proto.objects import AttachmentRequest, Node, NodeDescription
from proto.routing.proxy import RouteCounters
from proto.sessions.assignments import (
    AgentState,
    AssignmentChanges,
    Chain,
    CompleteAssignments,
    Orders,
    SessionInfo,
    StatusUpdate,
)
from proto.sessions.connections import TaskRequest
from proto.sessions.hosting import ANY_MANAGER, Greeting
from proto.sessions.managers import ManagerPeer
from proto.sessions.resuming import KnownAssignments
from proto.sessions.spread import EARLY_SECONDS_MAX
from proto.system.backoff import grow_pause
from proto.v1 import dispatcher_pb2 as pb
from proto.v1 import dispatcher_pb2_grpc

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

REGISTER_SECONDS = 4.0
"""How many seconds one manager may take to open a session."""

REGISTER_SECONDS_MAX = 16.0
"""The upper limit of that time, which doubles after each time-out: a node that gives up and tries
again only adds to the load of a busy manager."""

CUT_SECONDS_MAX = 30.0
"""How many seconds `register` waits if no manager can be reached at all."""

ACK_SECONDS_MAX = 5.0
GOODBYE_SECONDS_MAX = 1.0
MESSAGES_MAX = 64

ANSWER_SECONDS_WITH_OTHERS = 1.0
"""How long a manager may take to answer a ping if there are others. The node then has another
session before the leader misses its third heartbeat."""
MOVE_SECONDS_MAX = 2.0
"""How long a move waits for a manager in a small cluster; the node takes no orders meanwhile."""
MOVE_PAUSE_SECONDS = 0.5

RARER_FACTOR_MIN = 2.5
"""A new session is opened again if its pings could be so many times rarer. Their period is a
setting of the connection, and only a session tells how large the cluster is. A busy manager is
spared the second one."""

Call = aio.StreamStreamCall[pb.FromAgent, pb.ToAgent]


class DispatcherClient:
    """Implements `worker.api.DispatcherAccess` for one node."""

    def __init__(
        self,
        node_id: NodeID,
        cluster_id: ClusterID,
        credentials: CredentialsSource,
        remotes: Remotes,
        *,
        clock: Clock,
        rng: random.Random,
        on_session: Callable[[SessionInfo], None],
        on_task_request: Callable[[TaskRequest], None] = lambda _request: None,
        on_examination: Callable[[ExaminationRequest], None] = lambda _request: None,
        describe: Callable[[], NodeDescription],
        address: str = "",
        limits: ChannelLimits = ChannelLimits(),  # noqa: B008 -- frozen
        state: Callable[[], AgentState] = AgentState,
    ) -> None:
        """Create the client; `register` connects.

        Args:
            node_id: the ID of this node.
            cluster_id: the ID of its cluster.
            credentials: returns this node's credentials; called for each session.
            remotes: the known managers; sessions keep this up to date.
            clock: the clock for durations.
            rng: chooses among the managers.
            on_session: called with the first `SessionInfo` of a session, and with each later one.
            on_task_request: called with each request of a manager that concerns one of this node's
                tasks; it must be quick.
            on_examination: called with each request to examine something; it must be quick.
            describe: returns the node's present description; called every few seconds.
            address: the address at which other nodes reach this one; with "" the manager uses that
                of the connection.
            limits: the limits of the connection.
            state: returns what the agent says about itself; called for each session.
        """
        self._node_id = node_id
        self._cluster_id = cluster_id
        self._credentials = credentials
        self._remotes = remotes
        self._clock = clock
        self._rng = rng
        self._on_session = on_session
        self._on_task_request = on_task_request
        self._on_examination = on_examination
        self._describe = describe
        self._address = address
        self._limits = limits
        self._state = state
        self._session: _ClientSession | None = None
        self._instance = new_id(rng)
        self._is_closed = False
        self._spread_seconds = self._heartbeat_seconds = 0.0
        self._knows_spread = False
        # The manager of the last session, unless that has said that it leads no more.
        self._leader: ManagerPeer | None = None
        # The address of that manager if it has not opened another session; it may be dead.
        self._doubtful = ""
        self._turn = Turn(rng)
        self._backoff = BusyBackoff(rng)
        self._register_seconds = REGISTER_SECONDS
        self._attempts = itertools.count(1)
        self._known = KnownAssignments()
        self._known_networks = KnownNetworkState()
        # The manager's advice, the task that follows it, and the session that it has opened.
        self._move_to = ""
        self._moving: asyncio.Task[None] | None = None
        self._opening = asyncio.Lock()
        self._moved: tuple[_ClientSession, Node] | None = None
        self._is_interrupted = False

    async def close(self, *, is_goodbye: bool = False) -> None:
        """End the session and open no more.

        After a goodbye the managers mark the node as DOWN at once.
        """
        self._is_closed = True
        await self._end_session(is_goodbye=is_goodbye)

    async def _end_session(self, *, is_goodbye: bool = False) -> None:
        await self._stop_moving()
        moved, self._moved = self._moved, None
        session, self._session = self._session, None
        if moved is not None:
            await moved[0].close(is_goodbye=is_goodbye)
        if session is not None:
            await session.close(is_goodbye=is_goodbye)

    async def _stop_moving(self) -> None:
        moving, self._moving, self._move_to = self._moving, None, ""
        if moving is not None:
            moving.cancel()
            await asyncio.wait([moving])

    def interrupt(self, reason: str) -> None:
        """End the session, so that the agent opens a new one with the present certificate."""
        self._is_interrupted = True
        if self._session is not None:
            self._session.fail(UnavailableError(reason))

    async def register(self, node_id: NodeID, description: NodeDescription) -> Node:
        """Open a session with a manager; see `worker.api.DispatcherAccess`.

        Raises:
            DuplicateNodeError: another daemon with this node's ID has a session.
            UnavailableError: no manager opens a session now.
            DeniedError: the node may not open a session.
        """
        assert node_id == self._node_id
        if self._is_closed:
            raise UnavailableError("this node is leaving its cluster, or stopping")
        if not self._is_interrupted:
            async with self._opening:  # A move may have ended the last session.
                pass
        if self._moved is not None and not self._is_interrupted:
            (self._session, node), self._moved = self._moved, None
            return node
        await self._end_session()
        try:
            return await self._find_leader(description)
        except DuplicateNodeError:
            raise
        except UnavailableError:
            is_busy = self._backoff.seconds_left(self._clock.monotonic()) > 0
            if is_busy or not await is_cut_off(self._list_addresses()):
                raise
            self._turn.reset()  # The search was slow for want of a network, not of a manager.
            if not await is_reachable_again(self._list_addresses, seconds_max=CUT_SECONDS_MAX):
                raise
        return await self._find_leader(description)

    def _list_addresses(self) -> list[str]:
        return [peer.address for peer in self._remotes.peers()]

    async def _find_leader(self, description: NodeDescription) -> Node:
        """Open a session with the former manager, or else with another in this node's turn."""
        pause = self._turn.seconds_left(self._clock.monotonic(), self._spread_seconds)
        former, self._leader = self._leader, None
        is_interrupted, self._is_interrupted = self._is_interrupted, False
        if former is not None and (is_interrupted or pause > self._heartbeat_seconds):
            # If only this node has lost its session, it would be taken for dead during the pause.
            if not is_interrupted and await is_cut_off([former.address]):
                node = await self._ask_another(former, description, pause)
            else:
                node = await self._ask_former(former, description, pause)
            if node is not None:
                return node
            pause = self._turn.seconds_left(self._clock.monotonic(), self._spread_seconds)
        if former is not None:
            self._doubtful = former.address
        await asyncio.sleep(pause)
        began = self._clock.monotonic()
        try:
            return await self._search(description)
        except DuplicateNodeError:
            # A busy manager may not have seen the end of the former daemon's session yet.
            self._turn.reset()
            raise
        except BaseException:  # Also if it is cancelled: the turn is used up.
            self._turn.failed(self._clock.monotonic() - began)
            raise

    async def _ask_former(
        self, former: ManagerPeer, description: NodeDescription, pause: float
    ) -> Node | None:
        """Try the manager of the last session, within a heartbeat period."""
        await asyncio.sleep(self._rng.uniform(0, min(self._heartbeat_seconds, pause)))
        try:
            return await self._open(former, description, timeout=REGISTER_SECONDS / 2)
        except (TimeoutError, UnavailableError) as error:
            log.debug("session_not_reopened", address=former.address, reason=reason_of(error))
            return None

    async def _ask_another(
        self, former: ManagerPeer, description: NodeDescription, pause: float
    ) -> Node | None:
        """Try one other manager before this node's turn, if the leader would not wait for that."""
        peer = self._remotes.choose(self._rng, tried={former.address})
        if peer is None or pause <= EARLY_SECONDS_MAX:
            return None
        await asyncio.sleep(self._rng.uniform(0, EARLY_SECONDS_MAX - PROBE_SECONDS))
        try:
            self._session, node = await self._opened(
                peer, description, timeout=REGISTER_SECONDS, insists=True, is_early=True
            )
        except (TimeoutError, UnavailableError) as error:
            log.debug("session_not_moved", address=peer.address, reason=reason_of(error))
            return None
        return node

    async def _search(self, description: NodeDescription) -> Node:
        """Ask one manager after the other for a session."""
        search = LeaderSearch(self._remotes, self._rng, doubtful=self._doubtful)
        reason = "this node has no manager addresses"
        redirecting: list[ManagerPeer] = []
        while (peer := search.next() or next(iter(redirecting), None)) is not None:
            # The leader has named another manager, but no other has taken this node.
            insists = peer in redirecting
            if insists:
                redirecting.clear()
            seconds = self._timeout(self._register_seconds)
            if pause := self._backoff.seconds_left(self._clock.monotonic()):
                await asyncio.sleep(pause)
            began = self._clock.monotonic()
            try:
                return await self._open(peer, description, timeout=seconds, insists=insists)
            except TimeoutError:
                self._register_seconds = grow_pause(seconds, 0, REGISTER_SECONDS_MAX)
                search.failed(peer, UnavailableError("the manager did not respond in time"))
                reason = f"{peer.address} did not respond within {seconds:g} s"
            except DuplicateNodeError:
                raise
            except UnavailableError as error:
                search.failed(peer, error)
                if isinstance(error, RedirectedError) and not insists:
                    redirecting.append(peer)
                reason = f"{peer.address}: {error.message}"
            spread = self._spread_seconds if self._knows_spread else None
            self._backoff.note_failure(began, self._clock.monotonic(), spread)
        raise UnavailableError(f"no manager accepts this node ({reason})")

    def _timeout(self, seconds: float) -> float:
        """Lengthen the time for opening a session in a large cluster: the next turn is far away."""
        return min(max(seconds, self._assume_spread()), REGISTER_SECONDS_MAX)

    def _assume_spread(self) -> float:
        return self._spread_seconds if self._knows_spread else pings.ASSUMED_SPREAD_SECONDS

    async def _open(
        self,
        peer: ManagerPeer,
        description: NodeDescription,
        *,
        timeout: float,
        insists: bool = True,
    ) -> Node:
        self._session, node = await self._opened(
            peer, description, timeout=timeout, insists=insists
        )
        return node

    async def _opened(
        self,
        peer: ManagerPeer,
        description: NodeDescription,
        *,
        timeout: float,
        insists: bool,
        is_early: bool = False,
    ) -> tuple[_ClientSession, Node]:
        """Return a new session that sends its heartbeats, and this node's row."""
        while True:
            began = self._clock.monotonic()
            session, assumed = await self._connect(peer, timeout)
            waited = self._clock.monotonic() - began
            greeting = Greeting(
                attempt=next(self._attempts),
                # Being sent to another manager would cost busy managers another handshake.
                insists=insists or waited > BUSY_SECONDS_MIN,
                tasks=self._known.fingerprints(),
                networks=self._known_networks.digests(),
                is_early=is_early,
            )
            # The manager may have a queue. Waiting there is no slower than waiting for a new turn.
            seconds = max(timeout - waited, 2 * self._spread_seconds, BUSY_SECONDS_MIN)
            info = await session.open(
                description, self._address, timeout=seconds, state=self._state(), greeting=greeting
            )
            self._spread_seconds = info.spread_seconds
            is_busy = self._clock.monotonic() - began > BUSY_SECONDS_MIN
            rarer = self._silence_seconds(info.spread_seconds) / self._silence_seconds(assumed)
            if is_busy or rarer < RARER_FACTOR_MIN or assumed >= pings.ASSUMED_SPREAD_SECONDS:
                break
            await session.close()
        self._remotes.observe(peer.address, is_good=True)
        self._leader, self._doubtful = peer, ""
        self._turn.reset()
        self._backoff.reset()
        self._register_seconds = REGISTER_SECONDS
        self._take(info)
        session.start(description)
        log.info("dispatcher_found", address=peer.address, session_id=info.session_id)
        return session, info.node

    async def _connect(self, peer: ManagerPeer, timeout: float) -> tuple[_ClientSession, float]:
        """Return a stream that the manager has accepted, and the spread for which it was made."""
        while True:
            assumed = self._assume_spread()
            session = self._new_session(peer, assumed)
            spread = await session.connect(timeout, min(assumed, REGISTER_SECONDS_MAX))
            if not self._knows_spread:
                self._knows_spread, self._spread_seconds = True, spread
            if not pings.is_too_slow(assumed, self._spread_seconds):
                return session, assumed
            await session.close()

    async def _move(self) -> None:
        """Follow the advice: ask a named manager once, or else the others until one agrees."""
        while advice := self._move_to:
            is_urgent = advice == ANY_MANAGER
            await asyncio.sleep(self._rng.uniform(0, self._spread_seconds) * is_urgent)
            session, present = self._session, self._leader
            others = [
                peer
                for peer in self._remotes.peers()
                if present
                and peer.address != present.address
                and self._move_to in {ANY_MANAGER, peer.node_id}
            ]
            self._rng.shuffle(others)
            for peer in others:
                if session is None or session is not self._session or not self._move_to:
                    break
                if await self._try_move(session, peer):
                    return
            if not is_urgent and self._move_to == advice:
                return
            await asyncio.sleep(MOVE_PAUSE_SECONDS)

    async def _try_move(self, session: _ClientSession, peer: ManagerPeer) -> bool:
        async with self._opening:
            try:
                # The leader ends the present session even if this node has given up on the new one.
                self._moved = await self._opened(
                    peer, self._describe(), timeout=self._timeout(MOVE_SECONDS_MAX), insists=True
                )
            except (TimeoutError, SwarmError) as error:
                log.debug("session_not_moved", address=peer.address, reason=reason_of(error))
                return False
            session.fail(UnavailableError("the session has moved to another manager"))
            return True

    def _silence_seconds(self, spread_seconds: float) -> float:
        return pings.choose_silence_seconds(spread_seconds, self._limits.silence_seconds)

    def _new_session(self, peer: ManagerPeer, spread_seconds: float) -> _ClientSession:
        limits = msgspec.structs.replace(
            self._limits,
            silence_seconds=self._silence_seconds(spread_seconds),
            pause_seconds=pings.choose_pause_seconds(spread_seconds),
        )
        if len(self._remotes.peers()) > 1 and not spread_seconds:
            answer_seconds = min(limits.answer_seconds, ANSWER_SECONDS_WITH_OTHERS)
            limits = msgspec.structs.replace(limits, answer_seconds=answer_seconds)
        channel = open_channel(peer, self._cluster_id, self._credentials(), limits)
        return _ClientSession(
            channel,
            describe=self._describe,
            on_session=self._take,
            on_task_request=self._on_task_request,
            on_examination=self._on_examination,
            instance=self._instance,
        )

    def _take(self, info: SessionInfo) -> None:
        self._remotes.replace(info.managers)
        self._spread_seconds = info.spread_seconds
        self._heartbeat_seconds = info.heartbeat_seconds
        is_new, self._move_to = info.move_to != self._move_to, info.move_to
        if is_new and info.move_to and (self._moving is None or self._moving.done()):
            self._moving = asyncio.create_task(self._move())
            self._moving.add_done_callback(_report_bug)
        self._on_session(info)

    async def assignments(self, node_id: NodeID) -> AsyncIterator[Orders]:
        """Yield the messages that tell this node what to do, until the session ends.

        Raises:
            SwarmError: the reason why the session ended.
        """
        assert node_id == self._node_id
        session = self._session
        if session is None:
            raise UnavailableError("there is no session with a manager")
        is_first = True
        try:
            while True:
                message = await session.next()
                # The session that is being opened may be at an older state than this message.
                async with self._opening:
                    if self._moved is not None:
                        return
                if isinstance(message, CompleteAssignments | AssignmentChanges):
                    message, is_first = self._known.take(message, is_first=is_first), False
                elif isinstance(message, NetworkUpdate):
                    message = self._known_networks.take(message)
                yield message
        except UnavailableError as error:
            async with self._opening:
                if self._moved is not None:
                    return
            if isinstance(error, NotLeaderError):
                self._leader = None
            raise
        finally:
            if self._session is session:
                self._session = None
            await session.close()

    async def update_statuses(self, node_id: NodeID, updates: Sequence[StatusUpdate]) -> None:
        """Report the statuses of tasks; return when the managers have stored them.

        Raises:
            UnavailableError: the session ended, or no answer came. The statuses may be stored all
                the same.
        """
        assert node_id == self._node_id
        if self._session is None:
            raise UnavailableError("there is no session with a manager")
        await self._session.report(updates)

    async def networks_applied(
        self, node_id: NodeID, version: int, busy: Sequence[TaskID] = ()
    ) -> None:
        """Report that this node has applied all updates of networks up to this version."""
        assert node_id == self._node_id
        if self._session is None:
            raise UnavailableError("there is no session with a manager")
        await self._session.say_applied(version, busy)

    async def describe(self, description: NodeDescription) -> None:
        """Report a changed description of this node."""
        if self._session is None:
            raise UnavailableError("there is no session with a manager")
        await self._session.say_description(description)

    async def report_usage(self, node_id: NodeID, usages: Sequence[TaskUsage]) -> None:
        """Report what tasks use, with a heartbeat."""
        assert node_id == self._node_id
        if self._session is None:
            raise UnavailableError("there is no session with a manager")
        await self._session.report_usage(usages)

    async def report_traffic(self, counters: Sequence[RouteCounters]) -> None:
        """Report the requests that the proxy has counted, with a heartbeat."""
        if self._session is None:
            raise UnavailableError("there is no session with a manager")
        await self._session.report_traffic(counters)

    async def attach(self, wanted: Sequence[AttachmentRequest]) -> None:
        """Ask for places of this node's stand-alone containers on networks of the cluster.

        Raises:
            UnavailableError: the session ended.
        """
        if self._session is None:
            raise UnavailableError("there is no session with a manager")
        await self._session.attach(wanted)

    async def examined(self, answer: ExaminationAnswer) -> None:
        """Answer a request to examine something.

        Raises:
            UnavailableError: the session ended.
        """
        if self._session is None:
            raise UnavailableError("there is no session with a manager")
        await self._session.examined(answer)


def _report_bug(task: asyncio.Task[None]) -> None:
    if not task.cancelled() and (bug := task.exception()) is not None:
        task.get_loop().call_exception_handler({"message": "a move failed", "exception": bug})


class _ClientSession:
    """One session: a stream with a channel of its own."""

    def __init__(
        self,
        channel: aio.Channel,
        *,
        describe: Callable[[], NodeDescription],
        on_session: Callable[[SessionInfo], None],
        on_task_request: Callable[[TaskRequest], None],
        on_examination: Callable[[ExaminationRequest], None],
        instance: str,
    ) -> None:
        self._instance = instance
        self._channel = channel
        self._describe = describe
        self._on_session = on_session
        self._on_task_request = on_task_request
        self._on_examination = on_examination
        self._call: Call | None = None
        self._chain = Chain()
        self._messages: asyncio.Queue[Orders] = asyncio.Queue(MESSAGES_MAX)
        self._ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._acks: dict[int, asyncio.Future[None]] = {}
        self._number = 0
        self._heartbeat_seconds = 1.0
        self._is_beat_due = asyncio.Event()
        self._next_beat: asyncio.TimerHandle | None = None
        self._writing = asyncio.Lock()
        self._tasks: list[asyncio.Task[None]] = []

    async def connect(self, timeout: float, busy_timeout: float) -> float:
        """Wait until the manager accepts the stream; return the spread that it names.

        A manager that has finished the TLS handshake is busy, not stopped, and gets `busy_timeout`.
        This fails as `open` does.
        """
        loop = asyncio.get_running_loop()
        async with self._close_on_error(), asyncio.timeout(max(timeout, busy_timeout)) as limit:

            def check_handshake() -> None:
                if not limit.expired() and self._channel.get_state() != ChannelConnectivity.READY:
                    limit.reschedule(loop.time())

            timer = loop.call_later(timeout, check_handshake)
            try:
                metadata = await self._start_call().initial_metadata()
            finally:
                timer.cancel()
            if not is_admitted(metadata):
                raise await self._reason()
        return read_spread(metadata)

    def _start_call(self) -> Call:
        if self._call is None:
            stub: dispatcher_pb2_grpc.DispatcherAsyncStub = dispatcher_pb2_grpc.DispatcherStub(
                self._channel
            )
            self._call = stub.Session(None)
        return self._call

    @contextlib.asynccontextmanager
    async def _close_on_error(self) -> AsyncIterator[None]:
        try:
            yield
        except aio.AioRpcError as error:
            await self.close()
            raise error_of_call(error) from error
        except BaseException:
            await self.close()
            raise

    async def open(
        self,
        description: NodeDescription,
        address: str,
        *,
        timeout: float,
        state: AgentState | None = None,
        greeting: Greeting | None = None,
    ) -> SessionInfo:
        """Open the session, and close the channel again if that fails.

        Raises:
            TimeoutError: the manager did not answer in time.
            SwarmError: the manager refused the session.
        """
        if greeting is not None and greeting.tasks:
            # The first message may be the changes since these tasks.
            self._chain.accept(is_complete=True, applies_to=0, results_in=0)
        async with self._close_on_error(), asyncio.timeout(timeout):
            hello = wire.hello(description, address, self._instance, state, greeting)
            info = await self._say_hello(self._start_call(), hello)
        self._heartbeat_seconds = info.heartbeat_seconds
        return info

    async def _say_hello(self, call: Call, hello: pb.FromAgent) -> SessionInfo:
        if is_admitted(await call.initial_metadata()):
            await self._write(hello)
        first = await call.read()
        if not isinstance(first, pb.ToAgent):
            raise await self._reason()
        return wire.session_of(first.session)

    def start(self, description: NodeDescription) -> None:
        """Begin to read messages and to send heartbeats."""
        works: tuple[Callable[[], Coroutine[None, None, None]], ...] = (
            self._read_all,
            self._beat,
            lambda: self._describe_again(description),
        )
        for work in works:
            task = asyncio.create_task(self._watched(work))
            self._tasks.append(task)

    async def next(self) -> Orders:
        """Return the next message; after the session's end, first those that had arrived before."""
        if self._messages.empty():
            getter = asyncio.create_task(self._messages.get())
            try:
                await asyncio.wait((getter, self._ended), return_when=asyncio.FIRST_COMPLETED)
                if getter.done():
                    return getter.result()
            finally:
                getter.cancel()
            self._ended.result()
        return self._messages.get_nowait()

    async def report(self, updates: Sequence[StatusUpdate]) -> None:
        """Send statuses and wait until they are stored."""
        self._number += 1
        number = self._number
        stored: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._acks[number] = stored
        try:
            self._put_off_beat()  # The manager takes a report for a heartbeat.
            await self._write(wire.status_report(number, updates))
            async with asyncio.timeout(ACK_SECONDS_MAX):
                await asyncio.wait((stored, self._ended), return_when=asyncio.FIRST_COMPLETED)
        except TimeoutError as error:
            raise UnavailableError("the manager did not confirm the statuses in time") from error
        finally:
            del self._acks[number]
        if not stored.done():
            raise UnavailableError("the session ended before the statuses were confirmed")

    async def report_usage(self, usages: Sequence[TaskUsage]) -> None:
        """Send a heartbeat that says what tasks use."""
        await self._write(wire.heartbeat_with(usages))

    async def report_traffic(self, counters: Sequence[RouteCounters]) -> None:
        """Send a heartbeat with the requests that the proxy has counted."""
        await self._write(wire.heartbeat_with_traffic(counters))

    async def attach(self, wanted: Sequence[AttachmentRequest]) -> None:
        """Ask for places of stand-alone containers; the next `SessionInfo` has the answer."""
        await self._write(wire.attachments(wanted))

    async def examined(self, answer: ExaminationAnswer) -> None:
        """Answer a request to examine something."""
        await self._write(wire.examined(answer))

    async def say_applied(self, version: int, busy: Sequence[TaskID] = ()) -> None:
        """Report the version up to which this node has applied the updates of networks."""
        await self._write(wire.networks_applied(version, busy))

    async def say_description(self, description: NodeDescription) -> None:
        """Send a changed description."""
        await self._write(wire.node_report(description))

    def fail(self, error: SwarmError) -> None:
        """End the session with an error, which the agent gets."""
        if not self._ended.done():
            self._ended.set_exception(error)
            self._ended.exception()  # So asyncio does not warn if nobody awaits it.

    async def close(self, *, is_goodbye: bool = False) -> None:
        """End the session and close its channel."""
        if is_goodbye and self._call is not None and not self._call.done():
            # The goodbye comes first, as cancelling a read cancels the whole call.
            await self._say_goodbye(self._call)
        self.fail(UnavailableError("the session was closed"))
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        if self._next_beat is not None:
            self._next_beat.cancel()
        if self._call is not None:
            self._call.cancel()
        await self._channel.close(None)

    async def _say_goodbye(self, call: Call) -> None:
        try:
            async with asyncio.timeout(GOODBYE_SECONDS_MAX):
                async with self._writing:
                    await call.write(pb.FromAgent(goodbye=pb.Goodbye()))
                    await call.done_writing()
                await call.code()
        except TimeoutError, aio.AioRpcError, asyncio.InvalidStateError:
            log.info("goodbye_not_heard")

    async def _watched(self, work: Callable[[], Coroutine[None, None, None]]) -> None:
        try:
            await work()
        except SwarmError as error:
            self.fail(error)
        except Exception as bug:  # noqa: BLE001 -- it goes to whoever watches over the loop
            asyncio.get_running_loop().call_exception_handler(
                {"message": "a session's client failed", "exception": bug}
            )
            self.fail(UnavailableError("the session's client failed"))

    async def _read_all(self) -> None:
        assert self._call is not None
        while True:
            try:
                message = await self._call.read()
            except aio.AioRpcError as error:
                raise error_of_call(error) from error
            if not isinstance(message, pb.ToAgent):
                raise await self._reason()
            await self._take(message)

    async def _take(self, message: pb.ToAgent) -> None:  # noqa: C901 -- one case for each
        match message.WhichOneof("kind"):
            case "ack":
                stored = self._acks.get(message.ack.number)
                if stored is not None and not stored.done():
                    stored.set_result(None)
            case "assignments":
                numbered = wire.assignments_of(message.assignments)
                if not self._chain.accept(
                    is_complete=numbered.is_complete,
                    applies_to=numbered.applies_to,
                    results_in=numbered.results_in,
                ):
                    raise UnavailableError(
                        "a message of the session was lost; the node registers again"
                    )
                await self._messages.put(numbered.content)
            case "networks":
                await self._messages.put(wire.networks_of(message.networks))
            case "files":
                await self._messages.put(wire.files_of(message.files))
            case "session":
                info = wire.session_of(message.session)
                if info.heartbeat_seconds != self._heartbeat_seconds:
                    self._heartbeat_seconds = info.heartbeat_seconds
                    # The manager uses a new time-out from the next heartbeat on.
                    self._is_beat_due.set()
                self._on_session(info)
            case "log_request" | "connection_request":
                self._on_task_request(wire.task_request_of(message))
            case "examination":
                self._on_examination(wire.examination_of(message.examination.request))
            case _:
                log.warning("session_message_unknown")

    async def _beat(self) -> None:
        while True:
            self._put_off_beat()
            await self._is_beat_due.wait()
            self._is_beat_due.clear()
            await self._write(wire.HEARTBEAT)

    def _put_off_beat(self) -> None:
        """Have the next heartbeat sent a whole period from now."""
        if self._next_beat is not None:
            self._next_beat.cancel()
        loop = asyncio.get_running_loop()
        self._next_beat = loop.call_later(self._heartbeat_seconds, self._is_beat_due.set)

    async def _describe_again(self, description: NodeDescription) -> None:
        await keep_described(description, self._describe, self.say_description)

    async def _write(self, message: pb.FromAgent) -> None:
        assert self._call is not None
        try:
            async with self._writing:
                await self._call.write(message)
        except aio.AioRpcError as error:
            # If the manager ended the call, `_read_all` raises the reason, which says more.
            raise error_of_call(error) from error
        except asyncio.InvalidStateError:
            raise await self._reason() from None

    async def _reason(self) -> SwarmError:
        """Return the error with which the call ended."""
        assert self._call is not None
        return error_of(
            await self._call.code(),
            await self._call.details(),
            await self._call.trailing_metadata(),
        )
