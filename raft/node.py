"""`RaftNode`, one member of the replicated log: the public interface of this package.

    node = await RaftNode.create(directory, keys, node_id=..., address=..., clock=..., rng=...)
    node = await RaftNode.open(directory, keys, node_id=..., address=..., clock=..., rng=...)
    chunks, entries = node.restore(); node.attach(listener)
    node.connect(transport)                  # if there are other members
    index = await node.propose(data)         # or NotLeaderError; or UnavailableError: outcome
    unknown await node.read_barrier()                # then what was applied is linearizable
    member_id = await node.add_learner(...)  # and `promote`, `demote`, `remove`, `change_address`
    await node.close()

A lone member is a group of one: the same class, without transport, timer or grpc. The class is
written in layers (`raft.state` lists them). It belongs to one event loop, and gets the clock and
the source of randomness as arguments.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Self

import structlog

from disk.files import Files, disk_error
from proto.clock import Clock
from proto.errors import (
    InvalidError,
    ResourceExhaustedError,
    SwarmError,
    UnavailableError,
    reason_of,
)
from proto.monitoring.metrics import Histogram
from proto.world import get_world
from raft.core import (
    Entries,
    HardState,
    Member,
    Membership,
    RaftID,
    bootstrap,
)
from raft.directory import (
    check_new,
    closed_on_error,
    existing,
    force_cluster_of_one,
    open_storage,
    write_first,
)
from raft.entry import LogEntry
from raft.keys import KeyRing
from raft.listener import LogListener
from raft.members import Members, MemberStatus, new_id
from raft.settings import NodeName, Settings, Transport
from raft.storage import Storage, newest_membership
from raft.wal import SEGMENT_BYTES

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

__all__ = ["MemberStatus", "RaftNode", "Settings", "Transport", "force_cluster_of_one"]

# A transaction of the store has at most 1.5 MiB of changes; the rest is for its encoding.
ENTRY_BYTES_MAX = (3 << 19) + (64 << 10)
# A follower asks the leader again for a read's index after so many ticks: a message may be lost.
READ_TICKS = 5
READ_SECONDS_MAX = 10.0


class RaftNode(Members):
    """One member of the replicated log; see the module.

    Attributes:
        has_forgotten: whether this member has lost entries that it had confirmed, because its disk
            was put back to an older state. Such a member takes no part in the group any more.
    """

    # Life.

    @classmethod
    async def create(
        cls,
        directory: Path,
        keys: KeyRing,
        *,
        node_id: NodeName,
        address: str,
        clock: Clock,
        rng: random.Random,
        settings: Settings = Settings(),  # noqa: B008 -- frozen
        files: Files | None = None,
        segment_bytes: int = SEGMENT_BYTES,
    ) -> Self:
        """Create a group of one member in an empty directory, and lead it.

        The arguments are those of `open`.

        Raises:
            ConflictError: the directory has a log already.
            InUseError, ResourceExhaustedError, UnavailableError: as for `open`.
        """
        storage = await open_storage(directory, keys, files, get_world().secure_rng, segment_bytes)
        async with closed_on_error(storage):
            check_new(storage)
            me = Member(new_id(rng), True, node_id, address)
            await write_first(storage, me.id, bootstrap(Membership((me,))))
        return await cls._begin(storage, me, settings=settings, clock=clock, rng=rng)

    @classmethod
    async def open(
        cls,
        directory: Path,
        keys: KeyRing,
        *,
        node_id: NodeName = "",
        address: str = "",
        peers: Sequence[Member] = (),
        clock: Clock,
        rng: random.Random,
        settings: Settings = Settings(),  # noqa: B008 -- frozen
        files: Files | None = None,
        segment_bytes: int = SEGMENT_BYTES,
    ) -> Self:
        """Start a member from its stored log; a lone member leads when the call returns.

        Args:
            directory: the log's directory.
            keys: the open key ring; the caller closes it.
            node_id: this node's ID. It is needed, like `address` and `peers`, if the member was
                restarted after it had joined and before it received any entry.
            address: the address at which peers reach this member.
            peers: the other members, as for `join`.
            clock: measures ticks and durations.
            rng: draws time-outs, numbers and salts.
            settings: the member's settings.
            files: the file system; the machine's own if not given.
            segment_bytes: the size of a segment file, beyond which a new one is begun.

        Raises:
            InUseError: another daemon has the directory.
            NotFoundError: there is no log.
            CorruptError: something stored is damaged or missing; nothing was applied.
            ResourceExhaustedError, UnavailableError: the disk failed.
        """
        storage = await open_storage(directory, keys, files, get_world().secure_rng, segment_bytes)
        async with closed_on_error(storage):
            stored = existing(storage)
            found = newest_membership(stored).find(stored.member_id)
            me = found or Member(stored.member_id, False, node_id, address)
        return await cls._begin(storage, me, settings=settings, clock=clock, rng=rng, peers=peers)

    @classmethod
    async def join(
        cls,
        directory: Path,
        keys: KeyRing,
        *,
        member_id: RaftID,
        node_id: NodeName,
        address: str,
        peers: Sequence[Member],
        clock: Clock,
        rng: random.Random,
        settings: Settings = Settings(),  # noqa: B008 -- frozen
        files: Files | None = None,
        segment_bytes: int = SEGMENT_BYTES,
    ) -> Self:
        """Start as a learner that the leader has added, in an empty directory.

        Args:
            directory: the log's directory.
            keys: the open key ring; the caller closes it.
            member_id: the number that the leader's `add_learner` returned.
            node_id: this node's ID.
            address: the address that was given to `add_learner`.
            peers: the members at that time; later changes are in the log.
            clock: measures ticks and durations.
            rng: draws time-outs and salts.
            settings: the member's settings.
            files: the file system; the machine's own if not given.
            segment_bytes: the size of a segment file, beyond which a new one is begun.

        Raises:
            ConflictError: the directory has a log already.
            InUseError, ResourceExhaustedError, UnavailableError: as for `open`.
        """
        storage = await open_storage(directory, keys, files, get_world().secure_rng, segment_bytes)
        async with closed_on_error(storage):
            check_new(storage)
            await write_first(storage, member_id, (HardState(), None))
        me = Member(member_id, False, node_id, address)
        return await cls._begin(storage, me, settings=settings, clock=clock, rng=rng, peers=peers)

    @classmethod
    async def _begin(
        cls,
        storage: Storage,
        me: Member,
        *,
        settings: Settings,
        clock: Clock,
        rng: random.Random,
        peers: Sequence[Member] = (),
    ) -> Self:
        storage.member_id = me.id
        node = cls(storage, me=me, settings=settings, clock=clock, rng=rng)
        node._known |= {peer.id: peer for peer in peers}
        try:
            await node._open()
        except BaseException:
            try:
                await node.close()
            except SwarmError as error:
                log.warning(
                    "log_not_closed", directory=str(storage.directory), error=reason_of(error)
                )
            raise
        log.info(
            "log_opened",
            directory=str(storage.directory),
            last_index=node.last_index,
            snapshot_index=node.snapshot_index,
            member_id=me.id,
        )
        return node

    async def _open(self) -> None:
        """Start the core; a lone member also waits until it leads.

        If a lone member cannot write the first entry of its term, it starts all the same, so that
        its state can be read; changes are refused with the reason. Its log must be readable,
        though.
        """
        if self._storage.has_forgotten:
            self._failure = self._forgotten()
        self._guarded(self._start)
        while self._is_alone and not self._has_opened:
            self._raise_failure()
            if self._disk_fault is not None:
                if self._is_unreadable:
                    raise self._disk_fault
                if self._recovery is None:
                    return
            await self._next_change()

    @property
    def _has_opened(self) -> bool:
        """Whether the core leads and has committed an entry of its term."""
        core = self._core
        return core.is_leader and core.log.commit >= self._opening[1] > 0

    def _raise_failure(self) -> None:
        if self._failure is not None:
            raise UnavailableError(self._failure.message)

    def connect(self, transport: Transport) -> None:
        """Use a transport to talk to the other members; `close` closes it as well."""
        assert self._transport is None
        self._transport = transport
        for member in self._known.values():
            if member.node_id not in ("", self._me.node_id):
                self._link(member)
        self._guarded(self._pump)

    async def close(self) -> None:
        """Hand over leadership if there are other members, finish proposals, close the files."""
        if self._is_closed:
            return
        if self._core.is_leader and not self._is_alone and self._failure is None:
            try:
                await self.transfer_leadership()
            except SwarmError as error:
                log.info("leadership_not_handed_over", reason=error.message)
        while self._is_alone and not self._proposals.is_idle and self._recovery is None:
            await self._next_change()
        self._is_closed = True
        self._wake()
        refusal = self._refusal
        self._proposals.fail_queued(refusal)
        self._fail_placed(
            lambda: UnavailableError(
                "this manager is stopping: it is not known whether the change was committed"
            )
        )
        for context in list(self._reads):
            self._fail_read(context, refusal())
        if self._timer is not None:
            self._timer.cancel()
        if self._hold_timer is not None:
            self._hold_timer.cancel()
        async with self._save_mutex:
            await self._end_tasks()
            if self._transport is not None:
                await self._transport.close()
            await self._close_files()

    async def _end_tasks(self) -> None:
        tasks = [task for task in self._tasks if task is not asyncio.current_task()]
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)

    async def _close_files(self) -> None:
        try:
            await self._wal_thread.run(self._storage.close)
        except OSError as error:
            raise disk_error(self._storage.directory, error) from error
        finally:
            threads = [self._wal_thread, self._snapshot_thread]
            await asyncio.gather(*(thread.close() for thread in threads if thread is not None))

    # The log.

    @property
    def last_index(self) -> int:
        """The index of the newest entry, committed or not."""
        return self._core.log.last

    @property
    def applied_index(self) -> int:
        """The index of the newest entry that the listener has, or whose future is done."""
        return self._applied

    @property
    def term(self) -> int:
        """The newest term that this member has seen."""
        return self._core.term

    @property
    def commit_seconds(self) -> Histogram:
        """How long this member's proposals took from their place in the log to their commit."""
        return self._proposals.seconds

    @property
    def is_leader(self) -> bool:
        """Whether this member leads, and has applied all entries of former leaders."""
        return self._leading != 0

    def restore(self) -> tuple[Iterator[bytes], Iterator[LogEntry]]:
        """Return the chunks of the newest snapshot, if there is one, and the entries after it.

        Call it once at the start, before `attach`, and use up both iterators before awaiting
        anything. Entries of the log itself, such as changes of the membership, have empty data.
        """
        assert self._listener is None
        backlog, self._backlog = self._backlog, []
        if backlog:
            self._applied = backlog[-1].last
        return self._storage.read_snapshot(), _flat(backlog)

    def attach(self, listener: LogListener) -> None:
        """Set the listener, which gets all later entries and changes of leadership.

        If this member leads, the listener learns it at once.
        """
        assert self._listener is None
        self._listener = listener
        if self._installing is None:
            self._drain_backlog()
        self._guarded(self._pump)
        if self._failure is not None:
            listener.fail(self._failure)

    @property
    def failure(self) -> str:
        """A sentence that says why this member has stopped for good; "" while it works."""
        return "" if self._failure is None else self._failure.message

    @property
    def disk_fault(self) -> str:
        """Why this member's last write failed; "" once a write has succeeded again."""
        return "" if self._disk_fault is None else self._disk_fault.message

    def refusal(self) -> SwarmError:
        """Return the error that `propose` raises while this member cannot accept proposals."""
        return self._refusal()

    def propose(self, data: bytes) -> asyncio.Future[int]:
        """Propose an entry; the call never blocks.

        Returns:
            A future, which gets the entry's index when the entry is committed; futures are done in
            the order of the log. It fails with `NotLeaderError` or `ResourceExhaustedError` if the
            entry is certainly not in the log, and with `UnavailableError` if that is not known.

        Raises:
            InvalidError: the entry is empty, or larger than `ENTRY_BYTES_MAX`.
            NotLeaderError: another member leads, or none does; the entry is not in the log.
            ResourceExhaustedError: too many bytes wait to be committed, or the disk is full; the
                entry is not in the log.
            UnavailableError: the log is closed or has stopped; the entry is not in the log.
        """
        size = len(data)
        if not 0 < size <= ENTRY_BYTES_MAX:
            raise InvalidError(f"the change has {size} bytes; the limit is {ENTRY_BYTES_MAX}")
        if not self._leading or self._is_closed:
            raise self._refusal()
        if self._proposals.size + size > self._settings.in_flight_bytes_max:
            raise ResourceExhaustedError(
                f"{self._proposals.size} bytes are waiting to be committed; try again later"
            )
        future: asyncio.Future[int] = self._loop.create_future()
        self._proposals.add(data, future)
        self._schedule_flush()
        return future

    async def read_barrier(self) -> int:
        """Wait until everything that was committed before this call is applied on this member.

        The leader asks a majority whether it still leads, once for all reads that wait. It need not
        ask while it has a lease, if `Settings.has_lease_reads` allows that. Other members ask the
        leader. A lone member asks nobody.

        Returns:
            An index up to which this member has applied the log.

        Raises:
            NotLeaderError: no leader is known, or leadership was lost during the call.
            UnavailableError: no answer came in time.
        """
        deadline = self._clock.monotonic() + READ_SECONDS_MAX
        while True:
            if self._failure is not None or self._is_closed or self._recovery is not None:
                raise self._refusal()
            context, future = self._ask_read()
            try:
                async with asyncio.timeout(READ_TICKS * self._settings.tick_seconds):
                    return await future
            except TimeoutError:
                if self._clock.monotonic() >= deadline:
                    raise UnavailableError(
                        "no quorum of managers is responding: reads cannot be served"
                    ) from None
            finally:
                self._reads.pop(context, None)


def _flat(backlog: Sequence[Entries]) -> Iterator[LogEntry]:
    """Yield each entry once; a fault of the disk at the start makes the core return them twice."""
    last = 0
    for entries in backlog:
        changes = frozenset(entries.changes)
        for index, data in enumerate(entries.data, entries.first):
            if index > last:
                yield LogEntry(index, b"" if index in changes else data)
                last = index
