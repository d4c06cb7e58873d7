"""The leader's loop: keeps a connection with each node that has copies, and stores decisions."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterable
from functools import partial

from manager.controllers.context import Context
from manager.controllers.replication.checks import check_destination
from manager.controllers.replication.migrations import run_migration
from manager.controllers.replication.nodes import NodeSession
from manager.controllers.replication.standbys import prepare_standbys
from manager.reconciler.loop import Reconciler, Retry, WorkQueue
from manager.reconciler.schedule import IDLE, Result
from manager.replication.groups import Group, find_group, list_groups
from manager.replication.observations import Observations
from manager.replication.operations import list_expired
from manager.replication.reconcile import reconcile_group
from manager.replication.returns import follow_tasks
from manager.store import Transaction
from manager.store.interruptions.lifecycle import (
    is_awaited,
)
from proto.ids import NodeID
from proto.objects import Node, ReplicatedVolume, Service, VolumeOperation
from proto.objects.replication import RUNNING
from proto.system.waiting import run_together
from proto.world import draw_name

TICK_SECONDS, BUSY_TICK_SECONDS = 1.0, 0.1
PAUSE_SECONDS = 0.005
"""Between two passes, so that a burst of reports causes one."""
_RETRY = Retry("volumes_not_reconciled", TICK_SECONDS, level="info")
Work = Callable[[], Coroutine[object, object, None]]


async def keep_volumes(context: Context) -> None:
    """Place, move and promote replicated volumes, and migrate local ones, until cancelled."""
    links = context.services.replication_links()
    seen = links.observations = Observations(context.clock.monotonic(), draw_name(6))
    try:
        await _Loop(context, seen).run()
    finally:
        links.observations = None


class _Loop:
    def __init__(self, context: Context, seen: Observations) -> None:
        self._context = context
        self._store = context.manager.store
        self._seen = seen
        self._sessions: dict[NodeID, NodeSession] = {}
        self._linked: list[tuple[str, ...]] = []
        self._works: dict[str, Work] = {}
        self._queue = WorkQueue(self._run_work, _RETRY)
        self._decisions = Reconciler(self._reconcile, _RETRY, pause_seconds=PAUSE_SECONDS)

    async def run(self) -> None:
        watch = self._store.watch(ReplicatedVolume, VolumeOperation, Node, Service)
        # Nodes get committed rows at once, also while a decision waits for the store.
        rows = Reconciler(self._direct_nodes, _RETRY)
        standbys = prepare_standbys(self._context, self._seen)
        await run_together(rows.run(watch), self._decisions.run(), self._queue.run(), standbys)

    async def _direct_nodes(self) -> Result:
        self._follow_rows()
        self._decisions.wake()
        return IDLE

    def _follow_rows(self) -> None:
        """Keep a session with each node that has copies, and a task for each migration."""
        view, rows = self._store.view(), dict[NodeID, list[ReplicatedVolume]]()
        for row in view.table(ReplicatedVolume):
            for node_id in (*row.members, *row.former):
                if node_id in view.nodes:
                    rows.setdefault(node_id, []).append(row)
        self._linked = _list_linked(list_groups(view))
        # A node whose last copy is gone still has to hear of that.
        for node_id in sorted(rows.keys() | self._sessions.keys()):
            session = self._sessions.get(node_id)
            if node_id not in view.nodes or (session and session.is_idle and node_id not in rows):
                del self._sessions[node_id]
                self._seen.heard.pop(node_id, None)
                continue
            if session is None:
                session = NodeSession(self._context, node_id, self._seen, self._decisions.wake)
                self._sessions[node_id] = session
            session.direct(view, rows.get(node_id, []), self._linked)
        migrations = {
            operation.id: partial(run_migration, self._context, operation.id)
            for operation in view.table(VolumeOperation)
            if not operation.is_tidy and not operation.unchecked
        }
        checks = {
            f"check {operation.id}": partial(
                check_destination, self._context, operation, self._seen
            )
            for operation in view.table(VolumeOperation).find("state", RUNNING)
            if operation.unchecked
        }
        self._works = {**migrations, **checks, **{key: s.run for key, s in self._sessions.items()}}
        self._queue.set_keys(dict.fromkeys(self._works), cancel=True)

    async def _run_work(self, key: str) -> Result:
        await self._works[key]()
        return IDLE

    async def _reconcile(self) -> Result:
        due, groups = [], list(list_groups(self._store.head()))
        if _list_linked(groups) != self._linked:
            self._follow_rows()  # A job has finished; tasks are not watched.
        for group in groups:
            trial = Transaction(self._store.head(), self._context.clock.wall())
            self._reconcile_group(trial, group.ids[0])
            if trial.change_count:
                due.append(group.ids[0])
            await asyncio.sleep(0)
        if due:
            await self._store.batch(due, self._reconcile_group)
        operations = self._store.head().table(VolumeOperation)
        if awaiting := [row.id for row in operations if is_awaited(row.interruption, row.state)]:
            await self._store.batch(awaiting, follow_tasks)
        view = self._store.head()
        if expired := list_expired(view, self._context.clock.wall()):
            await self._store.batch(expired, _delete_operation)
        kinds = (view.table(ReplicatedVolume), view.table(VolumeOperation))
        self._seen.forget_others({row.id for table in kinds for row in table})
        is_busy = self._store.view().table(VolumeOperation).count("state", RUNNING)
        return BUSY_TICK_SECONDS if is_busy else TICK_SECONDS

    def _reconcile_group(self, tx: Transaction, volume_id: str) -> None:
        if (row := tx.table(ReplicatedVolume).get(volume_id)) is not None:
            self._seen.now = self._context.clock.monotonic()
            reconcile_group(tx, find_group(tx, row), self._seen)


def _list_linked(groups: Iterable[Group]) -> list[tuple[str, ...]]:
    return sorted(group.ids for group in groups if len(group.ids) > 1)


def _delete_operation(tx: Transaction, operation_id: str) -> None:
    if operation_id in tx.table(VolumeOperation):
        tx.delete(VolumeOperation, operation_id)
