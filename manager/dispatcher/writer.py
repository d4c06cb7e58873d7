"""Combines the small writes of many nodes into few transactions.

The writes that arrive while a batch is being stored form the next batch. So a single write does not
wait for others, and thousands of nodes that register at the same time share transactions. Writes
are applied in the order in which they arrived. A write that raises an error or is too large is
undone, and the others of its batch are stored. In a large cluster a pause follows each batch.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

import msgspec

from manager.store.store import Store
from manager.store.transaction import Transaction
from proto.errors import (
    InvalidError,
    ResourceExhaustedError,
    SwarmError,
    UnavailableError,
    copy_error,
)

WAITING_MAX = 200_000
"""How many writes wait at most; further ones are refused."""

WRITE_BYTES_MAX = 512 * 1024
"""How many bytes one write may add to a transaction, which has 1.5 MiB at most. A larger one would
make all writes of its transaction fail."""

PAUSE_SECONDS_PER_NODE, PAUSE_SECONDS_MAX = 0.000_05, 0.05
PAUSE_NODES_MIN = 100
"""For how long writes gather after a batch, from so many nodes on. A transaction costs as much as
ten statuses in it, and a disk is quick enough to give each report of hundreds of nodes its own."""

Write = Callable[[Transaction], Any]


class _Job(msgspec.Struct):
    """The writes of one caller, with their results."""

    writes: list[Write]
    caller: asyncio.Future[list[Any]]
    results: list[Any]
    error: SwarmError | None = None


class Writer:
    """Applies writes to a store, in batches."""

    def __init__(self, store: Store) -> None:
        """Begin without writes."""
        self._store = store
        self._jobs: list[_Job] = []
        self._waiting = 0
        self._task: asyncio.Task[None] | None = None

    def put(self, writes: list[Write]) -> asyncio.Future[list[Any]]:
        """Have writes applied soon.

        A write may be called more than once; its last call counts.

        Returns:
            A future with the result of each write, which is resolved when all are durable. It fails
            with an error that one of them raised (the others are stored all the same), or with an
            error of `Store.update`.
        """
        caller: asyncio.Future[list[Any]] = asyncio.get_running_loop().create_future()
        if self._waiting + len(writes) > WAITING_MAX:
            caller.set_exception(
                ResourceExhaustedError("too many node reports are waiting to be stored; try again")
            )
            return caller
        self._waiting += len(writes)
        self._jobs.append(_Job(writes, caller, [None] * len(writes)))
        if self._task is None:
            self._task = asyncio.create_task(self._run(), name="dispatcher-writer")
        return caller

    async def _run(self) -> None:
        try:
            while self._jobs:
                # Other writes that arrive in this turn of the event loop join the batch.
                await asyncio.sleep(0)
                jobs, self._jobs = self._jobs, []
                await self._write(jobs)
                if (nodes := len(self._store.view().nodes)) >= PAUSE_NODES_MIN:
                    await asyncio.sleep(min(nodes * PAUSE_SECONDS_PER_NODE, PAUSE_SECONDS_MAX))
        finally:
            self._task = None

    async def _write(self, jobs: list[_Job]) -> None:
        items = ((job, index) for job in jobs for index in range(len(job.writes)))
        failure: BaseException | None = None
        try:
            await self._store.batch(items, _apply)
        except SwarmError as error:
            failure = error
        except BaseException as error:
            for job in jobs:
                _fail(job, error)
            raise
        finally:
            self._waiting -= sum(len(job.writes) for job in jobs)
        for job in jobs:
            outcome = job.error or failure
            if outcome is not None:
                _fail(job, outcome)
            elif not job.caller.done():
                job.caller.set_result(job.results)


def _apply(tx: Transaction, item: tuple[_Job, int]) -> None:
    job, index = item
    before, savepoint = tx.byte_count, tx.savepoint()
    try:
        job.results[index] = job.writes[index](tx)
    except SwarmError as error:
        tx.roll_back(savepoint)
        job.error = error
        return
    if tx.byte_count - before > WRITE_BYTES_MAX:
        tx.roll_back(savepoint)
        job.error = InvalidError(
            f"the node's report exceeds {WRITE_BYTES_MAX} bytes in the Raft log"
        )


def _fail(job: _Job, error: BaseException) -> None:
    """Answer a caller with its own copy of an error, since raising an exception changes it."""
    if job.caller.done():
        return
    if isinstance(error, SwarmError):
        job.caller.set_exception(copy_error(error))
    else:
        job.caller.set_exception(UnavailableError("the dispatcher failed; try again"))
