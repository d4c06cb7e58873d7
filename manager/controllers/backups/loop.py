"""The leader's loop: keeps the sets current, queues the jobs that are due, and runs them."""

from __future__ import annotations

import asyncio
from functools import partial

import structlog
from msgspec.structs import replace

from manager.backups import jobs, waits
from manager.backups.binds import list_service_binds
from manager.backups.placement import group_awaited, queue_awaited
from manager.backups.requests import cancel_job
from manager.backups.sets import mark_gone
from manager.backups.settings import may_resume
from manager.backups.tasks import follow_tasks, list_awaiting
from manager.controllers.backups.drill import Drill
from manager.controllers.backups.inventory import NODES_AT_ONCE_MAX, update_all_sets
from manager.controllers.backups.repository import Repository
from manager.controllers.backups.setup import resume_backups
from manager.controllers.backups.together import JointBackup
from manager.controllers.backups.work import Work
from manager.controllers.context import Context
from manager.reconciler.loop import Reconciler, Retry, WorkQueue
from manager.reconciler.schedule import DONE, IDLE, Result
from manager.store import Transaction, View
from manager.store.backup_sets import get_target, is_read_only
from manager.store.volumes.replicated.rows import list_kept_names
from proto.errors import ConflictError, NotLeaderError, ProviderError, SwarmError, reason_of
from proto.ids import NodeID
from proto.objects import BackupJob, BackupKeys, BackupSet, BackupTarget, NodeState
from proto.objects.backups import DRILL, RESTORE, RUNNING
from proto.states import TaskState
from proto.system.waiting import until_first
from proto.world import get_world
from worker.backups.activity import (
    Activity,
    get_idle_seconds,
    note_progress,
)

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

TICK_SECONDS = 5.0
AWAITED_TICK_SECONDS = 0.5
PROGRESS_SECONDS = 1.0
"""How often a job's progress is stored at most."""
INVENTORY_SECONDS = 600.0
"""How often a node is asked for its volumes while its tasks stay the same."""
INVENTORY_RETRY_SECONDS = 60.0
_DISPLACED = "it gave way to a restore"
_RETARGETED = "its target was set again"


async def keep_backups(context: Context) -> None:
    """Make, restore and verify backups, until cancelled."""
    await until_first(_keep_inventory(context), _Dispatcher(context).run(), _resume(context))


async def _resume(context: Context) -> None:
    """Let a restored cluster make backups once its volumes are back."""
    store = context.manager.store

    async def reconcile() -> Result:
        if may_resume(store.view()) and not await resume_backups(store):
            log.warning("backups_not_resumed", reason="another cluster has written to the target")
            return INVENTORY_SECONDS
        return TICK_SECONDS if is_read_only(store.view()) else IDLE

    retry = Retry("backups_not_resumed", TICK_SECONDS, INVENTORY_RETRY_SECONDS)
    await Reconciler(reconcile, retry).run(store.watch(BackupTarget, BackupKeys))


def _list_volume_tasks(view: View) -> dict[NodeID, set[str]]:
    found: dict[NodeID, set[str]] = {}
    for service in view.services:
        binds = [mount for mount in list_service_binds(service) if mount.labels]
        if binds or list_kept_names(service.spec.task):
            for task in view.tasks.find("service_id", service.id):
                if task.status.running_at or task.status.state is TaskState.COMPLETE:
                    found.setdefault(task.node_id, set()).add(f"{task.id} {binds}")
    return found


