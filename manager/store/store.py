"""The store: tables, transactions and watches upon a replicated log. The shell of this package.

The store holds two states: *committed*, which readers and watchers see, and the *head*, the state
after all transactions that were proposed. A transaction runs on the head at once, is proposed to
the log as one entry, and waits in a queue until that entry is durable. If the log refuses an entry,
its transaction and all that were queued after it fail, since they ran on a state that will never
be, and the head is the committed state again.

So a transaction may read a state that is never committed, and on a manager that was cut off from
the others it may read one that is out of date. A change does no harm then, because its entry can be
committed only after the entries of all that it read. A transaction that changes nothing, or raises
an error, has no entry; `update` holds back its answer until what it read is committed and this
manager has proved that it was the leader (`manager.store.confirming`).

On a manager that does not lead, the queue is empty and the head is the committed state. Entries
that the leader committed are applied as they arrive, and transactions are refused with the leader's
address. When leadership is lost, the log says for each queued transaction whether it was committed,
was refused, or has an unknown outcome. When leadership is gained, all entries of former leaders
have been applied already. The state of an earlier release is converted before `term` shows the
leadership, so no controller or transaction sees an old format.

Invariants: the first transaction in the queue ran on the committed state, each later one on the
result of the one before it, and the head is the result of the last. Watchers get the changes of
each committed transaction once, in order.
"""

from __future__ import annotations

import asyncio
import gc
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import Any

import msgspec
import structlog

from manager.store.applying import apply_entry
from manager.store.batching import batch
from manager.store.codec import decode_entry
from manager.store.confirming import Confirmations, copy_of
from manager.store.log import ReplicatedLog
from manager.store.parts import PartJoiner, split_entry
from manager.store.saving import Saver
from manager.store.snapshot import Restorer
from manager.store.tables import View
from manager.store.transaction import TRANSACTION_BYTES_MAX, Transaction
from manager.store.watch import Change, RowChanges, Watch
from proto.clock import Clock
from proto.errors import (
    CorruptError,
    InvalidError,
    NotLeaderError,
    ResourceExhaustedError,
    SwarmError,
    UnavailableError,
    reason_of,
)
from proto.levels import FEATURE_LEVEL, PREVIOUS_LEVEL
from proto.objects import Object

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

_KIND_SETS_MAX = 256
_CONVERSION_RETRY_SECONDS = 1.0


class _Proposed(msgspec.Struct):
    """A transaction in the queue: it was proposed to the log and is not committed yet."""

    view: View
    changes: tuple[Change, ...]
    byte_count: int
    result: Any
    caller: asyncio.Future[Any] | None
    proposal: asyncio.Future[int]
    # Set for each part of a large transaction but the last. These have no caller, and no changes.
    part: bytes = b""
    # Resolved when this transaction has ended, with its error or None, for later transactions that
    # read its result but changed nothing.
    observers: tuple[asyncio.Future[BaseException | None], ...] = ()

    def end(self, error: BaseException | None) -> None:
        """Resolve the futures of the caller and the observers.

        The caller's may have been cancelled, which does not undo the transaction.
        """
        if self.caller is None or self.caller.done():
            pass
        elif error is None:
            self.caller.set_result(self.result)
        else:
            self.caller.set_exception(copy_of(error))
        for observer in self.observers:
            if not observer.done():
                observer.set_result(error)


