"""Carries out one job. Each step may be repeated by the next leader."""

from __future__ import annotations

import asyncio
import shlex
from collections.abc import Callable, Sequence
from functools import partial

import structlog
from msgspec.structs import replace

from gotext.timestamps import rfc3339
from gotext.units import human_size
from manager.backups import chains, damage, jobs, replays, tasks
from manager.backups.coverage import describe_unasked
from manager.backups.drills.plans import list_shareable
from manager.backups.drills.schedule import record_restore
from manager.backups.moments import describe_others, find_shared_backup
from manager.backups.namesakes import describe_unused
from manager.backups.placement import adopt_volume, check_skipped_path
from manager.backups.retention import apply_retention, reapply_retention
from manager.backups.revocations import compute_access_digest
from manager.backups.runners import Runner, find_replay_path, list_subpaths
from manager.backups.samedisk import check_outside_target
from manager.backups.sets import read_policy
from manager.backups.targets.requestfilter import Access
from manager.backups.targets.space import FULL_ADVICE, NO_RESERVE_ADVICE
from manager.controllers.backups.inventory import update_sets
from manager.controllers.backups.logstore import LogStore
from manager.controllers.backups.orders import TEXT_CHARACTERS_MAX, Assistance, send_order
from manager.controllers.backups.repository import Repository, require_set
from manager.controllers.backups.reserve import run_with_reserve
from manager.controllers.backups.shipping import ship_now
from manager.controllers.backups.state import save_state
from manager.controllers.backups.verification import Verification
from manager.controllers.context import Context
from manager.store import Transaction
from manager.store.database_passwords import digest_password, follow_restore
from manager.store.volumes.replicated.rows import find_volume
from proto.access.collections import is_within_any
from proto.channel.messages import Progress, Text
from proto.databases.passwords import UNKNOWN_DIGEST
from proto.errors import (
    ConflictError,
    DeniedError,
    ProviderError,
    RuntimeFailedError,
    SwarmError,
    UnavailableError,
    reason_of,
)
from proto.ids import NodeID, TaskID
from proto.levels import FEATURE_LEVEL
from proto.objects import BackupEntry, BackupJob, BackupSet, Node, NodeState
from proto.objects.backups import BACKUP, CLUSTER_SET_ID, PRUNE, REMOVE, RESTORE, VERIFY
from proto.text import printable
from proto.volumes.backuplabels import DUMP, LIVE, PAUSE, STOP, parse_policy
from proto.volumes.bindlabels import UNASKED_BYTES_MAX, check_bind_method
from worker.backups import messages as m
from worker.copying.messages import Inventory

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

HELPER_SECONDS_MAX = 600.0
"""How long the task for a restore command may take to become healthy."""
DISCARD_SECONDS_MAX = 120.0
RECONNECT_SECONDS_MAX = 30.0
ROUND_SECONDS_MAX = 120.0
"""How long a restore waits for the newest log."""
_LOOK_SECONDS, _RECONNECT_PAUSE_SECONDS = 0.1, 0.5
_FORMER_NAME_CHARACTERS_MAX = 200


