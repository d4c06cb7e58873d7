"""The state of a member's shell, and the methods that all its layers use: time, tasks and waiting.

The shell runs the core: it has the clock, the files and the connections. Like the core it is one
class in layers, because its state belongs together:
`MemberState` < `PeerConnections` < `Applying` < `Shell` < `Shipping` < `Members` < `RaftNode`.
"""

from __future__ import annotations

import asyncio
import random
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine

import msgspec

from disk import jobthread
from proto.clock import Clock, counting_suspension
from proto.errors import (
    NotLeaderError,
    ResourceExhaustedError,
    SwarmError,
    UnavailableError,
)
from raft import snapshot as snapshots
from raft.core import (
    NOBODY,
    Core,
    CoreConfig,
    Entries,
    Member,
    Membership,
    Message,
    RaftID,
    ReadState,
)
from raft.core.messages import Heartbeat
from raft.listener import LogListener
from raft.proposals import Proposals
from raft.settings import NodeName, Settings, Transport
from raft.storage import Storage, StoredLog, Write, newest_membership

EARLY_SECONDS = 1e-6
PAUSE_KNOWN_SECONDS = 15.0
"""Long enough for a leader that a pause has deposed to register with its successor."""


class PendingStep(msgspec.Struct, gc=False):
    """A Ready that waits for the disk.

    Attributes:
        number: the Ready's number.
        write: what has to be stored; None if only earlier ones have to be.
        after: the messages to send afterwards.
    """

    number: int
    write: Write | None
    after: list[Message]

    @property
    def size(self) -> int:
        """The size of the entries that have to be stored."""
        entries = None if self.write is None else self.write.entries
        return 0 if entries is None else sum(map(len, entries.data))


