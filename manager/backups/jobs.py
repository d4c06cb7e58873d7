"""Decides which jobs are due and which may run, and records their ends. Pure."""

from __future__ import annotations

import random
from collections.abc import Collection, Iterator, Sequence

from msgspec.structs import replace

from manager.backups.chains import needs_base
from manager.backups.drills.plans import list_companions
from manager.backups.drills.schedule import list_due_drills, record_drill
from manager.backups.moments import has_same_schedule, list_together
from manager.backups.revocations import has_unsaved_access
from manager.backups.sets import find_schedule, read_policy
from manager.store import Transaction, View
from manager.store.backup_sets import get_target, is_read_only
from manager.store.interruptions.lifecycle import is_awaited
from proto.access.collections import ROOT
from proto.errors import PreconditionError, ResourceExhaustedError
from proto.ids import new_id
from proto.levels import FEATURE_LEVEL
from proto.objects import BackupJob, BackupSet
from proto.objects.backups import (
    BACKUP,
    CLUSTER_SET_ID,
    DONE,
    DRILL,
    FAILED,
    PRUNE,
    QUEUED,
    RESTORE,
    VERIFY,
)
from proto.services.schedules import Schedule
from proto.system.backoff import compute_pause
from proto.system.storedtimes import discard_future, has_elapsed
from proto.volumes.backuplabels import DUMP

RUNNING_MAX = 4
"""How many restores run at a time, and how many other jobs."""
OPEN_MAX = 2000
ENDED_MAX = 100
ENDED_SECONDS_MIN = 600.0
"""How long an ended job stays for the client that waits for it, however many others end."""
ATTEMPTS_MAX = 5
"""How many leaders may begin one job."""
RETRY_SECONDS_FIRST, RETRY_SECONDS_MAX = 600.0, 6 * 3600.0
AWAITED_RETRY_SECONDS = 30.0
VERIFY_SECONDS = 7 * 86_400.0
_CANCELLED_SECONDS = 3600.0
"""How long the cluster does not start a job again by itself after it was cancelled."""

CANCELLED = "it was cancelled"
READ_ONLY = (
    "this cluster was restored, and only reads the backup target: if the original is gone, run "
    "swarm backup-target takeover"
)


def require_target(view: View, kind: str) -> None:
    """Raise `PreconditionError` unless the cluster may do a kind of job."""
    if get_target(view) is None:
        raise PreconditionError("the cluster has no backup target: see swarm backup-target set")
    if is_read_only(view) and kind not in {RESTORE, VERIFY, DRILL}:
        raise PreconditionError(READ_ONLY)


def list_open(view: View) -> list[BackupJob]:
    """Return the jobs that have not ended, oldest first."""
    jobs = (job for job in view.table(BackupJob) if job.is_open)
    return sorted(jobs, key=lambda job: (job.created_at, job.id))


def queue_job(tx: Transaction, row: BackupSet, job: BackupJob) -> BackupJob:
    """Add a job for a set, or return the one with its ID from an earlier attempt."""
    if (known := tx.table(BackupJob).get(job.id)) is not None:
        return known
    if len(tx.table(BackupJob)) >= OPEN_MAX:
        raise ResourceExhaustedError(f"there are {OPEN_MAX} backup jobs: try again later")
    fills_another = job.kind == RESTORE and job.name not in {"", row.name}
    title = f"{job.name} from {row.title}" if fills_another else row.title
    return tx.create(replace(job, set_id=row.id, title=title, collection=row.collection))


def find_due(view: View, now: float, rng: random.Random) -> Iterator[tuple[BackupSet, BackupJob]]:
    """Yield the jobs that the schedules and changes of access ask for, at most one for each set."""
    if get_target(view) is None or is_read_only(view):
        return
    open_jobs = list_open(view)
    busy = {job.set_id for job in open_jobs if job.kind != DRILL}  # A drill may wait for hours.
    drills = {row.id for row in list_due_drills(view, now)} - {job.set_id for job in open_jobs}
    latest: dict[Schedule, float] = {}
    for row in view.table(BackupSet):
        if has_unsaved_access(view, row, now) and not is_postponed(view, row, BACKUP, now):
            yield row, BackupJob(id=new_id(rng), kind=BACKUP)
            continue
        if row.id in busy or row.is_awaited:
            continue
        schedule = find_schedule(view, row)
        if schedule is not None and schedule not in latest:
            latest[schedule] = schedule.latest(now) or 0.0
        due_at = None if schedule is None else latest[schedule]
        kind = _choose_kind(row, due_at, now)
        if kind and not is_postponed(view, row, kind, now, due_at if kind == BACKUP else None):
            yield row, BackupJob(id=new_id(rng), kind=kind)
        elif row.id in drills:
            yield row, BackupJob(id=new_id(rng), kind=DRILL)


