"""Ships the logs of databases to the target, in rounds that wait for no job.

A round stores a file before the chain counts it, and the database drops log only once the chain
does. So each step may be repeated by the next leader.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from functools import partial

import structlog
from msgspec.structs import replace

from manager.backups import chains
from manager.backups.replays import note_server
from manager.backups.sets import list_services
from manager.controllers.backups.logstore import LogStore
from manager.controllers.backups.orders import TEXT_CHARACTERS_MAX, send_order
from manager.controllers.backups.repository import Repository, require_set
from manager.controllers.context import Context
from manager.reconciler.loop import Reconciler, Retry, WorkQueue
from manager.reconciler.schedule import DONE, Result
from manager.store import Transaction, View
from manager.store.backup_sets import get_keys
from manager.store.volumes.replicated.rows import is_up
from proto.channel.messages import Text
from proto.errors import ConflictError, NotLeaderError, SwarmError, UnavailableError, reason_of
from proto.ids import NodeID, TaskID, new_id
from proto.levels import FEATURE_LEVEL
from proto.objects import BackupSet, LogChain, Node
from proto.states import TaskState
from proto.system.storedtimes import has_elapsed
from proto.system.waiting import until_first
from proto.text import printable
from proto.world import get_world
from worker.backups import messages as m
from worker.backups.activity import assume_progress, limit_stall
from worker.backups.logfiles import FILE_BYTES_MAX, NO_DIGEST, LogFile

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

TICK_SECONDS = 5.0
RETRY_SECONDS_FIRST, RETRY_SECONDS_MAX = 2.0, 60.0
STALL_SECONDS_MAX = 120.0
"""How long a round may make no progress."""
LAST_ROUND_SECONDS_MAX = 30.0
"""How long a database stays stopped for the last round before its data is replaced."""
_LOOK_SECONDS = 0.1
ROUNDS_MAX = 32
"""How many rounds run at a time. A collection gets half, since its commands can hang."""


async def keep_logs(context: Context) -> None:
    """Ship logs, and drop the slots that nothing advances, until cancelled."""
    store = context.manager.store

    async def reconcile() -> Result:
        rounds.set_keys(_list_work(store.view()))
        return TICK_SECONDS

    def find_collection(set_id: str) -> str:
        row = store.view().table(BackupSet).get(set_id)
        return row.collection if row else ""

    retry = Retry("log_not_shipped", RETRY_SECONDS_FIRST, RETRY_SECONDS_MAX, "info")
    rounds = WorkQueue(
        partial(_run_round, context), retry, runs_max=ROUNDS_MAX, find_holder=find_collection
    )
    loop = Reconciler(reconcile, retry, pause_seconds=_LOOK_SECONDS)
    await until_first(loop.run(store.watch(BackupSet)), rounds.run())


async def ship_now(
    context: Context, node_id: NodeID, name: str, seconds: float = LAST_ROUND_SECONDS_MAX
) -> None:
    """Wait a while for a new round of a volume, if its log is shipped. That round may fail."""
    store, clock = context.manager.store, context.clock
    wanted_at, deadline = _read_time(context), clock.monotonic() + seconds

    def list_lagging(view: View) -> list[BackupSet]:
        is_ready = view.feature_level == FEATURE_LEVEL and is_up(view, node_id)
        rows = view.table(BackupSet).find("volume", (node_id, name)) if is_ready else ()
        return [r for r in rows if chains.find_interval(view, r) and r.log_attempted_at < wanted_at]

    def request(tx: Transaction) -> None:
        for row in list_lagging(tx):
            tx.update(replace(row, log_wanted_at=wanted_at))

    await store.update(request)
    with assume_progress():
        while list_lagging(store.view()) and clock.monotonic() < deadline:  # noqa: ASYNC110 -- state
            await asyncio.sleep(_LOOK_SECONDS)


def _read_time(context: Context) -> float:
    """The names of log files have milliseconds."""
    return math.floor(context.clock.wall() * 1000) / 1000


def _list_work(view: View) -> dict[str, object]:
    """A round also follows a backup, a task's start or end, and `ship_now`."""
    work: dict[str, object] = {}
    for row in view.table(BackupSet) if view.feature_level == FEATURE_LEVEL else ():
        interval = chains.find_interval(view, row)
        if not (interval or (row.has_slot and row.is_present and not row.is_awaited)):
            continue
        running = {
            task.id
            for service in list_services(view, row)
            for task in view.tasks.find("service_id", service.id)
            if task.node_id == row.node_id and task.status.state is TaskState.RUNNING
        }
        if interval or running or chains.is_left(view, row):
            work[row.id] = interval, running, row.log_wanted_at, [e.id for e in row.entries[-1:]]
    return work