class MemberState(ABC):
    """The state of a member's shell; see the module."""

    # Since when no leader is known although this member asks for votes, or had to step down.
    _leaderless_since: float | None = None
    # When this member was last found cut off from the majority, and for how long it was by then.
    _cut_off: tuple[float, float] | None = None
    has_forgotten = False
    # The election time-out that an operator has set.
    _election_ticks = 0
    # The length and the end of this process's last long pause.
    _pause = (0.0, 0.0)

    def __init__(
        self,
        storage: Storage,
        *,
        me: Member,
        settings: Settings,
        clock: Clock,
        rng: random.Random,
    ) -> None:
        """Start the core; callers use `RaftNode.open`, `create` or `join`."""
        self._storage = storage
        self._me = me
        self._settings = settings
        # The time during which this machine is suspended counts, because it passes for the peers.
        self._clock = counting_suspension(clock)
        self._rng = rng
        self._loop = asyncio.get_running_loop()
        self._wal_thread = self._new_thread("swarm-log")
        self._snapshot_thread: jobthread.JobThread | None = None
        self._transport: Transport | None = None
        self._config = CoreConfig(
            id=me.id,
            election_ticks=settings.election_ticks,
            extra_ticks_max=settings.extra_ticks_max,
            heartbeat_ticks=settings.heartbeat_ticks,
            has_lease_reads=settings.has_lease_reads,
        )
        self._listener: LogListener | None = None
        self._proposals = Proposals()
        # Changes of the membership that were proposed here and are not committed, by index.
        self._changes: dict[int, asyncio.Future[int]] = {}
        self._is_flush_due = False
        self._is_busy = False
        # What has to be stored, in order; `_writing` is what the thread stores at present.
        self._unstored: list[PendingStep] = []
        self._writing: list[PendingStep] = []
        # Committed entries that wait until there is a listener, or until it has a snapshot.
        self._backlog: list[Entries] = []
        self._installing: asyncio.Task[None] | None = None
        self._install_index = 0
        # By peer: how many snapshots in a row could not be sent to it.
        self._ship_failures: dict[RaftID, int] = {}
        self._received: dict[tuple[int, int], snapshots.SnapshotWriter] = {}
        self._applied = storage.stored.snapshot.index
        # The term in which this member leads, as far as the listener was told; 0 if it does not.
        self._leading = 0
        self._opening = (0, 0)
        self._hint: RaftID = NOBODY
        # Reads by their number, and the answers whose index is not applied yet.
        self._reads: dict[int, asyncio.Future[int]] = {}
        self._read_states: list[ReadState] = []
        self._read_context = 0
        # Peers.
        self._membership = Membership()
        self._is_alone = False
        self._known: dict[RaftID, Member] = {}
        self._linked: dict[NodeName, str] = {}
        self._held: dict[RaftID, Heartbeat] = {}
        self._hold_timer: asyncio.TimerHandle | None = None
        self._heard: dict[RaftID, float] = {}
        # Time.
        self._timer: asyncio.TimerHandle | None = None
        self._tick_at = 0.0
        # Faults.
        self._disk_fault: SwarmError | None = None
        self._reopenings = 0
        self._recovery: asyncio.Task[None] | None = None
        self._is_unreadable = False
        self._failure: SwarmError | None = None
        self._is_closed = False
        # One snapshot is saved at a time. While it gets its name, the directory is not read again.
        self._save_mutex, self._publish_mutex = asyncio.Lock(), asyncio.Lock()
        self._tasks: set[asyncio.Task[None]] = set()
        self._change_waiters: set[asyncio.Future[None]] = set()
        self._core = self._new_core(storage.stored)
        storage.release()

    def _new_core(self, stored: StoredLog) -> Core:
        hard_state = stored.hard_state
        membership = newest_membership(stored)
        if [member.id for member in membership.members] == [self._me.id]:
            # A lone member is a majority: what is durable in its log is committed.
            hard_state = msgspec.structs.replace(hard_state, commit=stored.last_index)
        core = Core(
            self._config,
            self._rng,
            hard_state=hard_state,
            snapshot=stored.snapshot,
            entries=stored.entries,
        )
        core.set_election_ticks(self._election_ticks)
        self._tick_at = self._clock.monotonic() + self._settings.tick_seconds
        return core

    def set_election_ticks(self, ticks: int) -> None:
        """Set the election time-out of a quiet group; that of the settings is the minimum."""
        self._election_ticks = ticks
        self._core.set_election_ticks(ticks)

    @property
    def election_seconds(self) -> float:
        """The present election time-out, with what observed delays add to it."""
        return self._core.timeout.ticks * self._settings.tick_seconds

    def _has_heard_majority(self, since: float) -> bool:
        voters = [member.id for member in self._core.membership.members if member.is_voter]
        heard = sum(
            voter == self._me.id or self._heard.get(voter, since) > since for voter in voters
        )
        return heard > len(voters) // 2

    @property
    def cut_off_seconds(self) -> float:
        """How long this member had no majority before its election; infinite after its start.

        It is 0 if the member has followed another leader since, or has led for a while.
        """
        if self._cut_off is None:
            return float("inf")
        at, seconds = self._cut_off
        return seconds if self._clock.monotonic() - at < 10 * self.election_seconds else 0.0

    @property
    def pause_seconds(self) -> float:
        """How long this process was paused, if that has ended a moment ago; else 0."""
        seconds, end = self._pause
        return seconds if self._clock.monotonic() - end < PAUSE_KNOWN_SECONDS else 0.0

    @property
    def delay_seconds(self) -> float:
        """The largest recent delay among the members; 0 in a quiet group."""
        return 0.0 if self._is_alone else self._core.timeout.delay * self._settings.tick_seconds

    @abstractmethod
    def _pump(self) -> None:
        """Carry out the core's work until there is no more."""

    @abstractmethod
    def _break(self, error: BaseException) -> None:
        """Stop this member for good."""

    def _guarded(self, work: Callable[[], None]) -> None:
        """Do some work with the core; an unexpected error stops this member for good."""
        if self._failure is not None or self._recovery is not None:
            return
        try:
            work()
        except Exception as error:  # noqa: BLE001 -- a bug: the member stops and says so
            self._break(error)

    def _catch_up(self) -> bool:
        """Let the core pass the ticks that are due; return whether there were any."""
        # A timer may come a moment early.
        now = self._clock.monotonic() + EARLY_SECONDS
        if now < self._tick_at:
            return False
        seconds = self._settings.tick_seconds
        if self._is_alone:
            self._tick_at = now + seconds
            return False
        due = int((now - self._tick_at) / seconds) + 1
        self._tick_at += due * seconds
        core = self._core
        for _ in range(core.ticks_to_pass(due)):
            core.tick()
        if core.leader != NOBODY or self._leading:
            # Without a leader this member may have been alone, or still starting: that is no pause.
            core.timeout.observed(due, core.clock)
            if due >= self._config.election_ticks:
                self._pause = (due * seconds, now)
        return True

    def _refusal(self) -> SwarmError:
        """Return the error for a proposal that this member cannot accept now."""
        if self._failure is not None:
            return UnavailableError(self._failure.message)
        if self._is_closed:
            return UnavailableError("the Raft log is closed: this manager is stopping")
        address = self._leader_address()
        if address or self._disk_fault is None:
            return NotLeaderError(address)
        if isinstance(self._disk_fault, ResourceExhaustedError):
            return ResourceExhaustedError(self._disk_fault.message)
        return UnavailableError(self._disk_fault.message)

    def _leader_address(self) -> str:
        leader = self._known.get(self._core.leader)
        return leader.address if leader is not None and leader.id != self._me.id else ""

    # Tasks and waiting.

    def _new_thread(self, name: str) -> jobthread.JobThread:
        return jobthread.start_job_thread(name, self._loop)

    def _spawn_soon(self, work: Coroutine[None, None, None]) -> None:
        """Start a task whose end nobody waits for."""
        task = self._spawn(work)
        assert task in self._tasks

    def _spawn(self, work: Coroutine[None, None, None]) -> asyncio.Task[None]:
        task = self._loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._ended)
        return task

    def _ended(self, task: asyncio.Task[None]) -> None:
        """Stop this member if a task has ended with an error, because that is a bug."""
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            self._break(error)

    async def _next_change(self) -> None:
        """Wait for the next change of the member's state; the caller then checks its condition."""
        future: asyncio.Future[None] = self._loop.create_future()
        self._change_waiters.add(future)
        try:
            await future
        finally:
            self._change_waiters.discard(future)

    def _wake(self) -> None:
        changed, self._change_waiters = self._change_waiters, set()
        for future in changed:
            if not future.done():
                future.set_result(None)