def is_postponed(
    view: View, row: BackupSet, kind: str, now: float, due_at: float | None = None
) -> bool:
    """Tell whether such a job was cancelled recently, and its schedule has not come round since."""
    return any(
        (job.kind, job.message) == (kind, CANCELLED)
        and job.updated_at >= (due_at or 0.0)
        and not has_elapsed(job.updated_at, _CANCELLED_SECONDS, now)
        for job in view.table(BackupJob).find("set_id", row.id)
    )


def has_missed(row: BackupSet, due_at: float, now: float) -> bool:
    """Tell whether no backup of a set was attempted since a time of its schedule."""
    since = max(row.attempted_at, discard_future(row.created_at, now))
    return due_at > discard_future(since, now)


def _choose_kind(row: BackupSet, due_at: float | None, now: float) -> str:
    # Without the cluster's state no volume could be found again, so the first is taken at once.
    is_first = row.id == CLUSTER_SET_ID and not row.attempted_at
    is_first |= needs_base(row) and not row.error
    pause = compute_pause(row.failures - 1, RETRY_SECONDS_FIRST, RETRY_SECONDS_MAX)
    is_retry = bool(row.error) and now >= row.attempted_at + pause
    if due_at is not None and (is_first or is_retry or has_missed(row, due_at, now)):
        return BACKUP
    if row.needs_prune and not row.verify_error:
        return PRUNE
    is_unsettled = row.check_error or (row.verify_error and not row.is_repaired)
    interval = RETRY_SECONDS_MAX if is_unsettled else VERIFY_SECONDS
    if row.entries and has_elapsed(
        row.verify_attempted_at or row.entries[0].taken_at, interval, now
    ):
        return VERIFY
    return ""


def choose_runnable(view: View, running: Collection[BackupJob]) -> list[BackupJob]:
    """Return the jobs that may start: one for each set and volume, and one backup on each node.

    A team's command can hang. So collections take turns, none but the root takes the last place,
    and a dump runs beside the backups of other collections.
    """
    started, taken = list(running), {key for job in running for key in _list_claims(view, job)}
    ready = (job for job in list_open(view) if not awaits_tasks(view, job))
    begun = sorted(
        (j for j in view.table(BackupJob) if j.state != QUEUED), key=lambda j: j.updated_at
    )
    turns = {job.collection: job.updated_at for job in begun}
    for job in sorted(ready, key=lambda job: _rank_job(job, turns.get(job.collection, 0.0))):
        claims = _list_claims(view, job)
        if has_place(view, started, job) and taken.isdisjoint(claims):
            claims = list_needs(view, job)
            if taken.isdisjoint(claims):
                started.append(job)
                taken |= claims
        elif job.kind == RESTORE:
            taken |= claims  # Nothing overtakes it.
    return started[len(running) :]


def awaits_tasks(view: View, job: BackupJob) -> bool:
    """Tell whether a job is a dump, and another has stopped the task that it needs for a while."""
    row = view.table(BackupSet).get(job.set_id) if job.kind == BACKUP else None
    if row is None or read_policy(row).method != DUMP:
        return False
    earlier = view.table(BackupJob).find("set_id", row.id)
    return any(is_awaited(other.interruption, other.state) for other in earlier)


def _rank_job(job: BackupJob, last_turn_at: float) -> tuple[float, ...]:
    return (
        job.kind != RESTORE,
        job.kind == DRILL,
        last_turn_at,
        not job.is_manual,
        job.kind == PRUNE,
    )


def list_needs(view: View, job: BackupJob, *, is_running: bool = False) -> set[tuple[str, ...]]:
    """Return what a job shares with no other. To start, it also needs that of its partners."""
    set_ids = [job.set_id] if is_running else _list_gathered(view, job)
    return {key for set_id in set_ids for key in _list_claims(view, replace(job, set_id=set_id))}


def list_joint(view: View, job: BackupJob) -> list[BackupJob]:
    """Return a job, and the open backups of other volumes that would take its volume along."""
    others = (key for key in _list_gathered(view, job) if key != job.set_id)
    return [job, *filter(None, (_find_open_backup(view, set_id) for set_id in others))]


def has_place(view: View, started: Collection[BackupJob], job: BackupJob) -> bool:
    """Tell whether another restore, or other job, may run. Backups made together count as one."""
    found = set[tuple[str, str]]()
    for other in started:
        if (other.kind == RESTORE) == (job.kind == RESTORE):
            row = view.table(BackupSet).get(other.set_id) if other.kind == BACKUP else None
            found.add((other.id if row is None else row.node_id, other.collection))
    has_one = job.collection != ROOT and any(path == job.collection for _, path in found)
    return len(found) < RUNNING_MAX - has_one


def _find_open_backup(view: View, set_id: str) -> BackupJob | None:
    jobs = (j for j in view.table(BackupJob).find("set_id", set_id) if j.kind == BACKUP)
    return min((j for j in jobs if j.is_open), key=lambda j: (j.created_at, j.id), default=None)