class Work:
    """A job that this leader runs; `progress` is its present step, and that of all `jobs`."""

    def __init__(self, context: Context, job: BackupJob) -> None:
        """Prepare a job."""
        self._context = context
        self._store = context.manager.store
        self._links = context.services.backup_links()
        self.job = job
        self.jobs: tuple[BackupJob, ...] = (job,)
        self.progress = Progress("starting")
        self._anchors: dict[str, tuple[str, int]] = {}

    async def run(self) -> None:
        """Do the job, and record its success.

        Raises:
            SwarmError: it has failed.
        """
        jobs.require_target(self._store.view(), self.job.kind)
        repository = Repository(self._context, self.job.set_id)
        steps = {
            BACKUP: self._back_up,
            RESTORE: self._restore,
            VERIFY: self._verify,
            REMOVE: self._remove,
            PRUNE: self._prune,
        }
        try:
            await steps[self.job.kind](repository)
        except RuntimeFailedError as error:
            if not repository.storage.last_error:
                raise
            raise RuntimeFailedError(f"{repository.storage.last_error}; {error.message}") from error

    async def _make_room(self, repository: Repository) -> bool:
        """On a full target, delete what a failed backup has sent and what a lower `keep` gives up.

        Tell whether the next attempt has more room.
        """
        row, now = repository.row, self._context.clock.wall()
        if row.verify_error or row.foreign is None:
            return False
        self._report(Progress("making room in the target"))
        shared = find_shared_backup(self._store.view(), row)
        kept = reapply_retention(row.entries, read_policy(row).retention, now, shared)
        try:
            if kept != row.entries:
                await repository.check_owner()
                expire = partial(repository.commit, partial(replace, entries=kept))
                await run_with_reserve(repository.storage, expire)
            await repository.prune()
        except (ProviderError, RuntimeFailedError) as error:  # The backup's error is reported.
            log.warning("backup_target_not_freed", set=row.title, error=error.message)
            return False
        return repository.row.stored_bytes < row.stored_bytes

    def _report(self, progress: Progress) -> None:
        self.progress = (
            replace(progress, step=printable(progress.step, 100))
            if progress.step
            else self.progress
        )

    def _open_verification(self, repository: Repository) -> Verification:
        return Verification(repository, self._report, self._context.clock.wall())

    def _finish(self, tx: Transaction, message: str, entry_id: str = "") -> None:
        jobs.end_job(tx, self.job.id, message, is_failed=False, entry_id=entry_id)

    def _require_node(self, node_id: NodeID) -> Node:
        node = self._store.view().nodes.get(node_id)
        if node is None:
            raise ConflictError("the node is not in the cluster any more")
        return node

    async def _ask_node(self, node: Node) -> Inventory:
        """Update the sets of a node, which may still be connecting to a new leader."""
        deadline = self._context.clock.monotonic() + RECONNECT_SECONDS_MAX
        while True:
            try:
                return await update_sets(self._store, self._links, node)
            except UnavailableError, RuntimeFailedError:
                is_down = self._require_node(node.id).status.state is NodeState.DOWN
                if is_down or self._context.clock.monotonic() > deadline:
                    raise
            await asyncio.sleep(_RECONNECT_PAUSE_SECONDS)

    def _assist(self, repository: Repository, node: Node, access: Access) -> Assistance:
        is_trusted = node.id == self._context.manager.node_id
        serve = partial(repository.serve, access=access, is_trusted=is_trusted)
        return Assistance(serve, partial(self._answer, repository, node), self._report)

    async def _answer(self, repository: Repository, node: Node, request: m.Request) -> str:
        if isinstance(request, m.StopTasks):
            await self._stop_tasks(node, request.task_ids)
        elif isinstance(request, m.StartHelper) and self.job.kind == RESTORE:
            return await self._start_helper(repository.row)
        else:
            await self._store.update(lambda tx: tasks.remove_helper(tx, self.job.id))
        return ""

    async def _stop_tasks(self, node: Node, task_ids: Sequence[TaskID]) -> None:
        """A restore first stores the log that it replaces; a server that is killed shows no end."""
        ids, store = [job.id for job in self.jobs], self._store
        if self.job.kind == RESTORE:
            await ship_now(self._context, node.id, self.job.name)
        await store.update(lambda tx: tasks.stop_tasks(tx, node.id, task_ids, ids))
        if self.job.kind == RESTORE:
            while tasks.has_running(store.view(), node.id, task_ids):  # noqa: ASYNC110 -- state
                await asyncio.sleep(_LOOK_SECONDS)
            await ship_now(self._context, node.id, self.job.name)

    async def _back_up(self, repository: Repository) -> None:
        try:
            await self._save(repository)
        except (ProviderError, RuntimeFailedError) as error:
            if not repository.storage.backend.may_be_full:
                raise
            cause = repository.storage.last_error or error.message
            if not await self._make_room(
                repository
            ):  # Otherwise the job stays open, and runs next.
                raise ProviderError(f"{cause}; {FULL_ADVICE}") from error

    async def _save(self, repository: Repository) -> None:
        started, access = self._context.clock.wall(), ""
        if repository.row.id == CLUSTER_SET_ID:
            await self._open_verification(repository).prepare_backup()
            await repository.begin_backup()
            access = compute_access_digest(self._store.view())
            method, snapshot = "state", await save_state(self._context, repository, self._report)
        else:
            method, snapshot = await self._save_volume(repository)
        snapshot = replace(snapshot, taken_at=self._limit_time(snapshot.taken_at, started))
        await self._record_backup(self.job, repository, method, snapshot, access_digest=access)

    def _limit_time(self, taken_at: float, started: float) -> float:
        """Return a time within the job, since the node's clock may be wrong."""
        return min(max(taken_at, started), self._context.clock.wall())

    async def _record_backup(
        self,
        job: BackupJob,
        repository: Repository,
        method: str,
        snapshot: m.Snapshot,
        *,
        note: str = "",
        is_partial: bool = False,
        access_digest: str = "",
    ) -> None:
        """Add a backup to its set, and end its job; that fails if a partner's backup is missing."""
        now, (chain, position) = self._context.clock.wall(), self._anchors.get(job.id, ("", 0))
        entry = BackupEntry(
            id=await repository.find_snapshot(snapshot.id),
            taken_at=snapshot.taken_at,
            method=method,
            size_bytes=snapshot.size_bytes,
            added_bytes=snapshot.added_bytes,
            pause_seconds=snapshot.pause_seconds,
            password_digest=digest_password(
                self._store.view(), repository.row.node_id, repository.row.name, job.id
            ),
            flaw=printable(snapshot.flaw, TEXT_CHARACTERS_MAX),
            chain=chain,
            log_position=position,
        )
        heal = await self._open_verification(repository).review_backup(entry.id)
        if not repository.row.key_file:
            await repository.copy_key_files()
        size = await repository.measure_size()
        if found := repository.row.verify_error:
            note += f"; the target had lost or corrupt files before it: {found}"

        def add(row: BackupSet) -> BackupSet:
            row = replace(heal(row), stored_bytes=size, access_digest=access_digest)
            if row.verified_at >= entry.taken_at:  # The clock was set back.
                row = replace(row, verified_at=0.0)
            entries = (*row.entries, entry)
            if not row.verify_error:  # Otherwise nobody knows which of them are good.
                shared = find_shared_backup(self._store.view(), replace(row, entries=entries))
                entries = apply_retention(entries, read_policy(row).retention, now, shared)
            row = chains.expire_bases(replace(row, entries=entries), now)
            return replace(row, is_dirty=False, attempted_at=now, failures=0, error="")

        def finish(tx: Transaction) -> None:
            message = entry.flaw and f"the backup is inconsistent: {entry.flaw}"
            jobs.end_job(
                *(tx, job.id, message or _describe_entry(entry) + note),
                is_failed=bool(entry.flaw) or is_partial,
                entry_id=entry.id,
            )

        await repository.commit(add, finish)

    async def _save_volume(self, repository: Repository) -> tuple[str, m.Snapshot]:
        node = self._require_node(repository.row.node_id)
        order = await self._prepare_order(self.job, repository, await self._ask_node(node))
        assistance = self._assist(repository, node, Access.APPEND)
        try:
            return order.method, await send_order(self._links, node, order, m.Snapshot, assistance)
        except RuntimeFailedError as error:
            if not error.message.startswith(m.TOO_LARGE):
                raise
            raise ConflictError(f"{error.message}: {describe_unasked(repository.row)}") from error

    async def _prepare_order(
        self, job: BackupJob, repository: Repository, inventory: Inventory
    ) -> m.TakeBackup:
        row = repository.row
        _check_allowed(job, row)
        if obstacle := inventory.obstacle or row.obstacle:
            raise ConflictError(obstacle)
        if not row.is_present:
            raise ConflictError("the volume was removed")
        if row.is_bind:
            check_bind_method(row.labels)
            check_outside_target(self._store.view(), row)
        policy = parse_policy(row.labels)
        is_agreed = not row.is_bind or policy.is_enabled or row.entries or job.name
        await self._open_verification(repository).prepare_backup()
        is_clean, row = await repository.begin_backup(), repository.row
        # Files count as unchanged only against a snapshot during which nothing was written.
        exact = {PAUSE, STOP, *((LIVE,) if policy.method == LIVE else ())}
        trusted = () if row.verify_error else row.entries
        parents = [e.id for e in trusted if e.method in exact and not (e.flaw or e.damage)]
        if parents and not is_clean and parents[-1] not in await repository.list_snapshots():
            parents = []
        self._anchors[job.id] = chains.find_anchor(self._store.view(), row)
        return m.TakeBackup(
            name=row.name,
            created_at=row.volume_created_at,
            collection=row.collection,
            password=row.password,
            method=policy.method,
            parent=parents[-1] if parents else "",
            limit_seconds=policy.limit_seconds,
            command=policy.dump_command,
            size_bytes_max=0 if is_agreed else UNASKED_BYTES_MAX,
        )

    async def _restore(self, repository: Repository) -> None:
        job, node = self.job, self._require_node(self.job.node_id)
        await self._store.update(lambda tx: tasks.remove_helper(tx, job.id))
        await self._ask_node(node)
        row = repository.row
        _check_allowed(job, row)
        entry = next((entry for entry in row.entries if entry.id == job.entry_id), None)
        if entry is None:
            raise ConflictError("the backup has expired meanwhile")
        is_old = node.description.engine.feature_level < FEATURE_LEVEL
        if row.is_bind and job.name == row.name and is_old:
            raise ConflictError(f"node {node.name} cannot restore a path: upgrade swarmd on it")
        plan = await self._plan_replay(repository, entry) if job.replays_log else None
        view = self._store.view()
        replayed = tasks.choose_replay(view, job, row)[0] if entry.method == DUMP else None
        order = m.RestoreBackup(
            job_id=job.id,
            name=job.name,
            collection=row.collection,
            labels=row.labels if job.name == row.name else {},
            allowed=job.allowed,
            former_name=_name_former(job),
            password=row.password,
            snapshot=entry.id,
            size_bytes=entry.size_bytes,
            command=replayed.restore_command if replayed else "",
            subpaths=list_subpaths(view, replayed) if replayed else {},
            must_be_new=row.is_bind,
        )
        assistance = self._assist(repository, node, Access.READ)
        if plan is not None:
            replayer = replays.find_replayer(view, row, entry, plan)
            if job.name == row.name and replayer.is_outdated:
                raise ConflictError(
                    f"the database was PostgreSQL {plan.chain.major} then: restore it into another "
                    "volume, with --to"
                )
            order = replace(order, replay=replayer.order)
            shared = list_shareable(replayer.runner.task)
            runner = partial(replayer.isolate, m.name_staging_volume(job.id), shared)
            assistance = self._assist_replay(assistance, node, runner, repository.logs, plan)
        try:
            result = await send_order(self._links, node, order, m.Restored, assistance)
        except RuntimeFailedError as error:
            if not error.message.startswith("restic "):
                raise
            await repository.check_readable()
            options = f"--node {node.name}" + (f" --to {job.name}" if job.name != row.name else "")
            advice = damage.advise_other_backup(
                row, entry, options, is_restored=repository.keys.is_restored
            )
            raise RuntimeFailedError(f"{error.message}; {advice}") from error
        if result.is_skipped:
            check_skipped_path(self._store.view(), row, node)
        message = self._describe_restore(row, entry, node, result, plan)

        def finish(tx: Transaction) -> None:
            tx.allow_parts()
            adopt_volume(tx, require_set(tx, row.id), node, replace(result.volume, name=job.name))
            if not result.is_skipped:
                record_restore(tx, row.id)
                is_changed = require_set(tx, row.id).password_changed_at >= entry.taken_at
                digest = UNKNOWN_DIGEST if is_changed else entry.password_digest
                follow_restore(tx, node.id, job.name, digest)
            self._finish(tx, message + describe_unused(tx, node.id, job.name))

        await self._store.update(finish)

    async def _plan_replay(
        self, repository: Repository, entry: BackupEntry
    ) -> chains.LogPlan | None:
        """Return the log for a restore, after a new round."""
        job, row = self.job, repository.row
        self._report(Progress("storing the newest log"))
        await ship_now(self._context, row.node_id, row.name, ROUND_SECONDS_MAX)
        row = repository.row  # The listing has all that this counts.
        return chains.plan_replay(row, entry, await repository.logs.list_files(), job.moment)

    def _assist_replay(
        self,
        assistance: Assistance,
        node: Node,
        isolate: Callable[[], Runner],
        logs: LogStore,
        plan: chains.LogPlan,
    ) -> Assistance:
        """Also serve the log, and start the task that replays it."""
        if node.description.engine.feature_level < FEATURE_LEVEL:
            raise ConflictError(f"node {node.name} cannot replay a log: upgrade swarmd on it")

        async def answer(request: m.Request) -> str:
            if not isinstance(request, m.StartReplay):
                return await assistance.answer(request)
            await self._store.update(
                lambda tx: tasks.add_helper(tx, self.job.id, node.id, isolate())
            )
            return await self._wait_for_helper("replay")

        return assistance._replace(answer=answer, fetch_log=partial(logs.fetch, plan.files))

    def _describe_restore(
        self,
        row: BackupSet,
        entry: BackupEntry,
        node: Node,
        result: m.Restored,
        plan: chains.LogPlan | None,
    ) -> str:
        job = self.job
        shared = find_volume(self._store.view(), job.name)
        message = f"backup {entry.id[:12]} is restored to {job.name} on {node.name}"
        if result.is_skipped:
            message = (
                f"{job.name} on {node.name} is restored with the path around it; for its own "
                f"backup, run swarm volume restore --to NAME {shlex.quote(job.name)}"
            )
        if plan is not None:
            message += f", and its log to {replays.describe_replay(plan, result.committed_at)}"
            message += "; other volumes have not changed"
        else:
            if job.moment or job.replays_log:
                message += f", with the state of {rfc3339(int(entry.taken_at))}"
            if skipped := damage.describe_skipped(row, entry):
                message += f"; {skipped}"
            if job.is_manual or skipped:
                message += describe_others(self._store.view(), row, entry, job.name, node)
        if shared is not None and shared.origin is None and shared.owner == node.id:
            message += f"; swarm volume snapshot ls {job.name} has the former content"
        elif result.has_former:
            message += f"; the former content is in volume {_name_former(job)}"
        return message

    async def _start_helper(self, source: BackupSet) -> str:
        def create(tx: Transaction) -> None:
            row, runner = tasks.choose_replay(tx, self.job, source)
            path = find_replay_path(row, runner)
            tasks.create_helper(tx, self.job, runner.service, path, runner.slot)

        await self._store.update(create)
        return await self._wait_for_helper("restore")

    async def _wait_for_helper(self, kind: str) -> str:
        deadline = self._context.clock.monotonic() + HELPER_SECONDS_MAX
        while True:
            task_id, reason = tasks.find_helper_task(self._store.view(), self.job.id, kind)
            if task_id is not None:
                return task_id
            if self._context.clock.monotonic() > deadline:
                raise RuntimeFailedError(f"the task for the {kind} command does not run: {reason}")
            await asyncio.sleep(_LOOK_SECONDS)

    async def clean_up(self) -> None:
        """Remove what a restore that has failed or was cancelled has left."""
        if self.job.kind != RESTORE:
            return
        await self._store.update(lambda tx: tasks.remove_helper(tx, self.job.id))
        try:
            node = self._require_node(self.job.node_id)
            async with asyncio.timeout(DISCARD_SECONDS_MAX):
                await send_order(self._links, node, m.DiscardStaging(self.job.id), Text)
        except (SwarmError, TimeoutError) as error:
            volume = m.name_staging_volume(self.job.id)
            log.warning("staging_volume_left", volume=volume, error=reason_of(error))

    async def _verify(self, repository: Repository) -> None:
        message = await self._open_verification(repository).run(is_full=self.job.is_manual)
        row = repository.row
        if has_gap := bool(row.chains) and chains.has_gap(row, await repository.logs.list_files()):
            await repository.change(chains.end_chain)
            message += "; its log has a gap, and starts again with a new backup"
        if row.verify_error:
            await self._store.update(lambda tx: jobs.record_failure(tx, self.job.id, message))
        elif has_gap:
            await self._store.update(
                lambda tx: jobs.end_job(tx, self.job.id, message, is_failed=True)
            )
        else:
            await self._store.update(lambda tx: self._finish(tx, message))

    async def _prune(self, repository: Repository) -> None:
        if self.job.is_manual:  # It is for a new recipient, or a new password.
            await repository.check_owner()
            await run_with_reserve(repository.storage, repository.tidy_records)
            message = "its record was written again"
        else:
            self._report(Progress("deleting expired backups"))
            if not repository.row.verify_error:
                await repository.prune()
            message = ""
        await self._store.update(lambda tx: self._finish(tx, message))

    async def _remove(self, repository: Repository) -> None:
        _check_allowed(self.job, repository.row)
        self._report(Progress("deleting"))
        if entry_id := self.job.entry_id:
            await repository.check_owner()
            commit = partial(
                repository.commit,
                lambda row: damage.remove_entry(row, entry_id),
                lambda tx: self._finish(tx, f"backup {entry_id[:12]} was deleted"),
            )
            try:
                await run_with_reserve(repository.storage, commit)
            except ProviderError as error:
                if not repository.storage.backend.may_be_full:
                    raise
                raise ProviderError(f"{error.message}; {NO_RESERVE_ADVICE}") from error
            return
        await repository.delete_all()

        def finish(tx: Transaction) -> None:
            row = require_set(tx, self.job.set_id)
            tx.delete(BackupSet, row.id)
            if row.is_present:
                fresh = replace(row, is_dirty=False, needs_prune=False, verified_at=0.0)
                fresh = replace(fresh, is_repaired=False, check_error="")
                tx.create(replace(fresh, verify_error="", prune_error=""))
            self._finish(tx, "all its backups were deleted")

        await self._store.update(finish)


def _name_former(job: BackupJob) -> str:
    return f"{job.name[:_FORMER_NAME_CHARACTERS_MAX]}-before-{job.id[:8]}"


def _check_allowed(job: BackupJob, row: BackupSet) -> None:
    if not is_within_any(row.collection, job.allowed):
        raise DeniedError("the volume was moved to another collection")


def _describe_entry(entry: BackupEntry) -> str:
    held = "stopped" if entry.method == STOP else "paused"
    pause = f", tasks {held} for {entry.pause_seconds:.1f} s" if entry.pause_seconds else ""
    sizes = f"{human_size(entry.size_bytes)}, {human_size(entry.added_bytes)} new"
    return f"backup {entry.id[:12]} ({sizes}{pause})"
