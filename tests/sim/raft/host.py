"""`SimulatedHost`: a machine with a core, a disk, a state machine, and the duties of a caller."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Any, Protocol

from proto.errors import CorruptError
from raft.core import Accepted, Core, CoreConfig, Entries, RaftID, Ready, Role, Snapshot
from raft.core.messages import Install, Message, Vote, VoteReply
from tests.sim.raft.checks import Failure, QuorumWatch, Truth
from tests.sim.raft.clients import Clients
from tests.sim.raft.linear import KeyState, Operation, changed
from tests.sim.raft.modeldisk import Content, Disk
from tests.sim.raft.network import SimulatedNetwork
from tests.sim.raft.timeline import Timeline

BEFORE, TORN, AFTER = "before", "torn", "after"
CRASH_POINTS = (BEFORE, TORN, AFTER)
# Crash points at the next sync that replaces stored entries, or that installs a snapshot.
REPLACING, INSTALLING = "replacing", "installing"
# How many messages are kept for a host that is down.
_MAIL_MAX = 64
# A core's own invariants are verified at every so many calls of `work`.
_CHECK_EVERY = 16


class Operator(Protocol):
    """Damages disks, and replaces the members that stop because of it."""

    def may_rot(self, host: SimulatedHost) -> bool:
        """Draw whether the disk of a host that loses power is damaged."""

    def rot(self, host: SimulatedHost) -> None:
        """Damage the disk of a host."""

    def started(self, host: SimulatedHost) -> None:
        """Record that a host has started."""

    def stopped(self, host: SimulatedHost, error: CorruptError) -> None:
        """Record that a host does not start because its disk is damaged."""


class Surroundings(Timeline, Protocol):
    """The group, as far as a host needs it; `tests.sim.raft.group` describes the attributes."""

    rng: random.Random
    trace: list[str] | None
    core_class: type[Core]
    truth: Truth
    network: SimulatedNetwork
    clients: Clients
    hosts: dict[int, SimulatedHost]
    disks: list[Disk]
    operations: list[Operation]
    snapshot_every: int
    entries_kept: int
    elected: Callable[[SimulatedHost], None]
    operator: Operator

    def send(self, message: Message) -> None:
        """Send a message through the simulated network."""

    def keeps(self) -> bool:
        """Draw whether a transport keeps a message for a host that is down."""

    def content(self, snapshot: Snapshot) -> Content:
        """Return the content of a snapshot."""

    def keep_content(self, snapshot: Snapshot, state: Content) -> None:
        """Keep the content of a snapshot, which must be equal on all members."""

    def revive_later(self, host: SimulatedHost) -> None:
        """Switch a crashed host on again after a while."""


class SimulatedHost:
    """A simulated machine; see the module.

    Attributes:
        core: the core; None while the machine is off.
        disk: the disk, whose state survives a crash.
        applied: the last entry that the state machine has applied.
        state: the state machine: the value of each key.
        is_damaged: whether the machine does not start any more because its disk is damaged.
        is_disk_stuck: whether syncs do not end, as on a full disk or one that hangs.
        is_paused: whether the process is paused; events for it wait.
        is_clock_stopped: whether the process gets no ticks, although it runs.
        crash_point: the machine crashes at the next sync: before it, in it, or after it; or at the
            next of a kind: `REPLACING`, `INSTALLING`.
        crashes_left: it crashes in the same way again when it is back, so often.
        disk_time: how long a sync takes at most, in tenths of a tick.
        base_ticks: the election time-out that an operator has set; at most twice the minimum.
    """

    def __init__(
        self,
        world: Surroundings,
        member_id: RaftID,
        config: CoreConfig,
        disk: Disk,
        tick_time: float,
    ) -> None:
        """Build a machine, which is switched off."""
        self.world = world
        self.id = member_id
        self.config = config
        self.tick_time = tick_time
        self.disk = disk
        self.disk_time = 0.0
        self.base_ticks = 0
        self.is_damaged = False
        self.is_disk_stuck = False
        self.is_paused = False
        self.is_clock_stopped = False
        self.crash_point = ""
        self.crashes_left = 0
        self.core: Core | None = None
        self.applied = 0
        self.state: Content = {}
        self.incarnation = 0
        self.writes: dict[int, tuple[int, Operation]] = {}
        self.reads: dict[int, Operation] = {}
        self._reads_asked = 0
        self._deferred: list[tuple[Callable[[Any], None], Any]] = []
        self._ticks_missed = 0
        self._mail: list[Message] = []
        self._watch = QuorumWatch(2 * config.election_ticks + config.extra_ticks_max)
        self._commit_seen = 0
        self._reads_ready: list[tuple[int, Operation]] = []
        self._queue: list[Ready] = []
        self._syncing = 0
        self._works = 0
        self._led = 0

    # Life.

    def start(self) -> None:
        """Switch the machine on, unless its disk is damaged."""
        assert self.core is None
        if self.is_damaged:
            return
        world = self.world
        disk = self.disk
        self.incarnation += 1
        try:
            content = disk.open()
        except CorruptError as error:
            self.is_damaged = True
            world.operator.stopped(self, error)
            return
        world.operator.started(self)
        self.core = world.core_class(
            self.config,
            world.rng,
            hard_state=disk.hard_state,
            snapshot=disk.snapshot,
            entries=disk.entries(),
        )
        self.core.set_election_ticks(self.base_ticks)
        world.truth.started(self.core)
        self.applied = disk.snapshot.index
        self.state = dict(world.content(disk.snapshot)) if content is None else content
        self._led = 0
        self._reads_asked = 0
        world.after(self.tick_time * world.random(), self._tick, self.incarnation)
        mail, self._mail = self._mail, []
        for place, message in enumerate(mail):
            world.after(1.0 + 0.1 * place, self.receive, message)

    def crash(self) -> None:
        """Switch the machine off; a part of what is being synced may be stored."""
        if self.core is None:
            return
        world = self.world
        world.note("crash", self.id)
        will_rot = world.operator.may_rot(self)
        self.core = None
        for place in range(self._syncing):
            if world.random() < 0.5:
                self.disk.tear(self._queue[place], world.rng)
                break
            self.disk.store(self._queue[place])
        self.disk.lose_power()
        if will_rot:
            world.operator.rot(self)
        self._queue = []
        self._syncing = 0
        self.crash_point = self.crash_point if self.crashes_left else ""
        self.crashes_left = max(0, self.crashes_left - 1)
        self.is_paused = False
        self._deferred = []
        self._ticks_missed = 0
        self.writes = {}
        self.reads = {}
        self._reads_ready = []
        self.incarnation += 1
        if self.incarnation % 2:  # Every other time the machine is off, too, and refuses nothing.
            for place, other in enumerate(world.hosts.values()):
                if other is not self and not world.network.is_cut(self.id, other.id):
                    world.after(0.5 + 0.7 * place, other.saw_end, self.id)

    # Events.

    def _tick(self, incarnation: int) -> None:
        if self.core is None or incarnation != self.incarnation:
            return
        if self.is_paused:
            self._ticks_missed += 1
        elif not self.is_clock_stopped:
            self.tick(1)
        self.world.after(self.tick_time, self._tick, incarnation)

    def tick(self, count: int) -> None:
        """Let the core pass a number of ticks at once."""
        core = self.core
        if core is None:
            return
        for _ in range(count):
            core.tick()
            self._watch.ticked(core)
        self.work()

    def pause(self) -> None:
        """Pause the process, but neither the disk nor the network."""
        if self.core is not None:
            self.is_paused = True

    def go_on(self) -> None:
        """Continue the process: pass missed ticks as the real shell does, then waiting events."""
        if not self.is_paused or self.core is None:
            return
        self.world.note("goes on", self.id, self._ticks_missed)
        self.is_paused = False
        missed, self._ticks_missed = self._ticks_missed, 0
        if missed:
            core = self.core
            self.tick(core.ticks_to_pass(missed))
            core.timeout.observed(missed, core.clock)
        deferred, self._deferred = self._deferred, []
        for function, argument in deferred:
            function(argument)

    def _defers(self, function: Callable[[Any], None], argument: Any) -> bool:
        """Tell whether the process is paused, and keep the event for later if it is."""
        if self.is_paused:
            self._deferred.append((function, argument))
        return self.is_paused

    def receive(self, message: Message) -> None:
        """Deliver a message; if the machine is off, the message may be kept for its next start."""
        core = self.core
        world = self.world
        if core is None:
            if self.incarnation and len(self._mail) < _MAIL_MAX and world.keeps():
                self._mail.append(message)
        elif not self._defers(self.receive, message):
            if world.trace is not None:
                world.note("deliver", message)
            self._watch.heard(core, message)
            core.step(message)
            self.work()

    def lost_touch(self, to: RaftID) -> None:
        """Report that messages to a peer were lost."""
        if self.core is not None and not self._defers(self.lost_touch, to):
            self.core.unreachable(to)
            self.work()

    def saw_end(self, of: RaftID) -> None:
        """Report that the program of another host has ended; it may have started again since."""
        if self.core is not None and not self._defers(self.saw_end, of):
            self.core.ended(of)

    def snapshot_report(self, report: tuple[int, RaftID, bool]) -> None:
        """Report the end of a snapshot's stream: in which run, to whom, and if it succeeded."""
        incarnation, to, is_sent = report
        if self._defers(self.snapshot_report, report):
            return
        if self.core is not None and incarnation == self.incarnation:
            self.core.snapshot_sent(to, is_sent=is_sent)
            self.work()

    def submit(self, operation: Operation) -> bool:
        """Begin a client's operation; return False if it was certainly refused."""
        core = self.core
        if core is None:
            return False
        if self._defers(self._submit_late, operation):
            return True
        if operation.kind == "read":
            # Reads are numbered from 1 after each start, as a caller of the core may do.
            self._reads_asked += 1
            self.reads[self._reads_asked] = operation
            is_taken = core.read_index(self._reads_asked)
        else:
            answer = core.propose([b"%d" % operation.id])
            is_taken = isinstance(answer, Accepted)
            if isinstance(answer, Accepted):
                self.writes[answer.first] = (answer.term, operation)
        self.work()
        return is_taken

    def _submit_late(self, operation: Operation) -> None:
        if not self.submit(operation):
            self.world.clients.refused(operation)

    # Duties.

    def work(self) -> None:  # noqa: C901 -- a duty each, in their order
        """Carry out the core's work, in the order that `raft.core.Ready` prescribes."""
        core = self.core
        if core is None:
            return
        self._note_leading(core)
        self._works += 1
        if self._works % _CHECK_EVERY == 0:
            core.check()
        while (ready := core.ready()) is not None:
            self._note_leading(core)
            if ready.messages:
                self._send(ready.messages)
            if ready.entries is not None:
                self.world.truth.storing(core, ready.entries)
            if ready.reads or ready.reads_failed:
                self._note_reads(ready)
            if ready.committed is not None:
                self._apply(core, ready.committed)
            if ready.has_to_store or (ready.messages_after and self._queue):
                self._queue.append(ready)
                if not self._syncing and not self._sync():
                    return
            elif ready.messages_after:
                self._send(ready.messages_after)
            if self._reads_ready:
                self._serve_reads()

    def _note_leading(self, core: Core) -> None:
        """Report a new leader, and a raised commit index, to the checks and faults."""
        if core.role is Role.LEADER and core.term != self._led:
            self._led = core.term
            self._commit_seen = core.log.commit
            self._watch.led(core)
            self.world.note("leads", self.id, core.term)
            self.world.truth.led(core)
            self.world.elected(self)
        # A leader that has just committed its own removal does not lead any more.
        if core.term == self._led and core.log.commit > self._commit_seen:
            self._commit_seen = core.log.commit
            self.world.truth.committing(core, self.world.disks)

    def _send(self, messages: list[Message]) -> None:
        world = self.world
        for message in messages:
            if isinstance(message, Vote | VoteReply):
                world.truth.voting(message)
            if isinstance(message, Install):
                self._stream(message)
            else:
                world.send(message)

    def _stream(self, message: Install) -> None:
        """Send a snapshot, which takes a while; then report whether that succeeded."""
        world = self.world
        delays = world.network.delays(message.sender, message.to)
        report_time = 5.0 + 20.0 * world.random()
        for delay in delays:
            world.after(report_time + delay, world.hosts[message.to].receive, message)
        report = (self.incarnation, message.to, bool(delays))
        world.after(report_time + 3.0 * world.random(), self.snapshot_report, report)

    def _sync(self) -> bool:
        """Begin to sync everything that is queued; return False if the machine crashed."""
        self._syncing = len(self._queue)
        if self.is_disk_stuck:
            return True
        if self.disk_time <= 0.0:
            return self._synced(self.incarnation)
        self.world.after(self.disk_time * self.world.random(), self._sync_ended, self.incarnation)
        return True

    def _sync_ended(self, incarnation: int) -> None:
        if self._defers(self._sync_ended, incarnation):
            return
        # After a disk hung, the sync was begun again. Only the first end of the two counts.
        is_current = incarnation == self.incarnation and not self.is_disk_stuck
        if is_current and self._syncing and self._synced(incarnation):
            self.work()

    def unstick(self) -> None:
        """Let the disk work again."""
        if self.is_disk_stuck:
            self.is_disk_stuck = False
            self._begin_sync_anew(None)

    def _begin_sync_anew(self, _: None) -> None:
        if self.core is not None and self._queue and not self._defers(self._begin_sync_anew, None):
            self._syncing = 0
            self._sync()
            self.work()

    def _synced(self, incarnation: int) -> bool:
        """Handle the end of a sync; return False if the machine crashed."""
        core = self.core
        if core is None or incarnation != self.incarnation:
            return False
        done, self._queue = self._queue[: self._syncing], self._queue[self._syncing :]
        self._syncing = 0
        if self.crash_point and self._is_crash_due(done):
            self._crash_at_sync(done)
            return False
        for ready in done:
            if ready.has_to_store:
                self.disk.store(ready)
            if ready.snapshot is not None:
                self.world.truth.describing(ready.snapshot)
                self.applied = ready.snapshot.index
                self.state = dict(self.world.content(ready.snapshot))
        core.persisted(done[-1].number)
        for ready in done:
            if ready.messages_after:
                self._send(ready.messages_after)
        if self._queue:
            return self._sync()
        return True

    def _is_crash_due(self, done: list[Ready]) -> bool:
        """Whether this is the sync at which the machine crashes."""
        if self.crash_point == INSTALLING:
            return any(each.snapshot is not None for each in done)
        if self.crash_point != REPLACING:
            return True
        last = self.disk.last
        return any(each.entries is not None and each.entries.first <= last for each in done)

    def _crash_at_sync(self, done: list[Ready]) -> None:
        """Crash at a chosen point of a sync."""
        if self.crash_point == AFTER:
            for ready in done:
                self.disk.store(ready)
        elif self.crash_point in (TORN, REPLACING, INSTALLING):
            for ready in done[:-1]:
                self.disk.store(ready)
            self.disk.tear(done[-1], self.world.rng)
        self._queue = []
        self.crash()
        self.world.revive_later(self)

    # The state machine.

    def _apply(self, core: Core, entries: Entries) -> None:
        world = self.world
        if entries.first != self.applied + 1:
            raise Failure(
                "entries skipped", f"member {self.id} at {self.applied} gets {entries.first}"
            )
        world.truth.applying(core, entries, world.disks)
        index = self.applied
        changes = entries.changes
        taken: KeyState = ()
        for data in entries.data:
            index += 1
            if data and index not in changes:
                operation = world.operations[int(data)]
                before = self.state.get(operation.key, ())
                self.state[operation.key] = changed(before, operation)
                taken = before[:1]
            if index in self.writes:
                term, operation = self.writes.pop(index)
                if entries.term(index) == term:
                    result = taken if operation.kind == "dequeue" else None
                    world.clients.ended(operation, result)
                else:
                    world.clients.refused(operation)
        self.applied = index
        every = world.snapshot_every
        if every and index - self.disk.snapshot.index >= every:
            self._take_snapshot(core)
        if self._reads_ready:
            self._serve_reads()

    def _take_snapshot(self, core: Core) -> None:
        snapshot = core.describe_snapshot(self.applied)
        self.world.truth.describing(snapshot)
        self.world.keep_content(snapshot, self.state)
        core.compact(self.applied, self.world.entries_kept)
        self.disk.keep_snapshot(snapshot, min(core.log.start, snapshot.index))

    def _note_reads(self, ready: Ready) -> None:
        for read in ready.reads:
            operation = self.reads.pop(read.context, None)
            if operation is not None:
                self._reads_ready.append((read.index, operation))
        for context in ready.reads_failed:
            operation = self.reads.pop(context, None)
            if operation is not None:
                self.world.clients.refused(operation)

    def _serve_reads(self) -> None:
        waiting = []
        for index, operation in self._reads_ready:
            if index <= self.applied:
                self.world.clients.ended(operation, self.state.get(operation.key, ()))
            else:
                waiting.append((index, operation))
        self._reads_ready = waiting