def _list_gathered(view: View, job: BackupJob) -> list[str]:
    """Return a job's set; for a backup also the linked ones that wait, and the partners of all."""
    row = view.table(BackupSet).get(job.set_id)
    if job.kind != BACKUP or row is None:
        return [job.set_id]
    linked = list_together(view, row)
    waiting = [other for other in linked if _find_open_backup(view, other.id)]
    return [r.id for r in linked if r is row or any(has_same_schedule(view, r, w) for w in waiting)]


def gather_jobs(view: View, job: BackupJob, rng: random.Random) -> list[BackupJob]:
    """Return a job that may start, and then those that run with it. Some may not be stored yet.

    This is decided at each start, so that a retry and a new leader also take all partners.
    """
    rows = filter(None, map(view.table(BackupSet).get, _list_gathered(view, job)))
    others = (
        _find_open_backup(view, row.id)
        or BackupJob(id=new_id(rng), set_id=row.id, title=row.title, collection=row.collection)
        for row in rows
        if row.id != job.set_id
    )
    return [job, *others]


def select_members(view: View, gathered: Sequence[BackupJob]) -> dict[str, BackupJob]:
    """Return the gathered jobs that can still run with the first, by the names of their volumes."""
    row, by_set = view.table(BackupSet).get(gathered[0].set_id), {j.set_id: j for j in gathered}
    rows = [] if row is None else list_together(view, row)
    return {other.name: by_set[other.id] for other in rows if other.id in by_set}


def is_wanted(view: View, job: BackupJob, now: float) -> bool:
    """Tell whether a backup is requested or due, and not only made for the sake of a partner."""
    row = view.table(BackupSet).get(job.set_id)
    if job.is_manual or row is None or (schedule := find_schedule(view, row)) is None:
        return True
    return _choose_kind(row, schedule.latest(now) or 0.0, now) == BACKUP


def _runs_beside_others(view: View, row: BackupSet) -> bool:
    """A dump interrupts no task. An older node would still let other backups wait for it."""
    node = view.nodes.get(row.node_id)
    is_current = node is not None and node.description.engine.feature_level >= FEATURE_LEVEL
    return is_current and read_policy(row).method == DUMP


def _list_claims(view: View, job: BackupJob) -> set[tuple[str, ...]]:
    row = view.table(BackupSet).get(job.set_id)
    if job.kind == RESTORE:
        return {(job.set_id,), (job.node_id, job.name)}
    if job.kind == BACKUP and row is not None:
        own = {(job.set_id,), (row.node_id, row.name), (row.node_id, "", row.collection)}
        return own if _runs_beside_others(view, row) else own | {(row.node_id, "")}
    if job.kind == DRILL and row is not None:
        return {(DRILL,), (job.set_id,), *((other.id,) for other in list_companions(view, row))}
    return {(job.set_id,)}


def end_job(
    tx: Transaction, job_id: str, message: str, *, is_failed: bool, entry_id: str = ""
) -> None:
    """Record the result of a job, and forget old ones."""
    job = tx.table(BackupJob).get(job_id)
    if job is None or not job.is_open:
        return
    state = FAILED if is_failed else DONE
    tx.update(replace(job, state=state, message=message, entry_id=entry_id or job.entry_id))
    if job.kind == PRUNE and not (is_failed or job.is_manual):
        tx.delete(BackupJob, job.id)
    if job.kind == DRILL:
        error = message if is_failed else ""
        record_drill(tx, job.set_id, None if error == CANCELLED else error)
    ended = sorted((j for j in tx.table(BackupJob) if not j.is_open), key=lambda j: j.updated_at)
    for old in ended[:-ENDED_MAX][:ENDED_MAX]:
        kept_seconds = _CANCELLED_SECONDS if old.message == CANCELLED else ENDED_SECONDS_MIN
        if tx.now - old.updated_at > kept_seconds:
            tx.delete(BackupJob, old.id)


def record_error(tx: Transaction, job_id: str, error: str) -> None:
    """End a job that has raised an error or stalled. For a verification, that is no damage."""
    job = tx.table(BackupJob).get(job_id)
    if job is None or job.kind != VERIFY or not job.is_open:
        record_failure(tx, job_id, error)
        return
    end_job(tx, job_id, error, is_failed=True)
    if (row := tx.table(BackupSet).get(job.set_id)) is not None:
        tx.update(replace(row, verify_attempted_at=tx.now, check_error=error))


def record_failure(tx: Transaction, job_id: str, error: str) -> None:
    """End a job with an error, which its set keeps if somebody has to be told."""
    job = tx.table(BackupJob).get(job_id)
    if job is None or not job.is_open:
        return
    end_job(tx, job_id, error, is_failed=True)
    row = tx.table(BackupSet).get(job.set_id)
    if row is None:
        return
    if job.kind == BACKUP or (job.kind == RESTORE and row.is_awaited):
        # No prune follows, since the next attempt uses what this one has sent.
        tx.update(replace(row, attempted_at=tx.now, failures=row.failures + 1, error=error))
    elif job.kind == VERIFY:
        tx.update(replace(row, verify_attempted_at=tx.now, verify_error=error))
    elif job.kind == PRUNE:
        tx.update(replace(row, needs_prune=False, prune_error=error))