async def _run_round(context: Context, set_id: str) -> Result:
    view, began = context.manager.store.view(), context.clock.monotonic()
    if (row := view.table(BackupSet).get(set_id)) is None:
        return DONE
    interval, one = chains.find_interval(view, row), _Round(context, row)
    is_left = chains.is_left(view, row)
    if is_left and has_elapsed(
        row.chains[-1].reached_at, chains.KEPT_SECONDS, context.clock.wall()
    ):
        return DONE  # A server that was killed leaves no end of its log to wait for.
    try:
        await one.run(is_wanted=bool(interval) or is_left)
    except NotLeaderError:
        raise
    except (SwarmError, OSError) as error:
        if interval:
            await one.record(partial(replace, log_error=_describe(error)), is_over=True)
        raise
    if is_left and one.is_running:
        return RETRY_SECONDS_FIRST
    return max(interval - (context.clock.monotonic() - began), 0.0) if interval else DONE


def _describe(error: SwarmError | OSError) -> str:
    return printable(reason_of(error), TEXT_CHARACTERS_MAX)


class _Round:
    def __init__(self, context: Context, row: BackupSet) -> None:
        self._context, self._store, self._row = context, context.manager.store, row
        self._volume = m.VolumeIdentity(row.name, row.volume_created_at, row.collection)
        self._keys = get_keys(self._store.view())
        # Each commit that was acknowledged by now is before the position that the node will report.
        self._began_at = _read_time(context)
        self._logs: LogStore | None = None
        self.is_running = False

    async def run(self, *, is_wanted: bool) -> None:
        try:
            async with limit_stall(STALL_SECONDS_MAX):
                await (self._ship() if is_wanted else self._drop_slot())
        except TimeoutError:
            raise UnavailableError(
                f"the database or the backup target has not responded for {STALL_SECONDS_MAX:g} s"
            ) from None

    async def record(self, change: Callable[[BackupSet], BackupSet], *, is_over: bool) -> None:
        def update(tx: Transaction) -> None:
            row, keys = require_set(tx, self._row.id), get_keys(tx)
            if keys is None or self._keys is None or keys.lineage != self._keys.lineage:
                raise ConflictError("the backup target was changed")
            ended = {"log_attempted_at": self._began_at} if is_over else {}
            tx.update(replace(change(row), **ended))

        await self._store.update(update)

    async def _send[R: m.Result](self, order: m.Order, kind: type[R]) -> R:
        node: Node | None = self._store.view().nodes.get(self._row.node_id)
        if node is None:
            raise ConflictError("the node is not in the cluster any more")
        if node.description.engine.feature_level < FEATURE_LEVEL:
            raise ConflictError(f"node {node.name} cannot ship a log: upgrade swarmd on it")
        return await send_order(self._context.services.backup_links(), node, order, kind)

    async def _drop_slot(self) -> None:
        await self._send(m.DropSlot(self._volume), Text)
        await self.record(partial(replace, has_slot=False, log_error=""), is_over=True)

    async def _ship(self) -> None:
        chain = chains.get_chain(self._row)
        state = await self._send(m.AskDatabase(self._volume, chain), m.DatabaseState)
        state.check()
        self.is_running = bool(state.task_id)
        row = require_set(self._store.view(), self._row.id)
        if chain and chains.can_continue(row, state) and await self._copy(chain, state):
            return
        chain = chains.create_chain(new_id(get_world().rng)[:12], state, chain)
        log.info("log_chain_begun", set=row.title, chain=chain.id)
        # A prune deletes the files of unknown chains.
        await self.record(partial(chains.store_chain, chain=chain), is_over=False)
        if not await self._copy(chain, state):
            raise ConflictError("PostgreSQL's present log is not in the volume")

    async def _copy(self, chain: LogChain, state: m.DatabaseState) -> bool:
        """Store the log up to the database's position; tell whether it continues the chain."""
        chain = note_server(self._store.view(), self._row, chain, TaskID(state.task_id))
        while True:
            end = min(state.position, chain.position + FILE_BYTES_MAX)
            is_last = end == state.position
            reached_at = self._began_at if is_last else chain.reached_at
            order = m.ReadLog(
                self._volume, self._row.password, state.task_id, chain, end, reached_at
            )
            piece = await self._send(order, m.LogPiece)
            if piece.digest == NO_DIGEST:
                return False
            if end > chain.position:
                file = LogFile(
                    chain.id, chain.position, chain.digest, end, piece.digest, reached_at
                )
                await (await self._open_logs()).write(file, piece.content)
            chain = replace(chain, position=end, digest=piece.digest, reached_at=reached_at)
            chain = replace(chain, node_id=self._row.node_id)
            await self.record(partial(_advance, chain=chain), is_over=is_last)
            if is_last:
                return True

    async def _open_logs(self) -> LogStore:
        """An idle database does not reach the target at all."""
        if self._logs is None:
            repository = Repository(self._context, self._row.id, awaits_target=False)
            await repository.check_owner()
            self._logs = LogStore(repository.storage, self._row)
        return self._logs


def _advance(row: BackupSet, chain: LogChain) -> BackupSet:
    if (last := chains.get_chain(row)) is None or last.id != chain.id:
        raise ConflictError("the volume's backups were deleted meanwhile")
    return replace(chains.store_chain(row, chain), has_slot=True, log_error="")