class Store:
    """The replicated state of the cluster; used from one event loop only."""

    def __init__(self, log: ReplicatedLog, clock: Clock, view: View, applied_index: int) -> None:
        """Start from a restored state; to create a store from a log, use `open`."""
        self._log = log
        self._clock = clock
        self._committed = view
        self._head = view
        self._applied_index = applied_index
        self._queue: deque[_Proposed] = deque()
        self._row_futures = RowChanges()
        self._watches: list[Watch | RowChanges] = [self._row_futures]
        # Of some thirty watches, a transaction concerns a few. Emptied when one begins or ends.
        self._watches_by_kinds: dict[frozenset[type], list[Watch | RowChanges]] = {}
        self._parts = PartJoiner()
        self._saver = Saver(log, clock, self._state_to_save)
        self._confirmations = Confirmations(log)
        self._refusal: UnavailableError | None = None
        # Set when the log must be opened anew to find out what it holds; see `_fall_back`.
        self.broken = asyncio.Event()
        self._is_in_transaction = False
        self._is_closed = False
        # The term in which this manager leads; 0 if it does not.
        self._term = 0
        self._conversion: asyncio.Task[None] | None = None
        self._role_waiters: list[asyncio.Future[None]] = []

    @classmethod
    def open(cls, log: ReplicatedLog, clock: Clock) -> Store:
        """Restore the state as `load` does, and follow the log from there."""
        store = cls.load(log, clock)
        log.attach(store)
        return store

    @classmethod
    def load(cls, log: ReplicatedLog, clock: Clock) -> Store:
        """Restore the state from the log's snapshot and the entries after it; nothing is written.

        Raises:
            CorruptError: an entry or the snapshot cannot be read, or an entry is missing.
        """
        parts = PartJoiner()
        was_enabled = gc.isenabled()
        gc.disable()  # This makes a million objects and no garbage, so collecting only costs time.
        try:
            view, applied_index, byte_count = _restore(log, parts)
        finally:
            if was_enabled:
                gc.enable()
        store = cls(log, clock, view, applied_index)
        store._parts = parts
        store._saver.grew(byte_count)
        return store

    def _state_to_save(self) -> tuple[View, int]:
        first_part = self._parts.first_index
        return self._committed, first_part - 1 if first_part else self._applied_index

    def view(self) -> View:
        """Return the committed state as this manager knows it; a follower's may be out of date."""
        return self._committed

    async def read_barrier(self) -> View:
        """Return a state that holds everything committed before this call, on any manager.

        Raises:
            NotLeaderError: no leader is known.
            UnavailableError: no majority of the managers answers.
        """
        await self._log.read_barrier()
        return self._committed

    @property
    def term(self) -> int:
        """The term in which this manager leads; 0 if it does not."""
        return self._term

    async def role_changed(self, known: int) -> int:
        """Wait until `term` differs from `known`, and return it.

        When this manager loses its leadership and gains it again, the term is a new one, so the
        caller notices even if it did not see the time in between.
        """
        while self._term == known:
            waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self._role_waiters.append(waiter)
            try:
                await waiter
            finally:
                self._role_waiters.remove(waiter)
        return self._term

    def head(self) -> View:
        """Return the state after all proposed transactions, some of which may still be refused.

        Use it only to decide what to propose next, never to answer anybody.
        """
        return self._head

    def uncommitted(self) -> Iterator[Change]:
        """Iterate over the changes that lead from the committed state to the head."""
        return (change for proposed in self._queue for change in proposed.changes)

    async def newest(self) -> View:
        """Return a state that holds everything committed before this call; only on the leader.

        It also holds the transactions that were queued when this was called.

        Raises:
            NotLeaderError: another manager leads, or leadership was lost meanwhile.
            UnavailableError: for the reasons given at `update`.
        """
        await self.update(lambda _: None)
        return self._committed

    def refusal(self) -> SwarmError | None:
        """Return the error with which a transaction would be refused now; None if it would not."""
        if self._refusal is not None:
            return copy_of(self._refusal)
        return None if self._term else self._log.refusal()

    @property
    def applied_index(self) -> int:
        """The index in the log of the last committed transaction."""
        return self._applied_index

    def update[R](self, fn: Callable[[Transaction], R]) -> asyncio.Future[R]:
        """Run a transaction at once; answer when its changes and all that it read are committed.

        `fn` must be a plain function that neither awaits nor starts another transaction. If it
        raises an error, nothing is changed. Whatever is answered to a client or to another node
        must come from this method: when it answers, the changes are committed. If there were none,
        or `fn` raised an error, then the state that `fn` read is committed, and was the newest
        state at some moment since the call.

        Returns:
            A future with the result of `fn`. It fails with the error that `fn` raised, or with one
            of the errors below. After an error nothing was changed, except that after
            `UnavailableError` the change may have been made.

        Raises:
            InvalidError: the transaction is larger than its `bytes_max`.
            ResourceExhaustedError: the log has no room for more proposals, or the disk is full.
            NotLeaderError: another manager leads.
            UnavailableError: the store is closed, no majority of the managers answers, or nobody
                knows whether this transaction's entry, or an earlier one, is in the log.
        """
        caller: asyncio.Future[R] = asyncio.get_running_loop().create_future()
        if self._refusal is not None or not self._term:
            caller.set_exception(self.refusal() or NotLeaderError(""))
            return caller
        try:
            tx, result, entry = self._run(fn)
        except SwarmError as error:
            self._confirm(caller, None, error)
            return caller
        if not entry:
            self._confirm(caller, result, None)
            return caller
        try:
            self._propose(tx, result, entry, caller)
        except SwarmError as error:
            caller.set_exception(error)
        return caller

    def update_without_barrier[R](self, fn: Callable[[Transaction], R]) -> asyncio.Future[R]:
        """Run a transaction for a loop of this manager's own, such as the orchestrator's.

        It differs from `update` when `fn` changes nothing or raises an error: the result is there
        at once, and the error is raised from this method. Either may follow from a state that is
        never committed. That does no harm to a loop that starts anew when its leadership ends, but
        it must not be answered to a client or to another node.

        Raises:
            SwarmError: one of the errors of `update`.
        """
        refusal = self.refusal()
        if refusal is not None:
            raise refusal
        tx, result, entry = self._run(fn)
        caller: asyncio.Future[R] = asyncio.get_running_loop().create_future()
        if entry:
            self._propose(tx, result, entry, caller)
        else:
            caller.set_result(result)
        return caller

    def _run[R](self, fn: Callable[[Transaction], R]) -> tuple[Transaction, R, bytes]:
        """Run `fn`; return the transaction, the result, and the entry (b"" without changes)."""
        assert not self._is_in_transaction, "a transaction may not start another one"
        tx = Transaction(self._head, self._clock.wall())
        self._is_in_transaction = True
        try:
            result = fn(tx)
        finally:
            self._is_in_transaction = False
        if tx.change_count == 0:
            return tx, result, b""
        entry = tx.to_entry()
        if len(entry) > tx.bytes_max:
            raise InvalidError(
                f"the change takes {len(entry)} bytes in the log, "
                f"the limit is {tx.bytes_max}; make it smaller"
            )
        return tx, result, entry

    def _propose[R](
        self, tx: Transaction, result: R, entry: bytes, caller: asyncio.Future[R]
    ) -> None:
        """Propose a transaction's entry to the log, and add the transaction to the queue."""
        if len(entry) > TRANSACTION_BYTES_MAX:
            proposal = self._propose_parts(split_entry(entry))
        else:
            proposal = self._log.propose(entry)
            proposal.add_done_callback(self._on_proposal_done)
        self._head = tx.to_view()
        self._queue.append(
            _Proposed(self._head, tx.to_changes(), len(entry), result, caller, proposal)
        )

    def _propose_parts(self, parts: Sequence[bytes]) -> asyncio.Future[int]:
        """Propose the parts of a transaction, queue all but the last, and return its proposal.

        If the log refuses one at once, none is queued: without the last they have no effect.
        """
        proposals = []
        for part in parts:
            proposals.append(self._log.propose(part))
            proposals[-1].add_done_callback(self._on_proposal_done)
        for part, proposal in zip(parts[:-1], proposals, strict=False):
            self._queue.append(_Proposed(self._head, (), 0, None, None, proposal, part))
        return proposals[-1]

    def _confirm[R](
        self, caller: asyncio.Future[R], result: R | None, error: SwarmError | None
    ) -> None:
        """Answer a transaction without an entry once the state that it read is committed."""
        seen: asyncio.Future[BaseException | None] | None = None
        if self._queue:
            seen = asyncio.get_running_loop().create_future()
            self._queue[-1].observers += (seen,)
        term = self._term

        def lost() -> SwarmError | None:
            return None if self._term == term else self.refusal() or NotLeaderError("")

        self._confirmations.begin(caller, result, error, seen=seen, lost=lost)

    async def batch[I](self, items: Iterable[I], apply: Callable[[Transaction, I], object]) -> int:
        """Apply a function to each item in few transactions; see `manager.store.batching`."""
        return await batch(self, items, apply)

    def watch(self, *kinds: type[Object] | str) -> Watch:
        """Return a watch on the committed objects of these types, or of all types if none is given.

        The watch begins when it is entered with `async with`.
        """
        return Watch(
            kinds,
            committed=self.view,
            enter=self._enter_watch,
            leave=self._leave_watch,
        )

    def row_changed(self, row_id: str) -> asyncio.Future[None]:
        """Return a future that is done when the committed object with this ID may have changed."""
        return self._row_futures.next(row_id)

    def _enter_watch(self, watch: Watch) -> None:
        self._watches.append(watch)
        self._watches_by_kinds.clear()
        if self._is_closed:
            watch.close()

    def _leave_watch(self, watch: Watch) -> None:
        self._watches.remove(watch)
        self._watches_by_kinds.clear()

    def _publish(self, changes: tuple[Change, ...]) -> None:
        kinds = frozenset([type(change.new or change.old) for change in changes])
        watches = self._watches_by_kinds.get(kinds)
        if watches is None:
            if len(self._watches_by_kinds) >= _KIND_SETS_MAX:
                self._watches_by_kinds.clear()
            watches = [w for w in self._watches if not isinstance(w, Watch) or w.wants(kinds)]
            self._watches_by_kinds[kinds] = watches
        for watch in watches:
            watch.publish(changes)

    def check(self) -> None:
        """Verify all tables, indexes and the queue; for tests and the simulator."""
        self._committed.check()
        self._head.check()
        version = self._committed.version
        for proposed in (queued for queued in self._queue if not queued.part):
            # A restored cluster begins at any version.
            version = version + 1 if version else proposed.view.version
            assert version == proposed.view.version, "the queue has a gap"
        assert version == self._head.version, "the head is not the last state of the queue"

    async def close(self) -> None:
        """Refuse further transactions, wait for the queued ones, and end watches and snapshots.

        The log stays open: whoever opened it closes it afterwards.
        """
        self._is_closed = True
        if self._conversion is not None:
            self._conversion.cancel()
        if self._refusal is None:
            self._refusal = UnavailableError("the store is closed: this manager is stopping")
        while self._queue:
            await asyncio.wait([proposed.proposal for proposed in self._queue])
            await asyncio.sleep(0)  # The proposals' callbacks take transactions off the queue.
        await self._confirmations.close(copy_of(self._refusal))
        await self._saver.close()
        for watch in tuple(self._watches):
            watch.close()

    # The log calls the following methods; `raft.listener.LogListener` describes them.

    def apply(self, first: int, entries: Sequence[bytes]) -> None:
        """Apply committed entries that other managers proposed; the log itself wrote empty ones."""
        self._settle()
        assert first > self._applied_index, "the log committed out of order"
        index = first
        for index, data in enumerate(entries, first):
            if data:
                self._apply_one(index, data)
        self._applied_index = index
        self._saver.save_if_due()

    def _apply_one(self, index: int, data: bytes) -> None:
        assert not self._queue, "another leader's entry while this manager leads"
        self._saver.grew(len(data))
        entry = self._parts.add(index, data)
        if entry is None:
            return
        applied = apply_entry(self._committed, decode_entry(entry, index))
        if applied is None:
            log.warning("void_entries_skipped", count=1, index=index)
            return
        self._committed, changes = applied
        self._head = self._committed
        self._publish(changes)

    async def install(self, index: int, chunks: Iterator[bytes]) -> None:
        """Replace the state by that of a snapshot; watchers start again from it."""
        self._settle()
        assert not self._queue, "a snapshot of another leader while this manager leads"
        self._committed = self._head = await asyncio.to_thread(_load, chunks)
        self._applied_index = index
        self._parts.clear()
        self._saver.replaced()
        for watch in self._watches:
            watch.resync()

    def lead(self, term: int) -> None:
        """Accept transactions, since this manager leads; first convert an earlier release's."""
        self._settle()
        assert not self._queue, "transactions of an earlier leadership are left"
        self._head = self._committed
        if self._head.cluster is not None and self._head.feature_level < FEATURE_LEVEL:
            self._conversion = asyncio.create_task(self._convert(term))
            self._conversion.add_done_callback(self._on_conversion_done)
        else:
            self._term = term
            self._wake_role_waiters()

    async def _convert(self, term: int) -> None:
        """Commit the migrations; until then, this manager acts as if there were no leader."""
        from manager.store.migrations.table import convert_state  # noqa: PLC0415 -- only then

        while True:
            if self._refusal is not None:
                return
            try:
                tx, _, entry = self._run(partial(convert_state, level=PREVIOUS_LEVEL))
                if entry:
                    committed: asyncio.Future[None] = asyncio.get_running_loop().create_future()
                    self._propose(tx, None, entry, committed)
                    await committed
                    log.info("state_converted", changes=tx.change_count)
                break
            except SwarmError as error:
                log.warning("state_not_converted", error=error.message)
                await asyncio.sleep(_CONVERSION_RETRY_SECONDS)
        self._term = term
        self._wake_role_waiters()

    def _on_conversion_done(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled() and (error := task.exception()) is not None:
            log.error("state_not_converted", exc_info=error)
            self.fail(UnavailableError(f"the state cannot be converted: {reason_of(error)}"))

    async def wait_for_conversion(self, seconds_max: float) -> None:
        """Wait until a manager that has begun to lead accepts transactions, or for some time."""
        if self._conversion is not None:
            await asyncio.wait([self._conversion], timeout=seconds_max)

    def _end_leadership(self) -> None:
        self._term = 0
        if self._conversion is not None:
            self._conversion.cancel()
        self._end_queue()

    def follow(self) -> None:
        """Refuse transactions from now on: another manager leads, or none.

        The log has resolved the proposals of all queued transactions by now.
        """
        self._end_leadership()
        self._wake_role_waiters()

    def fail(self, error: SwarmError) -> None:
        """Refuse everything from now on: the log must be opened anew to find out what it holds."""
        self._end_leadership()
        self._refusal = UnavailableError(error.message)
        self.broken.set()
        self._wake_role_waiters()

    def _end_queue(self) -> None:
        """Commit the queued transactions that the log committed, and fail the others."""
        while self._queue and _error_of(self._queue[0].proposal) is None:
            self._commit(self._queue.popleft())
        failed = list(self._queue)
        self._queue.clear()
        self._head = self._committed
        if failed:
            first = _error_of(failed[0].proposal)
            reason = "an earlier transaction failed" if first is None else reason_of(first)
            log.warning("transactions_failed", count=len(failed), error=reason)
        for proposed in failed:
            error = _error_of(proposed.proposal)
            if error is None:
                # Its entry is in the log, but void, since that of an earlier transaction is not.
                error = NotLeaderError("")
            proposed.end(error)

    def _wake_role_waiters(self) -> None:
        for waiter in self._role_waiters:
            if not waiter.done():
                waiter.set_result(None)

    def _on_proposal_done(self, proposal: asyncio.Future[int]) -> None:
        """Commit the durable transactions at the front of the queue, in order."""
        if not proposal.cancelled():
            # Reading the exception keeps asyncio from logging it as never retrieved. `_settle` does
            # not read it if the transaction has left the queue already.
            proposal.exception()
        self._settle()

    def _settle(self) -> None:
        while self._queue and self._queue[0].proposal.done():
            proposed = self._queue.popleft()
            error = _error_of(proposed.proposal)
            if error is not None:
                self._fall_back(proposed, error)
                return
            self._commit(proposed)

    def _commit(self, proposed: _Proposed) -> None:
        index = proposed.proposal.result()
        assert index > self._applied_index, "the log committed out of order"
        self._applied_index = index
        if proposed.part:
            # If leadership is lost now, the next leader may commit the other parts.
            self._parts.add(index, proposed.part)
            return
        self._parts.clear()
        self._committed = proposed.view
        self._publish(proposed.changes)
        proposed.end(None)
        self._saver.grew(proposed.byte_count)
        self._saver.save_if_due()

    def _fall_back(self, first: _Proposed, error: BaseException) -> None:
        """Fail all queued transactions: those after a refused one ran on a state that never was."""
        failed = [first, *self._queue]
        self._queue.clear()
        self._head = self._committed
        log.warning("transactions_failed", count=len(failed), error=reason_of(error))
        if not isinstance(error, NotLeaderError | ResourceExhaustedError):
            # Nobody knows whether the entry is in the log. If it is, it has the version number that
            # the next transaction would get.
            self._refusal = UnavailableError(
                "this manager cannot tell whether its last change was stored "
                f"({error}); it accepts no more changes until it is restarted"
            )
            self.broken.set()
        for proposed in failed:
            proposed.end(error)

    async def save_snapshot(self) -> None:
        """Save a snapshot of the committed state; it is durable when this returns.

        Raises:
            ResourceExhaustedError, UnavailableError: the disk failed; the older snapshot stays.
        """
        await self._saver.save()


def _restore(replicated_log: ReplicatedLog, parts: PartJoiner) -> tuple[View, int, int]:
    """Restore the state from the log.

    Returns:
        The state, the index of its last entry, and how many bytes the entries after the snapshot
        have.

    Raises:
        CorruptError: an entry or the snapshot cannot be read, or an entry is missing.
    """
    chunks, entries = replicated_log.restore()
    restorer = Restorer()
    restorer.load_snapshot(chunks)
    index = replicated_log.snapshot_index
    byte_count = 0
    void_count = 0
    for entry in entries:
        if entry.index != index + 1:
            raise CorruptError("log", 0, f"entry {entry.index} follows entry {index}")
        index = entry.index
        byte_count += len(entry.data)
        whole = parts.add(index, entry.data) if entry.data else None
        if whole and not restorer.apply(decode_entry(whole, index)):
            void_count += 1
    if void_count:
        log.warning("void_entries_skipped", count=void_count)
    return restorer.to_view(), index, byte_count


def _load(chunks: Iterator[bytes]) -> View:
    restorer = Restorer()
    restorer.load_snapshot(chunks)
    return restorer.to_view()


def _error_of(proposal: asyncio.Future[int]) -> BaseException | None:
    if proposal.cancelled():
        return UnavailableError("the Raft log dropped the proposal")
    return proposal.exception()
