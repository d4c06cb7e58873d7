"""The loop that drives one member's core.

It passes time, messages, proposals and the results of the disk to the core, and carries out the
core's work. After each input `_pump` takes that work from the core, in the order that
`raft.core.Ready` prescribes:

* messages go to the transport at once, joined by peer and lane;
* what has to be stored goes to a thread, which writes all that waits as one record with one sync;
* when that is durable, the core learns it, and the messages that had to wait for it are sent;
* committed entries complete the proposals of this member, or go to the listener.

While a sync is under way proposals gather, so a batch is as large as the load demands: one record,
one message to each peer, one commit. A commit index with nothing else to send is held
back for a moment, since the next batch carries it along.

When the disk fails, the member reads its directory again and starts from there, as after a crash,
but without a restart of the process. What was not synced is lost.

The core's ticks that are due are passed before any other input. So after a pause of the process a
leader first learns how much time has passed. A lone member needs no ticks, and has no timer.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Awaitable, Sequence
from typing import override

import msgspec
import structlog

from disk.files import disk_error
from proto.errors import (
    CorruptError,
    DeniedError,
    ForgottenEntriesError,
    NotLeaderError,
    SwarmError,
    UnavailableError,
    reason_of,
)
from proto.system.backoff import compute_pause
from raft import snapshot as snapshots
from raft.applying import Applying
from raft.core import (
    Accepted,
    Message,
    NotLeader,
    Ready,
    RefusalCode,
    Refused,
    Snapshot,
    decode,
)
from raft.core.messages import Append, Install
from raft.promises import newest
from raft.proposals import Run
from raft.settings import NodeName
from raft.state import PendingStep
from raft.storage import Write
from raft.wal import UncertainError

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

# After a fault of the disk: the first and the longest pause before the directory is read again.
RECOVERY_SECONDS_FIRST = 0.1
RECOVERY_SECONDS_MAX = 1.0


class Shell(Applying):
    """The layer with the loop; see the module."""

    def _start(self) -> None:
        """Start the loop; a lone voter leads at once."""
        self._campaign_if_alone()
        self._pump()

    def _campaign_if_alone(self) -> None:
        self._members_changed()
        if self._is_alone:
            self._core.campaign()

    # Time and messages.

    def _on_timer(self) -> None:
        self._timer = None
        self._guarded(self._tick)

    def _tick(self) -> None:
        self._catch_up()
        self._pump()

    def _arm_timer(self) -> None:
        """Set the timer for the next tick, unless this member is alone."""
        if self._timer is None and not self._is_alone and not self._is_closed:
            delay = max(0.0, self._tick_at - self._clock.monotonic())
            self._timer = self._loop.call_later(delay, self._on_timer)

    def on_messages(self, node_id: NodeName, messages: Sequence[bytes]) -> Awaitable[None] | None:
        """Process messages from a peer, whose node ID the transport has verified.

        Returns:
            Something to await before the transport reads more entries of the leader; None if it can
            read on at once.

        Raises:
            DeniedError: a message names another sender or cannot be read.
        """
        decoded: list[Message] = []
        for data in messages:
            try:
                decoded += decode(data)
            except msgspec.DecodeError as error:
                raise DeniedError(f"a message of node {node_id} cannot be read") from error
        for message in decoded:
            self._check_sender(node_id, message)
            if isinstance(message, Install):
                raise DeniedError(f"node {node_id} sent a snapshot's header without its content")

        def work() -> None:
            self._catch_up()
            core = self._core
            me = self._me.id
            for message in decoded:
                if message.to == me:
                    core.step(message)
            self._pump()

        if decoded:
            self._heard[decoded[-1].sender] = self._clock.monotonic()
        self._guarded(work)
        # Only the lane with entries has to wait. Heartbeats come on the other one.
        is_crowded = bool(self._writing) and any(isinstance(each, Append) for each in decoded)
        return self._until_stored() if is_crowded and self._is_crowded() else None

    def _is_crowded(self) -> bool:
        """Whether so many entries wait for the disk that no more may be read."""
        waiting = itertools.chain(self._writing, self._unstored)
        return sum(each.size for each in waiting) > self._settings.unstored_bytes_max

    async def _until_stored(self) -> None:
        while self._is_crowded() and not self._is_closed and self._failure is None:
            await self._next_change()

    # Proposals.

    def _schedule_flush(self) -> None:
        # Not called directly, so that all proposals of this turn of the event loop share a batch.
        if not (self._is_flush_due or self._writing or self._is_busy):
            self._is_flush_due = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._is_flush_due = False
        if self._proposals and not self._writing:
            self._guarded(self._propose_batch)

    def _propose_batch(self) -> None:
        """Propose the queued proposals to the core, as many as one batch may have."""
        self._catch_up()
        if not self._core.is_leader:
            self._pump()
            return
        data, futures, size = self._proposals.take(self._settings.batch_bytes_max)
        outcome = self._core.propose(data)
        match outcome:
            case Accepted():
                self._proposals.placed(Run(outcome, futures, size, self._clock.monotonic()))
            case Refused(code=RefusalCode.BUSY):
                # They are proposed again when an entry was committed.
                self._proposals.put_back(data, futures, size)
                self._is_busy = True
            case Refused():
                self._proposals.put_back(data, futures, size)
                self._proposals.fail_queued(lambda: NotLeaderError(""))
            case NotLeader():
                self._proposals.put_back(data, futures, size)
        self._pump()

    # Output.

    @override
    def _pump(self) -> None:
        """Carry out the core's work until there is no more."""
        core = self._core
        while (ready := core.ready()) is not None:
            if ready.messages:
                self._post(ready.messages)
            self._keep(ready)
            if ready.committed is not None:
                self._commit(ready.committed)
            self._read_states += ready.reads
            for context in ready.reads_failed:
                self._fail_read(context, self._read_refusal())
        self._follow_up()

    def _follow_up(self) -> None:
        """Act on what has changed: reads, the leader, the members, the disk, and waiting tasks."""
        core = self._core
        if self._read_states:
            self._serve_reads()
        self._note_leader()
        if core.membership is not self._membership:
            self._members_changed()
        self._start_write()
        if self._proposals and not self._writing:
            self._schedule_flush()
        if self._timer is None:
            self._arm_timer()
        if self._change_waiters:
            self._wake()

    def _keep(self, ready: Ready) -> None:
        """Queue what a Ready has to store, and the messages that must wait until it is durable."""
        if ready.has_to_store:
            install = None
            if ready.snapshot is not None:
                install = self._take_received(ready.snapshot)
            write = Write(ready.hard_state, ready.entries, install)
            self._unstored.append(PendingStep(ready.number, write, ready.messages_after))
        elif ready.messages_after:
            if self._unstored and self._unstored[-1].write is None:
                # Join these messages, so that a disk that hangs does not fill the memory.
                last = self._unstored[-1]
                last.number, last.after = ready.number, newest(last.after, ready.messages_after)
            elif self._unstored or self._writing:
                self._unstored.append(PendingStep(ready.number, None, ready.messages_after))
            else:
                self._post(ready.messages_after)

    def _take_received(self, snapshot: Snapshot) -> snapshots.SnapshotWriter:
        """Return the received content of a snapshot, and begin to install it.

        Committed entries that the listener has not got yet are dropped, as the snapshot has them.
        """
        writer = self._received.pop((snapshot.index, snapshot.term))
        self._backlog.clear()
        self._install_index = snapshot.index
        if self._installing is None:
            self._installing = self._spawn(self._install())
        return writer

    def _start_write(self) -> None:
        """Let the thread store everything that waits, as one record with one sync."""
        if self._writing or not self._unstored:
            return
        batch, self._unstored = self._unstored, []
        self._writing = batch
        writes = [waiting.write for waiting in batch if waiting.write is not None]
        storage = self._storage
        self._wal_thread.submit(lambda: storage.write(writes), self._report_write)

    def _report_write(self, error: BaseException | None) -> None:
        """Handle the end of a write: tell the core what is durable now, or handle the error."""
        batch, self._writing = self._writing, []
        if error is not None:
            try:
                self._on_write_error(error)
            except Exception as bug:  # noqa: BLE001 -- as in `_guarded`: a bug stops the member
                self._break(bug)
            return
        self._guarded(lambda: self._note_stored(batch))

    def _note_stored(self, batch: list[PendingStep]) -> None:
        self._catch_up()
        self._core.persisted(batch[-1].number)
        for waiting in batch:
            if waiting.after:
                self._post(waiting.after)
        if self._disk_fault is not None and len(self._core.membership.voters) > 1:
            self._disk_works()
        self._pump()

    # Faults.

    def _on_write_error(self, error: BaseException) -> None:
        if isinstance(error, OSError):
            self._on_disk_fault(error)
        else:
            self._break(error)

    def _on_disk_fault(self, error: OSError) -> None:
        """Drop everything that is not durable, and start again from the disk."""
        directory = self._storage.directory
        fault = self._disk_fault = disk_error(directory, error)
        is_known = self._is_alone and not isinstance(error, UncertainError)
        log.error("log_write_failed", directory=str(directory), error=repr(error))

        def unknown() -> SwarmError:
            return UnavailableError(
                f"writing to {directory} failed ({reason_of(error)}): it is not known whether the "
                "change was committed"
            )

        self._fail_placed(self._refusal if is_known else unknown)
        self._proposals.fail_queued(self._refusal)
        for context in list(self._reads):
            self._fail_read(context, UnavailableError(fault.message))
        self._read_states.clear()
        self._unstored.clear()
        self._held.clear()
        # The core returns these entries again after the directory was read.
        self._backlog.clear()
        if self._installing is not None:
            self._installing.cancel()
            self._installing = None
        if self._leading:
            self._leading = 0
            if self._listener is not None:
                self._listener.follow()
        self._recovery = self._spawn(self._reopen())

    async def _reopen(self) -> None:
        """Read the directory as after a crash, repeatedly until it can be read, and go on."""
        while not self._is_closed:
            seconds = compute_pause(self._reopenings, RECOVERY_SECONDS_FIRST, RECOVERY_SECONDS_MAX)
            self._reopenings += 1
            await asyncio.sleep(seconds)
            try:
                async with self._publish_mutex:
                    await self._read_anew()
            except CorruptError as error:
                self._break(error)
                break
            except (SwarmError, OSError) as error:
                self._disk_fault = error if isinstance(error, SwarmError) else self._disk_fault
                log.error("log_not_reopened", error=reason_of(error))  # noqa: TRY400 -- one line
                # Wake waiting tasks: what they wait for may never happen.
                self._is_unreadable = True
                self._wake()
            except Exception as error:  # noqa: BLE001 -- a bug: another attempt would not help
                self._break(error)
                break
            else:
                break
        self._recovery = None
        if self._failure is not None:
            return
        if self._storage.snapshot_index > self._applied and self._listener is not None:
            # The snapshot had its name before the disk failed, but the listener does not have it.
            self._install_index = self._storage.snapshot_index
            self._installing = self._spawn(self._install())
        self._guarded(self._start)

    async def _read_anew(self) -> None:
        storage = await self._wal_thread.run(self._storage.reopen)
        self._is_unreadable = False
        storage.member_id = self._me.id
        self._storage = storage
        self._core = self._new_core(storage.stored)
        storage.release()
        self._opening = (0, 0)

    @override
    def _break(self, error: BaseException) -> None:
        """Stop this member for good, after a bug or because its disk has lost confirmed entries."""
        if self._failure is not None:
            return
        if isinstance(error, ForgottenEntriesError):
            log.error("raft_member_forgot", error=reason_of(error), remedy="demote and promote it")
            failure = self._failure = self._forgotten()
            self._wal_thread.submit(self._storage.mark_forgotten, self._report_mark)
        else:
            log.error("raft_member_stopped", error=repr(error), exc_info=error)
            failure = self._failure = UnavailableError(f"this manager's Raft log stopped: {error}")

        def unknown() -> SwarmError:
            return UnavailableError(
                f"this manager's Raft log stopped ({error}): it is not known whether the change "
                "was committed"
            )

        self._fail_placed(unknown)
        self._proposals.fail_queued(unknown)
        for context in list(self._reads):
            self._fail_read(context, unknown())
        self._leading = 0
        if self._listener is not None:
            self._listener.fail(failure)
        self._wake()

    def _forgotten(self) -> SwarmError:
        """Return the error of a member that has lost confirmed entries, with the remedy."""
        self.has_forgotten = True
        node_id = self._me.node_id
        return UnavailableError(
            "this manager's Raft log is missing entries that it had acknowledged: its disk was "
            "restored to an older state, or lost data. It no longer participates, because it "
            f"could undo committed changes. On another manager: swarm node demote {node_id} && "
            f"swarm node promote {node_id}"
        )

    @staticmethod
    def _report_mark(error: BaseException | None) -> None:
        if error is not None:
            # After a restart the member notices it again, unless there is another leader by then.
            log.error("raft_member_not_marked", error=repr(error))
