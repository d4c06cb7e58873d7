"""The leader's loop for upgrades of PostgreSQL. The next leader may repeat each step."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from functools import partial

import structlog

from manager.backups.tasks import find_helper_task, stop_tasks
from manager.controllers.backups.orders import Assistance, send_order
from manager.controllers.backups.shipping import ship_now
from manager.controllers.context import Context
from manager.databases import upgrades
from manager.reconciler.loop import Reconciler, Retry, WorkQueue
from manager.reconciler.schedule import DONE, IDLE, Result
from manager.store import View
from manager.store.volumes.replicated.rows import find_volume, is_up
from proto.channel.messages import Progress, Text
from proto.errors import ConflictError, RuntimeFailedError, SwarmError, UnavailableError
from proto.objects import DatabaseUpgrade, Node, Service, UpgradePhase, ownership_of
from proto.system.storedtimes import has_elapsed
from proto.system.waiting import until_first
from proto.text import printable
from worker.backups import messages as m
from worker.backups.activity import assume_progress, limit_stall

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

STALL_SECONDS_MAX = 900.0
"""How long an upgrade may make no progress."""
WAIT_SECONDS_MAX = 600.0
"""How long it waits for a task to start or to stop, or for its turn."""
RECONNECT_SECONDS_MAX = 60.0
SHOWN_SECONDS = 5.0
_LOOK_SECONDS, _PAUSE_SECONDS = 0.05, 1.0
_RUNS_MAX = 16
_RETRY = Retry("upgrade_delayed", 1.0, 10.0, "info")


async def keep_upgrades(context: Context) -> None:
    """Work until cancelled. A rollback or a removal of the service interrupts its upgrade."""
    store = context.manager.store
    queue = WorkQueue(partial(_advance, context), _RETRY, runs_max=_RUNS_MAX)

    async def reconcile() -> Result:
        view = store.view()
        due = {
            row.id: upgrades.is_cancelled(view, row)
            for row in view.table(DatabaseUpgrade)
            if not row.is_tidy or upgrades.is_obsolete(view, row)
        }
        queue.set_keys(due, cancel=lambda key: due.get(key, False))
        return IDLE

    loop = Reconciler(reconcile, _RETRY, pause_seconds=_LOOK_SECONDS)
    await until_first(loop.run(store.watch(DatabaseUpgrade, Service)), queue.run())


async def _advance(context: Context, key: str) -> Result:
    store = context.manager.store
    if (row := (await store.newest()).table(DatabaseUpgrade).get(key)) is None:
        return DONE
    upgrade = _Upgrade(context, row)
    if row.is_open:
        return await upgrade.run()
    if not row.is_tidy and row.node_id in store.view().nodes:
        await upgrade.clean_up(store.view().nodes.get(row.node_id))
    await store.update(partial(upgrades.mark_tidy, key=key))
    return DONE


class _Upgrade:
    """One attempt at an upgrade."""

    def __init__(self, context: Context, row: DatabaseUpgrade) -> None:
        self._context, self._store, self._row = context, context.manager.store, row
        self._links = context.services.backup_links()
        self._step = ""

    async def run(self) -> Result:
        row, view, clock = self._row, self._store.view(), self._context.clock
        node = view.nodes.get(upgrades.find_node(view, row))
        if upgrades.is_cancelled(view, row) or node is None:
            return await self._fail("it was cancelled" if node else "its node was removed")
        await self._store.update(partial(upgrades.remove_helpers, row=row))
        if row.is_return and find_volume(view, row.volume):
            return await self._return_to_snapshot(node)
        if row.phase is UpgradePhase.SWITCHING and not row.is_return:
            return await self._judge_switch(node, "")
        if row.phase is UpgradePhase.PREPARING and (delay := upgrades.find_delay(view, row)):
            is_late = has_elapsed(row.created_at, WAIT_SECONDS_MAX, clock.wall())
            await self._note_delay(delay)
            return await self._fail(delay) if is_late else _PAUSE_SECONDS
        await self._note_delay("")
        reason = ""
        try:
            await self._reach(node)
            async with limit_stall(STALL_SECONDS_MAX):
                await self._send(node)
        except SwarmError as error:
            reason = error.message
        except TimeoutError:
            reason = f"it has made no progress while {self._step or 'starting'}"
        present = (await self._store.newest()).table(DatabaseUpgrade).get(row.id)
        assert present is not None
        if present.phase is UpgradePhase.SWITCHING:
            self._row = present
            return await self._judge_switch(node, reason)
        return await (self._fail(reason) if reason else self._complete())

    async def _return_to_snapshot(self, node: Node) -> Result:
        """A rollback with `--volumes` may have brought the former version's data back already."""
        row = self._row
        if upgrades.find_delay(self._store.view(), row):
            return _PAUSE_SECONDS / 10
        if await self.clean_up(node, row.volume) == str(row.major):
            return await self._complete()
        if not row.snapshot:
            return await self._fail("its snapshot could not be restored")
        try:
            await self._wait_for_stop()
        except ConflictError as error:
            return await self._fail(error.message)
        await ship_now(self._context, node.id, row.volume)
        await self._store.update(partial(upgrades.restore_snapshot, key=row.id))
        return 0.0

    async def _reach(self, node: Node) -> None:
        """Wait for a node that is still connecting to this leader."""
        deadline = self._context.clock.monotonic() + RECONNECT_SECONDS_MAX
        while True:
            try:
                await send_order(self._links, node, m.DiscardStaging(self._row.id), Text)
            except UnavailableError, RuntimeFailedError:
                is_late = self._context.clock.monotonic() > deadline
                if is_late or not is_up(self._store.view(), node.id):
                    raise
            else:
                return
            await asyncio.sleep(_PAUSE_SECONDS)

    async def _send(self, node: Node) -> None:
        row = self._row
        order: m.Order
        if row.is_return:
            await self._wait_for_stop()
            await ship_now(self._context, node.id, row.volume)
            order = m.ReturnData(row.volume, row.former_name, row.major)
        else:
            _, service = upgrades.require_upgrade(self._store.view(), row.id)
            collection = ownership_of(service.spec.task).collection
            order = m.UpgradeData(row.id, row.former_id, row.volume, row.former_name, collection)
        assistance = Assistance(_refuse_repository, partial(self._answer, node), self._report)
        await send_order(self._links, node, order, Text, assistance)

    def _report(self, progress: Progress) -> None:
        if (step := printable(progress.step, 100)) and step != self._step:
            self._step = step
            log.info("upgrade_step_begun", volume=self._row.volume, step=step)

    async def _answer(self, node: Node, request: m.Request) -> str:
        row, update = self._row, self._store.update
        match request:
            case m.StartHelper():
                await update(partial(upgrades.start_new_version, key=row.id))
                return await self._wait_for_helper(row.id)
            case m.StartFormer():
                await update(partial(upgrades.stop_service, key=row.id))
                await self._wait_for_stop()
                await update(partial(upgrades.start_former_version, key=row.id))
                return await self._wait_for_helper(row.former_id)
            case m.SwitchData(former_major, major):
                await ship_now(self._context, node.id, row.volume)
                await update(lambda tx: upgrades.begin_switch(tx, row.id, former_major, major))
            case m.StopTasks(task_ids):
                await update(lambda tx: stop_tasks(tx, node.id, task_ids))
            case m.StopHelper():
                await update(partial(upgrades.remove_helpers, row=row))
            case _:
                raise UnavailableError(f"node {node.name} has sent an invalid request")
        return ""

    async def _note_delay(self, delay: str) -> None:
        row = self._store.view().table(DatabaseUpgrade).get(self._row.id)
        if row is not None and row.delay != delay:
            await self._store.update(partial(upgrades.note_delay, key=row.id, delay=delay))

    async def _wait(self, find_delay: Callable[[View], str]) -> None:
        """Wait until nothing delays the upgrade, and show what does so for more than a moment."""
        clock = self._context.clock
        began = clock.monotonic()
        with assume_progress():
            while delay := find_delay(self._store.view()):
                if clock.monotonic() > began + WAIT_SECONDS_MAX:
                    raise ConflictError(delay)
                if clock.monotonic() > began + SHOWN_SECONDS:
                    await self._note_delay(delay)
                await asyncio.sleep(_LOOK_SECONDS)
        await self._note_delay("")

    async def _wait_for_stop(self) -> None:
        delay = "its task has not stopped"
        await self._wait(lambda view: delay if upgrades.has_tasks(view, self._row) else "")

    async def _wait_for_helper(self, key: str) -> str:
        def find_delay(view: View) -> str:
            task_id, reason = find_helper_task(view, key, "upgrade")
            version = "new" if key == self._row.id else "former"
            return "" if task_id else f"the {version} version has not started: {reason}"

        await self._wait(find_delay)
        return find_helper_task(self._store.view(), key, "upgrade")[0] or ""

    async def clean_up(self, node: Node | None, name: str = "") -> str:
        """Have the node remove the temporary volumes; return the version of the data in `name`."""
        assert node is not None
        row = self._row
        order = m.FinishUpgrade(row.id, row.former_id, name, row.former_name)
        async with asyncio.timeout(WAIT_SECONDS_MAX):
            return (await send_order(self._links, node, order, Text)).text

    async def _judge_switch(self, node: Node, reason: str) -> Result:
        """Go by what is on the disk. Until the node says that, the tasks stay stopped."""
        row = self._row
        await self._store.update(partial(upgrades.remove_helpers, row=row))
        if await self.clean_up(node, row.volume) == str(row.major):
            return await self._complete()
        if reason or row.is_return:
            return await self._fail(reason)
        await self._store.update(partial(upgrades.repeat_load, key=row.id))
        return 0.0

    async def _complete(self) -> Result:
        await self._store.update(partial(upgrades.complete_upgrade, key=self._row.id))
        log.info("database_upgraded", volume=self._row.volume, major=self._row.major)
        return 0.0

    async def _fail(self, reason: str) -> Result:
        await self._store.update(partial(upgrades.fail_upgrade, key=self._row.id, reason=reason))
        log.warning("upgrade_failed", volume=self._row.volume, error=reason)
        return 0.0


async def _refuse_repository(_own: socket.socket) -> None:
    raise UnavailableError("an upgrade has no repository")
