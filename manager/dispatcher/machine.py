"""The leader's dispatcher as a state machine, which takes events and returns instructions. Pure.

There is one machine for each leadership. It decides which nodes have a session and which have
failed, which messages each node is sent, which reports are stored and when, and which node is asked
for the output to which a manager subscribes. The machine never waits. Whatever takes time is an
instruction, whose outcome is another event. Whatever has to happen later waits for `TimerExpired`.

The parts of the machine decide on one thing each, and none calls another: `detector` which nodes
have failed, `slowness` how much extra time they get, `session` what one node has yet to be sent,
`subscriptions` which managers read which output, `draining` and `proxy_drains` when a task may be
stopped, `allowance` how much a node may have stored, `session_hosts` at which manager it should be,
`overload` what changes while managers are behind.

The shell carries out the instructions in their order.
"""

from __future__ import annotations

import heapq
import random
from collections.abc import Callable, Iterable
from collections.abc import Set as AbstractSet
from typing import assert_never

import msgspec

from manager.dispatcher.assignments import (
    SENT_NODES_MAX,
    PendingChanges,
    is_visible,
    list_republished_tasks,
    touched_nodes,
)
from manager.dispatcher.descriptions import accepted
from manager.dispatcher.draining import DrainingTasks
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
    HostDelayed,
    HostHeard,
    HostLost,
    Instruction,
    LogSubscribed,
    LogUnsubscribed,
    LostSessions,
    LostTasks,
    NetworksApplied,
    NodeDelayed,
    NodeFailures,
    NodeHeard,
    Open,
    OutdatedNode,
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
    TargetsWanted,
    TimerExpired,
    UnconfirmedStops,
    WakeAt,
    Write,
    WriteFailed,
    WriteStored,
)
from manager.dispatcher.hosted_session import TicketSession
from manager.dispatcher.liveness.detector import RETRY_SECONDS, FailureDetector
from manager.dispatcher.liveness.heartbeats import GRACE_FACTOR, HeartbeatSettings
from manager.dispatcher.liveness.outages import Outages
from manager.dispatcher.liveness.slowness import DELAY_SECONDS_MIN, Slowness, extra_for
from manager.dispatcher.networking.networks import NetworkDirectory, is_unheard
from manager.dispatcher.overload.lateness import LATE_SECONDS_MIN, LEADER, Lateness
from manager.dispatcher.overload.stretch import Stretch
from manager.dispatcher.proxy_drains import Confirmation, ProxyDrains
from manager.dispatcher.session import Session
from manager.dispatcher.session_hosts import Hosts
from manager.dispatcher.statuses import IgnoredStatuses, cost
from manager.dispatcher.subscriptions import (
    SUBSCRIPTIONS_MAX,
    LogSubscriptions,
    node_asked_by,
    obstacle_to,
)
from manager.store.images.copies import cached_registries
from manager.store.services.retiring import find_reachable
from manager.store.tables import View
from manager.store.watch import Change, Resync
from nodeport.access.rate_limit import Allowance, Rate
from nodeport.access.validation import checked_attachments, checked_instance
from proto.errors import (
    DeniedError,
    DuplicateNodeError,
    InvalidError,
    RemovedError,
    SwarmError,
    UnavailableError,
)
from proto.ids import NodeID, ServiceID, TaskID, new_id
from proto.levels import FEATURE_LEVEL
from proto.networking.examination import ExaminationRequest
from proto.objects import (
    Account,
    Cluster,
    Node,
    NodeRole,
    NodeState,
    Service,
    Task,
    root_certificates_pem,
)
from proto.objects.absence import DOWN_REASONS
from proto.services.choices import DRAIN_TIMEOUT
from proto.sessions.assignments import SessionInfo
from proto.sessions.connections import TaskRequest
from proto.sessions.managers import ManagerPeer
from proto.sessions.spread import cut_seconds, return_seconds, spread_seconds
from proto.states import TaskState

REVIEW_SECONDS = 1.0
"""How often the machine checks whether each node's information is up to date. Some of it changes
without an event, such as the managers' addresses."""

UPDATES_MAX = 10_000
"""How many statuses one report has at most."""

STATUSES_RATE = Rate(burst=2 * UPDATES_MAX, per_second=1_000)
"""How many statuses a node may have stored, weighted by their `cost`. A hundred tasks that start at
the same time report 500."""

DESCRIPTIONS_RATE = Rate(burst=5, per_second=0.5)
"""How often a node may report a new description; it does so when its labels change, for example."""

ATTACHMENTS_RATE = Rate(burst=50, per_second=5)
"""How often a node may report that other stand-alone containers want to join the networks of the
cluster. `docker run` does so twice for each container."""

TURN_SECONDS_MIN = 0.001
"""The shortest time for which a request is deferred; rounding might lead to a busy loop else."""


class _Common(msgspec.Struct, frozen=True):
    """The part of `SessionInfo` that is the same for all nodes."""

    managers: tuple[ManagerPeer, ...]
    roots_pem: bytes
    spread_seconds: float
    measures_usage: bool
    cached_registries: tuple[str, ...]
    rotates_logs: bool
    reach: bytes


class _Where:
    """The nodes or tasks for which a test holds."""

    def __init__(self, test: Callable[[NodeID], bool]) -> None:
        self._test = test

    def __contains__(self, node_id: object) -> bool:
        return isinstance(node_id, str) and self._test(NodeID(node_id))