async def _keep_inventory(context: Context) -> None:
    """Ask a node when a task with data has run there or has new labels, and from time to time."""
    store, known = context.manager.store, dict[NodeID, set[str]]()

    async def ask_node(node_id: NodeID) -> Result:
        if (node := store.view().nodes.get(node_id)) is None:
            return DONE
        problems = await update_all_sets(store, context.services.backup_links(), [node])
        return INVENTORY_RETRY_SECONDS if problems else INVENTORY_SECONDS

    async def reconcile() -> Result:
        nonlocal known
        view = store.view()
        if get_target(view) is None:
            nodes.set_keys({})
            return TICK_SECONDS
        ready = [node.id for node in view.nodes if node.status.state is NodeState.READY]
        nodes.set_keys(dict.fromkeys(ready))
        tasks = _list_volume_tasks(view)
        for node_id in ready:
            if tasks.get(node_id, set()).difference(known.get(node_id, ())):
                nodes.wake(node_id)
        known = tasks
        return TICK_SECONDS

    retry = Retry("backup_sets_not_updated", TICK_SECONDS, INVENTORY_RETRY_SECONDS)
    nodes = WorkQueue(ask_node, retry, runs_max=NODES_AT_ONCE_MAX)
    await until_first(Reconciler(reconcile, retry).run(delay_seconds=TICK_SECONDS), nodes.run())


