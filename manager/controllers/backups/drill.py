"""Carries out the drill of one set; `manager/backups/drills` has the decisions."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from functools import partial
from typing import override

from msgspec.structs import replace

from gotext.units import human_size
from manager.backups import chains, damage, jobs, replays, tasks
from manager.backups.drills import plans
from manager.backups.drills.schedule import record_restore
from manager.backups.drills.sources import Source, choose_source
from manager.backups.recovery import choose_state, plan_recovery
from manager.backups.runners import (
    Runner,
    find_runner,
    list_mounts,
    list_subpaths,
)
from manager.backups.targets.requestfilter import Access
from manager.controllers.backups.logstore import LogStore
from manager.controllers.backups.orders import TEXT_CHARACTERS_MAX, Assistance, send_order
from manager.controllers.backups.recovery import (
    fetch_records,
    fetch_set_records,
    open_records,
    read_state,
)
from manager.controllers.backups.repository import Repository
from manager.controllers.backups.statereader import load_state
from manager.controllers.backups.target import Storage
from manager.controllers.backups.work import Work
from manager.store import Transaction, View
from manager.store.backup_sets import get_target
from manager.store.volumes.replicated.rows import is_up
from proto.channel.messages import Progress
from proto.errors import (
    NotLeaderError,
    PreconditionError,
    ResourceExhaustedError,
    RuntimeFailedError,
    UnavailableError,
)
from proto.ids import new_id
from proto.objects import BackupSet, Node, ownership_of
from proto.objects.backups import DRILL
from proto.services.choices import BACKUP_CHECK_LABEL
from proto.text import printable
from proto.volumes.backuplabels import DUMP
from proto.world import get_world
from worker.backups import messages as m
from worker.backups.activity import note_progress

_INTERRUPTIONS_MAX, _PAUSE_SECONDS = 2, 5.0
_NODES_MAX = 5
"""On how many nodes a drill looks for space."""
_NODE_SECONDS_MAX = 300.0
"""How long a scheduled or interrupted drill waits for its volume's node, which may be rebooting."""