class DispatcherMachine:
    """The dispatcher of one leadership; the module's docstring describes it."""

    def __init__(
        self,
        facts: ClusterFacts,
        now: float,
        rng: random.Random,
        networks: NetworkDirectory | None = None,
    ) -> None:
        """Begin a leadership; the first event has to be `TimerExpired`.

        Args:
            facts: the facts about the cluster.
            now: seconds, monotonic.
            rng: draws the IDs of sessions.
            networks: those of the state before the first `StoreChanged`, if they are read already.
        """
        self._rng = rng
        self._facts = facts
        self._wall_offset = facts.wall - now
        self._common: _Common | None = None
        # Whether nodes were told to measure what their tasks use, and of which managers.
        self._told = (False, facts.managers, cached_registries(facts.view))
        # The encoded `ReachPolicy`, and the version of the state that it was made from.
        self._reach, self._reach_version = _encode_reach(facts.view), facts.view.version
        self._heartbeats = _heartbeats_of(facts.view)
        self._detector = FailureDetector(
            facts.view,
            self._heartbeats.timeout_seconds,
            now,
            wall=facts.wall,
            own_id=facts.own_id,
            was_leaderless=facts.cut_off_seconds > 0,
        )
        self._outages = Outages(self._detector, facts, now)
        self._slowness = Slowness(facts.view.nodes, now, facts.wall)
        # When this manager was last held up itself.
        self._held_at = float("-inf")
        # The program and the last sign of life of each node whose session has ended.
        self._last_heard: dict[NodeID, tuple[str, float]] = {}
        self._sessions: dict[SessionID, Session] = {}
        self._of_node: dict[NodeID, Session] = {}
        self._hosts = Hosts(facts.own_id)
        # What the last review has seen, and when the first session's certificate expires.
        self._reviewed: tuple[_Common, frozenset[NodeID]] | None = None
        self._first_expiry = float("inf")
        self._registering: dict[NodeID, int] = {}
        self._registrations = Allowance(self._heartbeats.registrations())
        self._status_allowance = Allowance(STATUSES_RATE)
        self._description_allowance = Allowance(DESCRIPTIONS_RATE)
        self._attachment_allowance = Allowance(ATTACHMENTS_RATE)
        self._deferred: list[tuple[float, CallID, RequestReceived]] = []
        self._ignored = IgnoredStatuses()
        self._subscriptions = LogSubscriptions()
        self._pending = PendingChanges()
        # The nodes that are sent changes of networks when it is their turn.
        self._unaware: set[NodeID] = set()
        self._networks = networks or NetworkDirectory(facts.view)
        self._draining = DrainingTasks()
        # The nodes that are expected to reconnect to this leader, and balance as they last knew.
        self._returning = {node.id for node in facts.view.nodes if not is_unheard(node)}
        self._proxy_drains = ProxyDrains()
        # When to store the numbers of targets again, after that has failed.
        self._renumber_at: float | None = None
        self._resume_proxy_drains(now)
        self._next_review = now + REVIEW_SECONDS
        self._has_begun = False
        self._wake_at: float | None = None
        self._lateness = Lateness()
        self._stretch = Stretch(now)
        self._reported_stretch = 1
        self._out: list[Instruction] = []

    # --- state for the shell and for tests ---

    @property
    def session_count(self) -> int:
        """The number of open sessions."""
        return len(self._sessions)

    @property
    def subscription_count(self) -> int:
        """The number of subscriptions to the output of tasks."""
        return len(self._subscriptions)

    @property
    def heartbeat_seconds(self) -> float:
        """The heartbeat period; longer than the configured one while managers are overloaded."""
        return self._heartbeats.period_seconds * self._stretch.factor

    def has_session(self, node_id: NodeID) -> bool:
        """Tell whether a node has a session, so that its stored description is its present one."""
        return node_id in self._of_node

    def is_present(self, node_id: NodeID) -> bool:
        """Tell whether a node has a session, or its registration is being stored."""
        return node_id in self._of_node or node_id in self._registering

    def other_host(self, now: float) -> ManagerPeer | None:
        """Return the manager that should take a node in place of the leader, if any."""
        timeout = self._heartbeats.timeout_seconds
        host_id = self._hosts.least_loaded(len(self._view.nodes), now, timeout)
        return next((peer for peer in self._facts.managers if peer.node_id == host_id), None)

    def check(self) -> None:
        """Verify the invariants that hold between two events."""
        self._detector.check()
        self._subscriptions.check()
        assert {session.node_id: session for session in self._sessions.values()} == self._of_node
        assert all(session_id == session.id for session_id, session in self._sessions.items())
        assert self._detector.connected() == {
            session.node_id: session.is_local for session in self._sessions.values()
        }
        assert all(count > 0 for count in self._registering.values())
        assert not self._out

    # --- events ---

    def handle(  # noqa: C901, PLR0912, PLR0915 -- one case for each event
        self, event: Event, now: float
    ) -> list[Instruction]:
        """Handle an event, and return instructions, which are to be carried out in their order.

        Args:
            event: the event.
            now: seconds, monotonic; never less than in an earlier call.
        """
        match event:
            case HeartbeatReceived():
                # This is by far the most frequent event. Mostly it only changes two times.
                session = self._sessions.get(event.session_id)
                if session is None or session.is_local or not self._hear(session, now):
                    return []
            case StandInReported():
                self._stood_in(event, now)
            case RequestReceived(call=call, request=request):
                self._ask(call, request, now)
            case WriteStored():
                self._see(event.facts, now)
                self._finish_report(event.write, now)
                self._stored(event, now)
            case WriteFailed():
                self._finish_report(event.write, now)
                self._not_stored(event, now)
            case ReadyToSend(session_id=session_id):
                session = self._sessions.get(session_id)
                if session is not None:
                    session.is_ready = True
                    self._send(session)
            case NetworksApplied(session_id=session_id, version=version, busy=busy):
                session = self._sessions.get(session_id)
                if session is not None:
                    session.confirmed = Confirmation(version, busy)
                    self._release(self._proxy_drains.heard(session.node_id, session.confirmed))
                    self._stop(self._draining.applied(session.node_id, version), now)
            case SessionEnded():
                self._session_ended(event, now)
            case HostHeard(host_id=host_id, is_behind=is_behind):
                self._hosts.heard(
                    host_id, now, self._heartbeats.timeout_seconds, is_behind=is_behind
                )
                return []
            case HostDelayed(host_id=host_id, seconds=seconds):
                self._note_manager_delay(host_id, seconds, now)
            case HostLost():
                self._host_lost(event, now)
            case StoreChanged(events=events, facts=facts):
                self._see(facts, now)
                self._store_changed(events, now)
            case LogSubscribed(request=request, facts=facts):
                self._see(facts, now)
                self._subscribe(request)
            case LogUnsubscribed(request_id=request_id):
                self._subscriptions.remove(request_id)
            case ExaminationAsked():
                self._examine(event)
            case ExaminationAnswered(session_id=session_id, answer=answer):
                session = self._sessions.get(session_id)
                if session is not None and session.take_answer(answer.number):
                    self._out.append(PassAnswer(CallID(answer.number), answer))
            case TimerExpired(facts=facts):
                self._see(facts, now)
                self._tick(now)
            case _:
                assert_never(event)
        self._set_alarm(now)
        out, self._out = self._out, []
        return out

    def _see(self, facts: ClusterFacts, now: float) -> None:
        self._facts = facts
        self._wall_offset = facts.wall - now
        self._common = None

    # --- requests of nodes ---

    def _ask(self, call: CallID, request: Request, now: float) -> None:
        """Have a request stored, or defer it if its node has had too much stored of late."""
        wait_seconds = 0.0
        try:
            match request:
                case Registration():
                    request = self._admitted(request, now)
                case DescriptionReport():
                    session = self._reporting(request.session_id, now)
                    description = accepted(request.node_id, request.description)
                    wait_seconds = _take(self._description_allowance, session, 1, now)
                    if not wait_seconds:
                        request = msgspec.structs.replace(request, description=description)
                case AttachmentReport():
                    session = self._reporting(request.session_id, now)
                    wanted = checked_attachments(request.wanted)
                    wait_seconds = _take(self._attachment_allowance, session, 1, now)
                    if not wait_seconds:
                        request = msgspec.structs.replace(request, wanted=wanted)
                case StatusReport():
                    session = self._reporting(request.session_id, now)
                    if len(request.updates) > UPDATES_MAX:
                        raise InvalidError(f"a report has at most {UPDATES_MAX} statuses")
                    count = sum(map(cost, request.updates))
                    wait_seconds = _take(self._status_allowance, session, count, now)
                case _:
                    assert_never(request)
        except SwarmError as error:
            self._out.append(Refuse(call, error))
            return
        if wait_seconds:
            # The request is handled again then, which counts as a heartbeat. That is right: the
            # node is alive, and it is this manager that keeps it waiting.
            seconds = min(max(wait_seconds, TURN_SECONDS_MIN), REVIEW_SECONDS)
            heapq.heappush(self._deferred, (now + seconds, call, RequestReceived(call, request)))
        else:
            self._store_request(call, request)

    def _store_request(self, call: CallID, request: Request) -> None:
        if not isinstance(request, Registration):
            self._lateness.start_report(request.node_id)
        self._out.append(StoreWrite(call, request))

    def _finish_report(self, write: Write, now: float) -> None:
        """Restart the timeout of a node that ran out while the node waited for this write."""
        if isinstance(write, DescriptionReport | AttachmentReport | StatusReport):
            session = self._sessions.get(write.session_id)
            if self._lateness.finish_report(write.node_id) and session and not session.is_local:
                session.heard_at = now  # The gap is not the node's delay.
                self._restart_timeout(session, now)

    def _admitted(self, request: Registration, now: float) -> Registration:
        """Return a registration as it is stored, after checking it.

        Raises:
            DuplicateNodeError: another program has registered as the same node and has a session.
            InvalidError: the node's description breaks a rule.
            UnavailableError: the node registers too often.
        """
        node_id = request.node_id
        self._check_latest(request)
        if not (request.is_local or request.is_kept) and self._registrations.take(node_id, now):
            raise UnavailableError(
                f"node {node_id} registers too often; it may register again in a moment"
            )
        older = self._of_node.get(node_id)
        if older is not None and _is_other_program(older.registration, request):
            # If the other program has crashed, its session ends when its heartbeats time out.
            raise DuplicateNodeError(node_id, older.info.node.status.addr)
        checked_instance(request.instance)
        description = accepted(node_id, request.description)
        self._registering[node_id] = self._registering.get(node_id, 0) + 1
        return msgspec.structs.replace(request, description=description)

    def _check_latest(self, request: Registration) -> None:
        """Refuse a session that its node has left, or that it has to open again itself."""
        older, node = self._of_node.get(request.node_id), self._view.nodes.get(request.node_id)
        present = None if older is None else older.registration
        if (
            present
            and present.instance == request.instance
            and (present.greeting.attempt > request.greeting.attempt > 0)
        ):
            raise UnavailableError(f"node {request.node_id} has opened another session")
        if request.is_kept and node is not None and node.status.state is NodeState.DOWN:
            raise UnavailableError(f"node {node.id} was marked down, and has to register again")

    def _reporting(self, session_id: SessionID, now: float) -> Session:
        """Return the session by which a report came; the report counts as a heartbeat.

        Raises:
            UnavailableError: the session has ended.
        """
        session = self._sessions.get(session_id)
        if session is None:
            raise UnavailableError("the session has ended")
        if not session.is_local:
            self._hear(session, now)
        return session

    # --- signs of life ---

    def _hear(self, session: Session, now: float) -> bool:
        """Record a sign of life in a session; return whether instructions may have resulted."""
        before, session.heard_at = session.heard_at, now
        node_id, timeout = session.node_id, self._heartbeats.timeout_seconds
        is_late = now - before >= session.heartbeat_seconds + DELAY_SECONDS_MIN
        if node_id in self._detector.suspects:
            self._detector.heard(node_id, now)
            self._out.append(StoreWrite(NOBODY, NodeHeard(node_id)))
        if is_late and not (_was_stretched(session, before) or self._is_excused(session, now)):
            self._note_gap(node_id, before, now)
        if self._stretch.update_session(session.stretch, now, timeout):
            self._update_info(session, self._view.nodes.get(node_id) or session.info.node)
        self._restart_timeout(session, now)
        return is_late or bool(self._out)

    def _restart_timeout(self, session: Session, now: float) -> None:
        self._detector.heartbeat(session.node_id, now, session.stretch.find_longest(now))
        self._lateness.forget_silence(session.node_id)

    def _is_excused(self, session: Session | None, now: float) -> bool:
        """Tell whether a session's host may be the cause of its missing heartbeats."""
        host_id = session.registration.host_id if session else NodeID("")
        return self._hosts.is_excused(host_id, now, self._heartbeats.timeout_seconds)

    def _note_gap(self, node_id: NodeID, before: float, now: float) -> None:
        """Count a node's silence as its delay, unless this manager was held up meanwhile."""
        is_held_now = self._wake_at is not None and now - self._wake_at >= LATE_SECONDS_MIN
        if not is_held_now and self._held_at < before:
            self._note_delay(node_id, now - before - self._heartbeats.period_seconds, now)

    def _note_delay(self, node_id: NodeID, seconds: float, now: float) -> None:
        node = self._view.nodes.get(node_id)
        if node is None:
            return
        if self._slowness.note(node, seconds, now, now + self._wall_offset):
            self._out.append(StoreWrite(NOBODY, NodeDelayed(node_id, seconds)))

    def _stood_in(self, event: StandInReported, now: float) -> None:
        node = self._view.nodes.get(event.node_id)
        if node is None or node.absence is None:
            return
        was_suspected = node.id in self._detector.suspects or node.absence.is_silent
        if not self._detector.stood_in(node.id, now):
            return
        own = map(TaskID, self._view.tasks.find_ids("node_id", node.id))
        ended = sorted(event.ended.intersection(own).difference(node.absence.ended))
        if was_suspected or ended:
            self._out.append(StoreWrite(NOBODY, NodeHeard(node.id, tuple(ended))))

    # --- outcomes of writes ---

    def _stored(self, event: WriteStored, now: float) -> None:  # noqa: C901 -- a table
        match event.write:
            case Registration():
                self._registration_ended(event.write)
                self._open(event.call, event.write, event.results[0], now)
            case DescriptionReport() | AttachmentReport():
                self._out.append(Confirm(event.call))
            case StatusReport(node_id=node_id):
                self._out.append(Confirm(event.call))
                burst = self._ignored.note(node_id, event.results, now)
                if burst is not None:
                    self._out.append(ReportIgnored(node_id, burst))
            case NodeFailures(node_ids=node_ids):
                for node_id, is_down in zip(node_ids, event.results, strict=True):
                    node = self._view.nodes.get(node_id)
                    if not is_down:
                        self._detector.failure_not_stored(node_id, now)
                    elif node is not None:
                        self._detector.row_changed(node, now)
            case LostSessions() | LostTasks() | UnconfirmedStops() | TargetsWanted():
                pass
            case HeldNodes() | SilentNodes() | NodeHeard() | NodeDelayed() | OutdatedNode():
                pass
            case _:
                assert_never(event.write)

    def _not_stored(self, event: WriteFailed, now: float) -> None:  # noqa: C901, PLR0912 -- a table
        match event.write:
            case Registration(node_id=node_id):
                self._registration_ended(event.write)
                self._out.append(Refuse(event.call, event.error))
                if (engine := event.write.description.engine).is_outdated:
                    outdated = OutdatedNode(node_id, engine.version, engine.feature_level)
                    self._out.append(StoreWrite(NOBODY, outdated))
            case DescriptionReport() | AttachmentReport() | StatusReport():
                self._out.append(Refuse(event.call, event.error))
            case NodeFailures(node_ids=node_ids):
                for node_id in node_ids:
                    self._detector.failure_not_stored(node_id, now)
            case LostTasks(node_ids=node_ids):
                for node_id in node_ids:
                    self._detector.abandonment_not_stored(node_id, now + self._wall_offset)
            case LostSessions():
                pass  # A task that is placed there will be placed anew when the node is DOWN.
            case NodeHeard(node_id=node_id):
                # The node would stay out of the load balancers; its next registration ends that.
                if (session := self._of_node.get(node_id)) is not None:
                    self._session_ended(SessionEnded(session.id, event.error), now)
            case HeldNodes(node_ids=node_ids):
                for node_id in node_ids:
                    self._detector.hasten(node_id, now + RETRY_SECONDS)
            case SilentNodes() | NodeDelayed() | OutdatedNode():
                pass  # The detector goes on without them.
            case UnconfirmedStops():
                pass  # It is in the log, and only helps to understand an update.
            case TargetsWanted(node_id=node_id):
                if self._networks.proxy is not None:
                    self._networks.proxy.number_again(node_id)
                    self._renumber_at = now + REVIEW_SECONDS
            case _:
                assert_never(event.write)

    def _registration_ended(self, registration: Registration) -> None:
        self._registering[registration.node_id] -= 1
        if not self._registering[registration.node_id]:
            del self._registering[registration.node_id]

    # --- sessions ---

    def _open(self, call: CallID, registration: Registration, node: Node, now: float) -> None:
        if node.id not in self._view.nodes:
            self._out.append(Refuse(call, RemovedError(node.id, is_known=True)))
            return
        try:
            self._check_latest(registration)
        except UnavailableError as error:
            self._out.append(Refuse(call, error))
            return
        older = self._of_node.get(node.id)
        if older is not None:
            self._close(older, UnavailableError(f"node {node.id} has opened another session"))
        info = SessionInfo(
            session_id=new_id(self._rng),
            node=node,
            heartbeat_seconds=self._heartbeats.of_node(node.id),
        )
        session = (TicketSession if registration.host_id else Session)(registration, info)
        self._first_expiry = min(self._first_expiry, registration.certificate_until)
        if registration.greeting.attempt:
            self._hosts.add(registration.host_id, node.id)
        if not registration.is_local:
            timeout = self._heartbeats.timeout_seconds
            self._stretch.start_session(session.stretch, registration.stretch, now, timeout)
        session.info = self._info_for(session, node)
        self._sessions[session.id] = self._of_node[node.id] = session
        self._returning.discard(node.id)
        session.heard_at = now
        departure = None if node.absence is None else node.absence.departure
        self._detector.registered(node.id, now, is_local=registration.is_local, departure=departure)
        if not registration.is_local:
            self._restart_timeout(session, now)
        if older is None and not registration.is_kept:
            self._lateness.note_arrival(node.id, now)
        if node.role is NodeRole.MANAGER:
            self._note_delay(node.id, registration.state.pause_seconds, now)
        instance, before = self._last_heard.pop(node.id, ("", now))
        is_moved = older is not None and self._is_excused(older, now)
        if instance and instance == registration.instance and not is_moved:
            self._note_gap(node.id, before, now)  # The same program was silent, not restarted.
        self._out.append(Open(call, session.info, registration.host_id))
        self._connection_changed(node.id)

    def _close(self, session: Session, reason: SwarmError) -> None:
        del self._sessions[session.id]
        del self._of_node[session.node_id]
        self._unaware.discard(session.node_id)
        self._hosts.remove(session.registration.host_id, session.node_id)
        if session.node_id in self._view.nodes:
            instance = (
                "" if _was_stretched(session, session.heard_at) else session.registration.instance
            )
            self._last_heard[session.node_id] = (instance, session.heard_at)
        self._out.append(Close(session.id, session.node_id, reason))
        for call in session.unanswered:
            error = UnavailableError(f"node {session.node_id} has lost its connection")
            self._out.append(Refuse(CallID(call), error))
        self._release(self._proxy_drains.heard(session.node_id, None))
        self._release_drained(session.node_id)

    def _release_drained(self, lost_id: NodeID) -> None:
        for task_id, node_id in self._draining.lost(lost_id):
            self._task_due(task_id, node_id)

    def _session_ended(self, event: SessionEnded, now: float) -> None:
        session = self._sessions.get(event.session_id)
        if session is None:
            return
        self._close(session, event.reason)
        if event.is_goodbye:
            self._detector.left(session.node_id)
            self._fail((session.node_id,), "the node ended its session")
        else:
            self._detector.disconnected(session.node_id, now)
            host_id = session.registration.host_id
            if host_id and host_id not in self._hosts:
                # Also a session that was still being opened when its host was lost.
                until = now + self._heartbeats.timeout_seconds
                until += return_seconds(len(self._view.nodes))
                self._detector.stranded(session.node_id, until)
        self._connection_changed(session.node_id)

    def _host_lost(self, event: HostLost, now: float) -> None:
        """End the sessions of a host, and give their nodes time to find another."""
        timeout, count = self._heartbeats.timeout_seconds, len(self._view.nodes)
        heard_at = self._hosts.lost(event.host_id, now)
        until = heard_at + GRACE_FACTOR * timeout + return_seconds(count)
        reason = UnavailableError(f"the connection to manager {event.host_id} was lost")
        stranded = []
        for session in filter(None, map(self._sessions.get, event.session_ids)):
            self._session_ended(SessionEnded(session.id, reason), now)
            self._detector.stranded(session.node_id, until)
            self._last_heard.pop(session.node_id, None)  # The gap is not the node's delay.
            stranded.append(session.node_id)
        if stranded and spread_seconds(count):
            # They come back one after another, and new tasks should not wait for that.
            lost = LostSessions(
                tuple(stranded), "the node has lost its manager, and looks for another"
            )
            self._out.append(StoreWrite(NOBODY, lost))

    def _fail(self, node_ids: tuple[NodeID, ...], reason: str) -> None:
        if node_ids:
            self._out.append(StoreWrite(NOBODY, NodeFailures(node_ids, reason)))

    def _send(self, session: Session) -> None:
        """Send a session's next message, if there is one and the connection can take it."""
        parts = (self._view, self._networks, _Where(self._is_held))
        if isinstance(session, TicketSession):
            # A host takes any number of messages.
            while session.is_ready and (
                order := session.next_ticket(*parts) or session.next_message(*parts)
            ):
                self._out.append(Send(session.id, order))
        elif session.is_ready:
            message = session.next_message(*parts)
            if message is not None:
                session.is_ready = False
                self._out.append(Send(session.id, message))

    def _is_held(self, task_id: str) -> bool:
        """Tell whether a task's stop waits for a drain, which it does in a new session too."""
        return TaskID(task_id) in self._draining or task_id in self._proxy_drains

    # --- information for nodes about themselves and the managers ---

    @property
    def _view(self) -> View:
        return self._facts.view

    def _common_info(self) -> _Common:
        if self._common is None:
            view = self._view
            roots = root_certificates_pem(view.cluster) if view.cluster is not None else ""
            self._common = _Common(
                self._facts.managers,
                roots.encode(),
                spread_seconds(len(view.nodes)),
                self._is_measuring(),
                cached_registries(view),
                view.cluster is not None and view.cluster.rotates_logs,
                self._reach,
            )
        return self._common

    def _info_for(self, session: Session, node: Node) -> SessionInfo:
        common = self._common_info()
        return SessionInfo(
            session_id=session.id,
            node=node,
            managers=common.managers,
            heartbeat_seconds=session.heartbeat_seconds * session.stretch.factor,
            roots_pem=common.roots_pem,
            spread_seconds=common.spread_seconds,
            measures_usage=common.measures_usage,
            cached_registries=common.cached_registries,
            rotates_logs=common.rotates_logs,
            reach=common.reach,
            move_to=session.move_to,
            renew_certificate=node.id in self._facts.renewing
            or session.has_certificate_of_other_role(node),
        )

    def _is_measuring(self) -> bool:
        """Tell whether a service is scaled by what its tasks use."""
        return bool(self._view.services.count("autoscaled", True))

    def _tell_urgent(self, now: float) -> None:
        """Tell nodes at once whether to measure their tasks, of the cache, and of other managers.

        Before the next review, the only manager that a node knows may have been demoted.
        """
        present = (self._is_measuring(), self._facts.managers, cached_registries(self._view))
        if self._told != present:
            self._told = present
            self._review(now)

    def _update_reach(self) -> None:
        if self._reach_version != self._view.version:
            self._reach, self._reach_version = _encode_reach(self._view), self._view.version
            self._common = None

    def _update_info(self, session: Session, node: Node) -> None:
        info = self._info_for(session, node)
        if not info.says_the_same(session.info):
            session.update_info(info)
            self._send(session)

    def _review(self, now: float) -> None:
        """Send nodes the information that has changed; end sessions with expired certificates."""
        wall = now + self._wall_offset
        self._reviewed = (self._common_info(), self._facts.renewing)
        expiries = (session.registration.certificate_until for session in self._sessions.values())
        self._first_expiry = min((at for at in expiries if at > wall), default=float("inf"))
        for session in list(self._sessions.values()):
            node_id = session.node_id
            if wall >= session.registration.certificate_until:
                self._close(session, DeniedError(f"the certificate of node {node_id} has expired"))
                self._detector.disconnected(node_id, now)
                self._connection_changed(node_id)
                continue
            node = self._view.nodes.get(node_id)
            if node is not None:
                self._update_info(session, node)

    def _review_if_changed(self, now: float) -> None:
        """Review the sessions only if that can change something: there may be thousands."""
        self._update_reach()
        is_same = self._reviewed == (self._common_info(), self._facts.renewing)
        if not is_same or now + self._wall_offset >= self._first_expiry:
            self._review(now)

    def _balance(self, now: float) -> None:
        """Advise some nodes to move, so that the followers have even shares."""
        timeout = self._heartbeats.timeout_seconds
        for node_id, host_id in self._hosts.moves(len(self._view.nodes), now, timeout).items():
            session = self._of_node[node_id]
            session.move_to = host_id
            self._update_info(session, self._view.nodes.get(node_id) or session.info.node)

    # --- changes in the store ---

    def _store_changed(self, events: Iterable[Change | Resync], now: float) -> None:
        changes: list[Change] = []
        stopping: list[Task] = []
        for event in events:
            if isinstance(event, Resync):
                changes.clear()
                self._resync(now)
                continue
            changes.append(event)
            match event.old if event.new is None else event.new:
                case Task():
                    stopping += self._task_changed(event)
                case Node(id=node_id):
                    self._node_changed(node_id, now)
                case Cluster():
                    self._cluster_changed(now)
                case _:
                    pass
        self._tell_urgent(now)
        if any(map(_precedes_containers, changes)):
            self._review_if_changed(now)
        concerned = self._networks.apply(self._view, changes) & self._of_node.keys()
        stopping = self._stop_awaited(stopping)
        self._drain_proxies(stopping, now)
        self._number_targets()
        if len(concerned) > SENT_NODES_MAX:
            self._pending.add_all(concerned)
            self._unaware |= concerned
        else:
            for node_id in sorted(concerned):
                self._of_node[node_id].networks_changed()
                self._send(self._of_node[node_id])
        self._drain(stopping, concerned, now)
        self._ports_changed(changes)
        self._send_pending(now)

    def _stop_awaited(self, tasks: list[Task]) -> list[Task]:
        """Stop those at once whose drain would only prolong an outage; return the others."""
        awaited = frozenset() if self._networks.proxy is None else self._networks.proxy.awaited
        for task in tasks:
            if task.id in awaited:
                self._task_due(task.id, task.node_id)
        return [task for task in tasks if task.id not in awaited]

    def _drain(self, tasks: Iterable[Task], told: AbstractSet[NodeID], now: float) -> None:
        """Have tasks stopped when no node that was `told` or is returning sends clients to them."""
        alike: dict[tuple[ServiceID, int], list[Task]] = {}
        for task in tasks:
            alike.setdefault((task.service_id, task.spec_version), []).append(task)
        for (service_id, _), some in alike.items():
            service = self._view.services.get(service_id)
            timeout = DRAIN_TIMEOUT.of({} if service is None else service.spec.labels)
            routing = self._networks.nodes_routing_to(some[0])
            for task_id, node_id in self._draining.begin(
                {task.id: task.node_id for task in some},
                (routing & told) | (routing & self._returning),
                version=self._networks.version,
                until=now + timeout,
            ):
                self._task_due(task_id, node_id)

    def _drain_proxies(self, tasks: Iterable[Task], now: float) -> None:
        """Hold the stop of routed tasks back until no proxy has a request for them."""
        proxy = self._networks.proxy
        routed = [task for task in tasks if proxy and proxy.is_routed(task.service_id)]
        if proxy is None or not routed:
            return
        nodes = filter(None, map(self._view.nodes.get, proxy.proxies))
        sessions = {node.id: self._of_node.get(node.id) for node in nodes if not is_unheard(node)}
        proxies = {node_id: s.confirmed if s else None for node_id, s in sessions.items()}
        for task in routed:
            service, node = (
                find_reachable(self._view, task.service_id),
                self._view.nodes.get(task.node_id),
            )
            # A task of a failed node has no requests, and another one runs in its place.
            if service is not None and node is not None and not is_unheard(node):
                version = proxy.servers_version
                self._proxy_drains.begin(task, service.spec, proxies, version=version, now=now)

    def _resume_proxy_drains(self, now: float) -> None:
        """Drain the routed tasks that were to stop before this machine read the state."""
        self._proxy_drains = ProxyDrains()
        if self._networks.proxy is not None:
            self._drain_proxies(self._stop_awaited(self._networks.proxy.stopping()), now)

    def _release(self, tasks: Iterable[tuple[TaskID, NodeID]]) -> None:
        for task_id, node_id in tasks:
            if task_id not in self._draining:
                self._task_due(task_id, node_id)

    def _number_targets(self) -> None:
        self._renumber_at = None
        proxy = self._networks.proxy
        for node_id, keys in () if proxy is None else proxy.take_unnumbered():
            self._out.append(StoreWrite(NOBODY, TargetsWanted(node_id, keys)))

    def _ports_changed(self, changes: Iterable[Change]) -> None:
        """Prepare messages with the changed ports of services for the nodes of their tasks.

        A task that is being drained is sent later, since that tells its node to stop it.
        """
        for task in list_republished_tasks(self._view, changes):
            if is_visible(task, task.node_id) and task.id not in self._draining:
                self._task_due(task.id, task.node_id)

    def _task_changed(self, change: Change) -> list[Task]:
        """Prepare the messages that follow from a change of a task.

        Returns:
            The task if it has to be drained before its node is sent the change.
        """
        old, new = change.old, change.new
        old_node = old.node_id if isinstance(old, Task) else None
        new_node = new.node_id if isinstance(new, Task) else None
        if old_node != new_node and self._subscriptions:
            row = old if new is None else new
            assert isinstance(row, Task)
            for request in self._subscriptions.of_task(row.id):
                self._pass_on(request)
        held: list[Task] = []
        for node_id, task_id in touched_nodes(change):
            if task_id in self._draining:
                continue
            if isinstance(old, Task) and _is_stopped(old, new):
                held.append(old)
            else:
                self._task_due(task_id, node_id)
        return held

    def _task_due(self, task_id: TaskID, node_id: NodeID) -> None:
        session = self._of_node.get(node_id)
        if session is not None:
            if session.has_tasks_to_send:
                # This task goes with them, before the node's next turn, and needs its networks.
                session.networks_changed()
            session.task_changed(task_id)
            self._pending.add(node_id, is_awaited=_is_being_updated(self._view, task_id))

    def _stop(self, drained: Iterable[tuple[TaskID, NodeID]], now: float) -> None:
        """Send nodes the change of tasks that are drained, and so may be stopped."""
        for task_id, node_id in drained:
            self._task_due(task_id, node_id)
        self._send_pending(now)

    def _send_pending(self, now: float) -> None:
        due = self._pending.due_at(now)
        if due is None or due > now:
            return
        for node_id in self._pending.take(now):
            session = self._of_node.get(node_id)
            if session is not None:
                if node_id in self._unaware:
                    self._unaware.remove(node_id)
                    session.networks_changed()
                session.release()
                self._send(session)

    def _node_changed(self, node_id: NodeID, now: float) -> None:
        node = self._view.nodes.get(node_id)
        session, proxy = self._of_node.get(node_id), self._networks.proxy
        if node is None or is_unheard(node) or proxy is None or node_id not in proxy.proxies:
            self._release(self._proxy_drains.given_up(node_id))
        if node_id in self._returning and (node is None or is_unheard(node)):
            self._returning.remove(node_id)
            self._release_drained(node_id)
        if node is not None:
            self._detector.row_changed(node, now)
            self._outages.follow_node(node, now)
            if session is not None:
                self._update_info(session, node)
            return
        self._detector.removed(node_id)
        self._hosts.forget(node_id)
        self._lateness.forget_silence(node_id)
        self._last_heard.pop(node_id, None)
        if session is not None:
            self._close(session, RemovedError(node_id, is_known=True))
            self._connection_changed(node_id)

    def _cluster_changed(self, now: float) -> None:
        self._outages.follow_setting(self._view, now)
        heartbeats = _heartbeats_of(self._view)
        if heartbeats != self._heartbeats:
            self._heartbeats = heartbeats
            self._detector.set_timeout(heartbeats.timeout_seconds, now)
            self._registrations = Allowance(heartbeats.registrations())
            for session in self._sessions.values():
                session.heartbeat_seconds = heartbeats.of_node(session.node_id)
                session.heard_at = now  # The rest of a longer period is no delay.
            self._last_heard.clear()
        self._review(now)

    def _resync(self, now: float) -> None:
        """Begin anew from the present state, because changes of the store were lost."""
        self._networks = NetworkDirectory(self._view)
        self._draining.clear()
        for node_id in [*self._of_node, *(node.id for node in self._view.nodes)]:
            self._node_changed(node_id, now)
        self._detector.keep_only(self._view)
        self._cluster_changed(now)
        for request in self._subscriptions.every():
            self._pass_on(request)
        for session in self._sessions.values():
            session.resync()
        self._resume_proxy_drains(now)
        self._pending.add_all(self._of_node.keys())

    # --- what managers request of the nodes of tasks ---

    def _subscribe(self, request: TaskRequest) -> None:
        if self._subscriptions.is_full:
            obstacle = f"the logs of {SUBSCRIPTIONS_MAX} tasks are already being streamed"
            self._out.append(AnswerSubscriber(request.id, obstacle))
            return
        self._subscriptions.add(request)
        self._pass_on(request)

    def _connection_changed(self, node_id: NodeID) -> None:
        """Answer the subscriptions to a node's tasks again, because its session began or ended."""
        if self._subscriptions:
            for request in self._subscriptions.of_node(self._view, node_id):
                self._pass_on(request)

    def _pass_on(self, request: TaskRequest) -> None:
        """Send a request to the task's node, and tell the manager whether that was possible."""
        session = self._of_node.get(node_asked_by(request, self._view))
        if session is None:
            self._out.append(AnswerSubscriber(request.id, obstacle_to(request, self._view)))
            return
        self._out.append(AnswerSubscriber(request.id, ""))
        session.pass_on(request)
        self._send(session)

    # --- examinations ---

    def _examine(self, event: ExaminationAsked) -> None:
        session = self._of_node.get(event.node_id)
        if session is None:
            error = UnavailableError(f"node {event.node_id} is not connected to a manager")
            self._out.append(Refuse(event.call, error))
            return
        session.examine(ExaminationRequest(event.call, event.examination))
        self._send(session)

    # --- time ---

    def _tick(self, now: float) -> None:
        due, self._wake_at = self._wake_at, None
        if due is not None:
            self._excuse(now - due, now)
        if not self._has_begun:
            self._has_begun = True
            self._miss_managers()
        if now >= self._lateness.patient_until:
            self._end_failed(now)
        if now >= self._next_review:
            self._review_if_changed(now)
            self._review_stretch(now)
            if not self._lateness.is_behind(now):
                self._balance(now)
            self._next_review = now + REVIEW_SECONDS
        self._give_up_tasks(now + self._wall_offset)
        while self._deferred and self._deferred[0][0] <= now:
            _, call, asked = heapq.heappop(self._deferred)
            self._ask(call, asked.request, now)
        self._number_targets()
        released, late = self._proxy_drains.expired(now)
        self._release(released)
        drained, unconfirmed = self._draining.expired(now)
        late += unconfirmed
        if late:
            self._out.append(StoreWrite(NOBODY, UnconfirmedStops(tuple(late))))
        self._stop(drained, now)

    def _miss_managers(self) -> None:
        """Keep new tasks from managers to which the log has no connection.

        One of them led until now. Whether its node has failed is decided later, but a task that is
        placed there before would wait for that.
        """
        unreachable = sorted(self._facts.unreachable)
        missed = [one for one in unreachable if self._detector.is_expected(one)]
        if missed:
            self._out.append(StoreWrite(NOBODY, LostSessions(tuple(missed))))

    def _excuse(self, late_seconds: float, now: float) -> None:
        """Record that this manager's timer was late, so that heartbeats may be waiting unread."""
        if late_seconds < LATE_SECONDS_MIN:
            return
        if late_seconds >= DELAY_SECONDS_MIN / 2:
            self._held_at = now
        self._note_delay(self._facts.own_id, late_seconds, now)
        self._note_manager_delay(LEADER, late_seconds, now)

    def _note_manager_delay(self, host_id: NodeID, seconds: float, now: float) -> None:
        timeout, nodes = self._heartbeats.timeout_seconds, len(self._view.nodes)
        self._lateness.note_delay(host_id, seconds, now, timeout=timeout, nodes=nodes)
        self._stretch.note_delay(now)

    def _review_stretch(self, now: float) -> None:
        stretch, before = self._stretch, self._reported_stretch
        stretch.review(now, period=self._heartbeats.period_seconds, nodes=len(self._view.nodes))
        if stretch.factor != before:
            self._reported_stretch = stretch.factor
            self._out.append(ReportPeriod(self.heartbeat_seconds, stretch.factor > before))

    def _excuse_silence(self, node_id: NodeID, now: float) -> bool:
        """Return whether a node whose timeout is over gets more time, for the managers' fault."""
        session, nodes = self._of_node.get(node_id), len(self._view.nodes)
        if node_id in self._registering or self._is_excused(session, now):
            return True
        if session is not None:
            host_id = session.registration.host_id
            return self._lateness.excuse_connected(node_id, host_id, now, nodes=nodes)
        _, heard_at = self._last_heard.get(node_id, ("", float("-inf")))
        return node_id not in self._facts.unreachable and self._lateness.excuse_disconnected(
            node_id, heard_at, now, timeout=self._heartbeats.timeout_seconds, nodes=nodes
        )

    def _end_failed(self, now: float) -> None:
        expired = self._detector.expired(
            now,
            unreachable=self._facts.unreachable,
            registering=_Where(lambda node_id: self._excuse_silence(node_id, now)),
            extra=self._extra_time(now),
        )
        silent = expired.silent
        expired, held = self._outages.judge(
            expired, self._facts, now, lambda n: self._is_excused(self._of_node.get(n), now)
        )
        if expired.suspected:
            self._out.append(StoreWrite(NOBODY, SilentNodes(expired.suspected)))
        for node_id in silent:
            session = self._of_node.get(node_id)
            if session is not None:
                self._close(session, UnavailableError(f"node {node_id} sent no heartbeat in time"))
                self._connection_changed(node_id)
        self._out += [StoreWrite(NOBODY, write) for write in held]
        self._fail(expired.missing, "the node did not reconnect after a leader change")
        reasons: dict[str, list[NodeID]] = {}
        for node_id in expired.silent:
            reasons.setdefault(self._reason_for(node_id), []).append(node_id)
        for reason, node_ids in reasons.items():
            self._fail(tuple(node_ids), reason)

    def _extra_time(self, now: float) -> Callable[[NodeID], float]:
        """Return the function that gives a silent node's time beyond the fixed timeout."""
        view, facts = self._view, self._facts
        of_node = self._slowness.extra_time(now, leader=facts.own_id, nodes=len(view.nodes))

        def extra(node_id: NodeID) -> float:
            node = view.nodes.get(node_id)
            is_manager = node is not None and node.role is NodeRole.MANAGER
            slow = max(of_node(node_id), extra_for(facts.managers_delay_seconds * is_manager))
            # A manager has its session with itself, so it never waits for a turn.
            return slow if is_manager else max(slow, cut_seconds(len(view.nodes)))

        return extra

    def _reason_for(self, node_id: NodeID) -> str:
        """Say why a node that had registered with this leader is DOWN."""
        node = self._view.nodes.get(node_id)
        absence = None if node is None else node.absence
        fixed = f"no heartbeat for {self._heartbeats.timeout_seconds:g} s"
        if absence is None:
            return fixed
        if absence.departure is None:
            return f"{fixed}, nor in the grace period for slow nodes"
        return DOWN_REASONS[absence.departure]

    def _give_up_tasks(self, wall: float) -> None:
        node_ids = self._detector.abandoned(wall)
        tasks = self._view.tasks
        lost = tuple((task.id, n) for n in node_ids for task in tasks.find("node_id", n))
        if lost:
            self._out.append(StoreWrite(NOBODY, LostTasks(node_ids, lost)))

    def _set_alarm(self, now: float) -> None:
        """Ask for `TimerExpired` if it is needed earlier than at the time asked for last."""
        expiry = self._detector.next_expiry()
        times = [
            None if expiry is None else max(expiry, self._lateness.patient_until),
            self._pending.due_at(now),
            self._draining.next_expiry(),
            self._proxy_drains.next_expiry(),
            self._renumber_at,
        ]
        abandonment = self._detector.next_abandonment()
        if abandonment is not None:
            times.append(abandonment - self._wall_offset)
        if self._deferred:
            times.append(self._deferred[0][0])
        if self._stretch.factor > 1 or self._needs_review():
            times.append(self._next_review)
        at = min((time for time in times if time is not None), default=None)
        if at is None:
            return
        # A time in the past would look as if this manager had been held up since.
        at = max(at, now)
        if self._wake_at is None or at < self._wake_at:
            self._wake_at = at
            self._out.append(WakeAt(at))

    def _needs_review(self) -> bool:
        """Tell whether `_review` is needed regularly, since something may change without an event.

        It is not on a manager that is the only node, which so uses no processor time while idle.
        """
        if any(not session.is_local for session in self._sessions.values()):
            return True
        cluster = self._view.cluster
        return bool(self._sessions) and cluster is not None and cluster.root_rotation is not None