class _Dispatcher:
    """`jobs.choose_runnable` bounds the jobs, by what they claim."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._store = context.manager.store
        self._running: dict[str, BackupJob] = {}
        self._chosen: dict[str, Work] = {}
        self._jobs = WorkQueue(self._run_job, Retry("backup_job_interrupted", PROGRESS_SECONDS))

    async def run(self) -> None:
        retry = Retry("backups_not_queued", AWAITED_TICK_SECONDS, TICK_SECONDS, "info")
        watch = self._store.watch(BackupJob, BackupTarget, BackupKeys)
        await until_first(Reconciler(self._reconcile, retry).run(watch), self._jobs.run())

    async def _reconcile(self) -> Result:
        awaiting = list_awaiting(self._store.view())
        try:
            if awaiting:
                await self._store.batch(awaiting, follow_tasks)
            await self._queue_due()
        except SwarmError:
            self._start_jobs()  # A job that cannot be queued must not hold up a restore.
            raise
        self._start_jobs()
        is_awaited = self._store.view().table(BackupSet).count("is_awaited", True)
        return AWAITED_TICK_SECONDS if is_awaited or awaiting else TICK_SECONDS

    async def _queue_due(self) -> None:
        view = self._store.view()
        if get_target(view) is None:
            return
        orphans = [
            row.id
            for row in view.table(BackupSet)
            if row.name and row.is_present and not row.is_awaited and row.node_id not in view.nodes
        ]
        if orphans:
            await self._store.batch(orphans, _mark_orphan)
        if groups := list(group_awaited(view)):
            await self._store.batch(
                groups, lambda tx, group: queue_awaited(tx, group, get_world().rng)
            )
        if due := list(
            jobs.find_due(self._store.view(), self._context.clock.wall(), get_world().rng)
        ):
            await self._store.batch(due, lambda tx, pair: jobs.queue_job(tx, *pair))

    def _start_jobs(self) -> None:
        view, context = self._store.view(), self._context
        for job in jobs.choose_runnable(view, self._running.values()):
            gathered = jobs.gather_jobs(view, job, get_world().rng)
            self._running.update((member.id, member) for member in gathered)
            single = Drill if job.kind == DRILL else Work
            work = JointBackup(context, gathered) if len(gathered) > 1 else single(context, job)
            self._chosen[job.id] = work
            self._jobs.wake(job.id)

    async def _run_job(self, job_id: str) -> Result:
        work = self._chosen.pop(job_id)
        job, gathered = work.job, work.jobs
        try:
            error = await self._attempt(work)
            if error in {_DISPLACED, _RETARGETED}:
                log.info("backup_job_displaced", kind=job.kind, set=job.title)
                await work.clean_up()
                await self._store.batch([j.id for j in gathered], waits.requeue_job)
            elif error == jobs.CANCELLED:
                log.info("backup_job_cancelled", kind=job.kind, set=job.title)
                await self._store.batch([j.id for j in work.jobs], cancel_job)
                await work.clean_up()
            elif error:
                log.warning("backup_job_failed", kind=job.kind, set=job.title, error=error)
                await work.clean_up()
                await self._store.batch(work.jobs, lambda tx, j: jobs.record_error(tx, j.id, error))
            else:
                log.info("backup_job_ended", kind=job.kind, set=job.title)
        except (SwarmError, OSError) as failure:
            # The job stays open, so this leader or the next runs it again. It keeps its claims
            # during the pause, and is then chosen afresh.
            log.info("backup_job_interrupted", set=job.title, error=reason_of(failure))
            await asyncio.sleep(PROGRESS_SECONDS)
        for member in gathered:
            del self._running[member.id]
        self._start_jobs()
        return DONE

    async def _attempt(self, work: Work) -> str:
        """Return why a job has failed; "" if it has not."""
        if work.job.attempts >= jobs.ATTEMPTS_MAX:
            return f"it was interrupted {work.job.attempts} times, as the leader changed"
        await self._store.update(partial(_store_progress, work=work, is_first=True))
        errors: list[str] = []

        async def run() -> None:
            try:
                if work.job.kind == RESTORE:
                    await self._repair_interrupted(work.job)
                await work.run()
            except NotLeaderError:
                raise
            except (SwarmError, OSError) as error:
                errors.append(reason_of(error))

        async def follow(activity: Activity) -> None:
            errors.append(await self._follow(work, activity))

        async with (activity := Activity()).measure():
            await until_first(run(), follow(activity))
        return errors[0] if errors else ""

    async def _repair_interrupted(self, job: BackupJob) -> None:
        """Remove what a job that gave way has half written, since restic fails on such an index."""
        repository = Repository(self._context, job.set_id)
        row = repository.row
        if row.is_dirty and row.foreign is not None and not repository.keys.is_restored:
            try:
                await repository.begin_writing()
            except (ConflictError, ProviderError) as error:  # Reading may still work.
                log.warning("repository_not_repaired", set=job.title, error=error.message)

    async def _follow(self, work: Work, activity: Activity) -> str:
        """Store a job's progress; return why it has to end."""
        stored, step, target = None, "", get_target(self._store.view())
        while True:
            await asyncio.sleep(PROGRESS_SECONDS)
            view = self._store.view()
            rows = map(view.table(BackupJob).get, (job.id for job in work.jobs))
            if any(job is not None and job.message == jobs.CANCELLED for job in rows):
                return jobs.CANCELLED
            if waits.blocks_restore(view, work.jobs):
                return _DISPLACED
            if activity.unmeasured and waits.delays_request(view, work.job, self._running.values()):
                return _DISPLACED
            obstacle = next(iter(activity.obstacles.values()), "")
            if obstacle and get_target(view) != target:
                return _RETARGETED
            if work.progress.step != step:
                step = work.progress.step
                note_progress()
            if get_idle_seconds() >= (limit := waits.get_stall_seconds(view)):
                return "; ".join(filter(None, (obstacle, waits.describe_stall(step, limit))))
            note = waits.describe_delay(get_idle_seconds(), obstacle)
            if (work.progress, note) != stored:
                stored = work.progress, note
                await self._store.update(
                    partial(_store_progress, work=work, is_first=False, note=note)
                )


def _mark_orphan(tx: Transaction, set_id: str) -> None:
    row = tx.table(BackupSet).get(set_id)
    if row is not None and row.node_id not in tx.nodes:
        mark_gone(tx, row)


def _store_progress(tx: Transaction, *, work: Work, is_first: bool, note: str = "") -> None:
    progress = work.progress
    for member in work.jobs:
        job = tx.table(BackupJob).get(member.id)
        if job is None and is_first and member is not work.job:
            job = tx.create(member)  # That of a partner, which `gather_jobs` has added.
        if job is None or not job.is_open:
            continue
        sizes = {"done_bytes": progress.done_bytes, "total_bytes": progress.total_bytes}
        attempts = job.attempts + is_first
        tx.update(
            replace(job, state=RUNNING, attempts=attempts, message=progress.step + note, **sizes)
        )