class Drill(Work):
    """A job that restores a set's backup without using it."""

    @override
    async def run(self) -> None:
        for interruptions in range(_INTERRUPTIONS_MAX):
            try:
                return await self._attempt(awaits_node=interruptions > 0 or not self.job.is_manual)
            except NotLeaderError:
                raise
            except UnavailableError as error:  # A node's reboot says nothing about the backup.
                self._report(Progress(f"starting again: {error.message}"))
                await asyncio.sleep(_PAUSE_SECONDS)
        return await self._attempt(awaits_node=True)

    async def _attempt(self, *, awaits_node: bool) -> None:
        jobs.require_target(self._store.view(), DRILL)
        await self.clean_up()
        repository = Repository(self._context, self.job.set_id)
        storage, state_dir = repository.storage, self._context.services.config.state_dir
        await self._refresh_labels(repository.row, _NODE_SECONDS_MAX if awaits_node else 0)
        self._report(Progress("opening the records"))
        view, row = self._store.view(), repository.row
        rows = (row, *plans.list_companions(view, row))
        if row.name:
            files = await fetch_set_records(storage, rows)
        else:
            files = await fetch_records(storage, state_dir)
        records, _ = open_records(files, repository.keys.key)
        sources = [choose_source(view, each, records) for each in rows]
        try:
            if row.name:
                message = await self._drill_volume(storage, sources)
            else:
                message = await self._drill_state(repository, records)
        except RuntimeFailedError as error:
            if not error.message.startswith("restic "):
                raise
            for source in sources:
                await storage.check_readable(source.row.directory)
            advice = "run swarm backup-target verify, and then back up again"
            raise RuntimeFailedError(f"{error.message}; {advice}") from error

        def finish(tx: Transaction) -> None:
            if plans.can_restore(view, *sources[0]):
                record_restore(tx, row.id)
            self._finish(tx, message)

        await self._store.update(finish)

    @override
    async def clean_up(self) -> None:
        """Remove the task; the node then removes the copies."""
        await self._store.update(lambda tx: tasks.remove_helper(tx, self.job.id))

    async def _refresh_labels(self, row: BackupSet, wait_seconds: float) -> None:
        """Ask the volume's node, so that a check that was just deployed counts."""
        clock, node = self._context.clock, self._store.view().nodes.get(row.node_id)
        deadline = clock.monotonic() + wait_seconds
        while node is not None:
            if is_up(self._store.view(), node.id):
                await self._ask_node(node)
                return
            if clock.monotonic() >= deadline or (self.job.is_manual and self._has_node(row)):
                return
            self._report(Progress(f"waiting for node {node.name}"))
            await asyncio.sleep(1)

    def _has_node(self, row: BackupSet) -> bool:
        """Tell whether another node can take the copy, so that the user need not wait."""
        try:
            return bool(plans.list_nodes(self._store.view(), row))
        except PreconditionError:
            return False

    async def _drill_state(self, repository: Repository, records: Sequence[BackupSet]) -> str:
        storage, services = repository.storage, self._context.services
        state_dir, target = services.config.state_dir, get_target(self._store.view())
        row, entry = choose_state(records)
        self._report(Progress("decoding the state"))
        view = (await load_state(storage, state_dir, (row, entry), repository.keys.key)).view
        if target is not None:
            now = self._context.clock.wall()
            await asyncio.to_thread(plan_recovery, view, records, target, (), "", now)

        async def count(stream: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
            done = 0
            async for piece in stream:
                done += len(piece)
                note_progress()
                self._report(Progress("verifying the images", done, entry.size_bytes))
                yield piece

        async def verify(stream: AsyncIterator[bytes]) -> None:
            reader = services.cluster_images().backup_reader(count(stream), None)
            await reader.state()
            await reader.verify_blobs()

        if entry.flaw:
            raise RuntimeFailedError(f"the state can be restored, but {entry.flaw}")
        await read_state(storage, state_dir, (row, entry), verify)
        return (
            f"the state {damage.describe_entry(entry)} was decoded (services: "
            f"{len(view.services)}, images verified: {len(view.images)})"
        )

    async def _drill_volume(self, storage: Storage, sources: Sequence[Source]) -> str:
        view, (row, entry) = self._store.view(), sources[0]
        runner, lacks = find_runner(view, row), []
        # Copies from another moment would not fit together.
        others = [s for s in sources[1:] if DUMP not in {entry.method, s.entry.method}]
        sources = [sources[0], *others]
        logs, plan = LogStore(storage, row), None
        if entry.chain and runner is not None:
            plan = chains.plan_replay(row, entry, await logs.list_files(), 0.0)
        for node in plans.list_nodes(view, row)[:_NODES_MAX]:
            order, shared = _build_order(view, sources, runner), set[str]()
            help_ = self._assist_drill(storage, node, sources, order, runner, shared=shared)
            if plan is not None:
                replayer = replays.find_replayer(view, row, entry, plan)
                first = replace(order.copies[0], replay=replayer.order)
                shareable = plans.list_shareable(replayer.runner.task)
                order = replace(order, copies=(first, *order.copies[1:]), sources=shareable)
                isolate = partial(replayer.isolate, m.name_staging_volume(first.job_id), shared)
                help_ = self._assist_replay(help_, node, isolate, logs, plan)
            result = await send_order(self._links, node, order, m.Drilled, help_)
            if not result.lack:
                return _describe_success(sources, order, node, plan)
            await self.clean_up()
            lacks.append(f"on {node.name}: {printable(result.lack, TEXT_CHARACTERS_MAX)}")
        raise ResourceExhaustedError(f"the copy does not fit {lacks[0]}")

    def _assist_drill(
        self,
        storage: Storage,
        node: Node,
        sources: Sequence[Source],
        order: m.DrillBackups,
        runner: Runner | None,
        *,
        shared: set[str],
    ) -> Assistance:
        async def answer(request: m.Request) -> str:
            if isinstance(request, m.ShareMounts):
                shared.update(request.sources)
            elif isinstance(request, m.StopHelper):
                await self.clean_up()
            elif runner is not None and isinstance(request, m.StartHelper | m.StartCheck):
                copies = {
                    mount.target: m.name_staging_volume(copy.job_id)
                    for source, copy in zip(sources, order.copies, strict=True)
                    for mount in list_mounts(source.row, runner)
                }
                is_check = isinstance(request, m.StartCheck)
                task = plans.build_task(runner.task, copies, shared, is_idle=is_check)
                await self._store.update(
                    lambda tx: tasks.add_helper(
                        tx, self.job.id, node.id, runner._replace(task=task)
                    )
                )
                return await self._wait_for_helper("check" if is_check else "restore")
            else:
                raise UnavailableError(f"node {node.name} has sent an invalid request")
            return ""

        serve = {
            row.name: partial(
                storage.serve,
                directory=row.directory,
                access=Access.READ,
                is_trusted=node.id == self._context.manager.node_id,
                confirm=self._store.newest,
            )
            for row, _ in sources
        }
        return Assistance(serve[sources[0].row.name], answer, self._report, serve)


def _build_order(view: View, sources: Sequence[Source], runner: Runner | None) -> m.DrillBackups:
    """Each order has new names, since the node may still be removing the copies of the last."""
    first = sources[0]
    is_dump = first.entry.method == DUMP
    only_reads = not plans.can_restore(view, *first)
    restore = runner.restore if runner else first.row.restore_command
    command = restore if is_dump else ""
    check = runner.check if runner and not only_reads else ""
    copies = tuple(
        m.RestoreBackup(
            job_id=new_id(get_world().rng),
            name=row.name,
            collection=ownership_of(runner.task).collection if runner else row.collection,
            labels={},
            allowed=(),
            former_name="",
            password=row.password,
            snapshot=entry.id,
            size_bytes=entry.size_bytes,
            command=command,
            subpaths=list_subpaths(view, row) if command else {},
        )
        for row, entry in sources
    )
    shareable = plans.list_shareable(runner.task) if runner and (check or command) else ()
    return m.DrillBackups(copies, check, shareable, only_reads)


def _describe_success(
    sources: Sequence[Source], order: m.DrillBackups, node: Node, plan: chains.LogPlan | None
) -> str:
    row, entry = sources[0]
    what = f"backup {damage.describe_entry(entry)} ({human_size(entry.size_bytes)})"
    if order.only_reads:
        return f"{what} was read; no service writes to the volume, so this dump was not replayed"
    notes = [f"{what} was restored on {node.name}"]
    if plan is not None:
        notes.append(f"its log was replayed to {replays.describe_replay(plan)}")
    if order.check:
        others = ", ".join(source.row.name for source in sources[1:])
        notes.append("its check has passed" + (others and f", with copies of {others}"))
    elif BACKUP_CHECK_LABEL in row.labels:
        notes.append("its check was not run, since no service of its collection mounts it")
    if entry.flaw:
        notes.append("the volume has no consistent backup")
    return "; ".join(filter(None, (*notes, damage.describe_skipped(row, entry))))