def _was_stretched(session: Session, at: float) -> bool:
    """Tell whether a node may have used a longer period, so that a gap is no delay of its own."""
    return session.stretch.find_longest(at) > 1


def _is_stopped(old: Task, new: object) -> bool:
    """Tell whether a change stops a task to which clients may be sent."""
    is_served = old.status.state is TaskState.RUNNING and old.desired_state is TaskState.RUNNING
    return is_served and not (isinstance(new, Task) and new.desired_state is TaskState.RUNNING)


def _is_being_updated(view: View, task_id: TaskID) -> bool:
    task = view.tasks.get(task_id)
    service = None if task is None else view.services.get(task.service_id)
    return bool(service and service.update_status and service.update_status.state.is_active)


def _heartbeats_of(view: View) -> HeartbeatSettings:
    cluster = view.cluster
    return HeartbeatSettings.of(cluster.spec) if cluster is not None else HeartbeatSettings()


def _is_other_program(older: Registration, newer: Registration) -> bool:
    """Tell whether two programs have registered as the same node.

    That happens after a node's state directory was copied to another machine. This process ends
    the session of its own agent before the agent registers elsewhere.
    """
    if older.is_local:
        return not newer.is_local
    return bool(newer.instance and older.instance and newer.instance != older.instance)


def _take(allowance: Allowance, session: Session, count: int, now: float) -> float:
    """Return how many seconds a node has to wait until it may have `count` things stored."""
    return 0.0 if session.is_local else allowance.take(session.node_id, now, count)


def _encode_reach(view: View) -> bytes:
    """Return nothing without users, and until a migration has marked the services of 0.4."""
    has_users = any(view.services.keys("collection")) or not all(
        account.is_admin for account in view.accounts
    )
    if not has_users or view.cluster is None or view.feature_level < FEATURE_LEVEL:
        return b""
    from manager.dispatcher.networking.reach import build_policy  # noqa: PLC0415 -- only then

    return msgspec.msgpack.encode(build_policy(view))


def _precedes_containers(change: Change) -> bool:
    """Tell whether a container may need a change of the `ReachPolicy` before the next review."""
    is_run = change.old is None and isinstance(change.new, Service) and bool(change.new.run_of)
    return is_run or isinstance(change.new, Account | Cluster)
