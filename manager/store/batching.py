"""Applies a function to many items in as few transactions as the limits allow.

All changes made for one item are in the same transaction. Up to `BATCH_TRANSACTIONS_MAX`
transactions wait for the log at a time, and the event loop runs other tasks between them.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import Protocol

from manager.store.tables import View
from manager.store.transaction import (
    TRANSACTION_BYTES_MAX,
    TRANSACTION_CHANGES_MAX,
    Transaction,
)

# How many transactions of one `batch` wait for the log at a time.
BATCH_TRANSACTIONS_MAX = 16
# The entry's own header takes the rest of what a transaction may be.
_BATCH_BYTES_MAX = TRANSACTION_BYTES_MAX - 1024


class BatchStore(Protocol):
    """What `batch` needs of the store."""

    def head(self) -> View:
        """Return the state after all transactions that were proposed."""

    def update[R](self, fn: Callable[[Transaction], R]) -> asyncio.Future[R]:
        """Run a transaction."""


async def batch[I](
    store: BatchStore, items: Iterable[I], apply: Callable[[Transaction, I], object]
) -> int:
    """Apply a function to each item, in as few transactions as the limits allow.

    If an item's changes do not fit in a transaction any more, they are undone there, and `apply`
    is called again for the item in the next transaction. When `batch` returns, everything that
    `apply` read or wrote is committed, as with `Store.update`.

    Returns:
        How many transactions were committed.

    Raises:
        SwarmError: raised by `apply` or by the log; earlier transactions may have been committed.
    """
    iterator = iter(items)
    held: list[I] = []
    proposed: deque[asyncio.Future[bool]] = deque()
    count = 0
    is_done = False
    try:
        while not is_done:
            before = store.head()
            proposed.append(store.update(lambda tx: _fill(tx, iterator, held, apply)))
            if store.head() is before:
                # The transaction changed nothing, or it failed; if it failed, this raises before
                # more items are taken.
                await proposed.pop()
            else:
                count += 1
            is_done = not held and _is_exhausted(iterator, held)
            if len(proposed) >= BATCH_TRANSACTIONS_MAX:
                await proposed.popleft()
            await asyncio.sleep(0)
        while proposed:
            await proposed.popleft()
    finally:
        await asyncio.gather(*proposed, return_exceptions=True)
    return count


def _fill[I](
    tx: Transaction,
    iterator: Iterator[I],
    held: list[I],
    apply: Callable[[Transaction, I], object],
) -> bool:
    """Apply items in one transaction until it is full; an item that does not fit goes to `held`."""
    for _ in range(TRANSACTION_CHANGES_MAX):
        if held:
            item = held.pop()
        else:
            try:
                item = next(iterator)
            except StopIteration:
                return True
        savepoint = tx.savepoint() if tx.change_count else None
        apply(tx, item)
        is_over = tx.change_count > TRANSACTION_CHANGES_MAX or tx.byte_count > _BATCH_BYTES_MAX
        if is_over and savepoint is not None:
            tx.roll_back(savepoint)
            held.append(item)
        if is_over or tx.change_count == TRANSACTION_CHANGES_MAX:
            return False
    return False


def _is_exhausted[I](iterator: Iterator[I], held: list[I]) -> bool:
    """Tell whether no item is left; if one is, it has been taken and is put in `held`."""
    for item in iterator:
        held.append(item)
        return False
    return True
