"""How long a job may stall, what a queued one waits for, and what gives way to a restore. Pure."""

from __future__ import annotations

from collections.abc import Callable, Collection

from msgspec.structs import replace

from gotext.durations import format_duration
from manager.backups.jobs import awaits_tasks, choose_runnable, has_place, list_needs, list_open
from manager.store import Transaction, View
from manager.store.backup_sets import get_target
from proto.access.collections import is_within_any
from proto.errors import InvalidError
from proto.objects import BackupJob
from proto.objects.backups import CLUSTER_SET_ID, PRUNE, QUEUED, REMOVE, RESTORE, RUNNING

STALL_SECONDS = 1800.0
"""How long a job may make no progress, unless the target has another limit."""
_STALL_SECONDS_LEAST, _STALL_SECONDS_MOST = 5.0, 7 * 86_400.0


def get_stall_seconds(view: View) -> float:
    """Return how long a job may make no progress."""
    target = get_target(view)
    return target.stall_seconds if target and target.stall_seconds else STALL_SECONDS


def choose_stall_seconds(view: View, wanted: float | None) -> float:
    """Return the limit to store with a target that is being set; None keeps the present one."""
    if wanted is None:
        return target.stall_seconds if (target := get_target(view)) else 0.0
    if not _STALL_SECONDS_LEAST <= wanted <= _STALL_SECONDS_MOST:
        raise InvalidError("the stall timeout must be from 5s to 7d")
    return wanted


def describe_stall(step: str, seconds: float) -> str:
    """Return the error of a job that has reached its limit."""
    return (
        f"no progress for {format_duration(int(seconds * 1e9))} while {step}: fix what it waits "
        "for, or raise --stall-timeout with swarm backup-target set"
    )


def describe_delay(idle_seconds: float, obstacle: str) -> str:
    """Return what follows the step of a running job; `obstacle` is an error that it waits out."""
    minutes = int(idle_seconds // 60)
    note = f"; no progress for {minutes}m" if minutes else ""
    return f"{note}; waiting, since {obstacle}" if obstacle else note


def blocks_restore(view: View, running: Collection[BackupJob]) -> bool:
    """Tell whether jobs that run as one have to give way to a restore.

    A deletion is completed first. A user's restore interrupts nothing in other collections.
    """
    restores = [job for job in list_open(view) if (job.kind, job.state) == (RESTORE, QUEUED)]
    return any(
        is_within_any(job.collection, restore.allowed)
        and list_needs(view, restore) & list_needs(view, job, is_running=True)
        for restore in restores
        for job in running
        if job.kind not in {RESTORE, REMOVE}
    )


def delays_request(view: View, job: BackupJob, running: Collection[BackupJob]) -> bool:
    """Tell whether a job is a prune, and only prunes hold up a user's job or the state's.

    It then gives way if it merely waits to delete, as on a target that cannot sync.
    """
    others = [other for other in running if other.kind != PRUNE]
    return job.kind == PRUNE and any(
        (wanted.is_manual or wanted.set_id == CLUSTER_SET_ID) and wanted.kind != PRUNE
        for wanted in choose_runnable(view, others)
    )


def requeue_job(tx: Transaction, job_id: str) -> None:
    """Let a job that has given way start again later; the attempt does not count."""
    job = tx.table(BackupJob).get(job_id)
    if job is not None and job.state == RUNNING:
        job = replace(job, state=QUEUED, attempts=job.attempts - 1)
        tx.update(replace(job, message="", done_bytes=0, total_bytes=0))


def explain_waits(view: View, is_visible: Callable[[BackupJob], bool]) -> dict[str, str]:
    """Say by ID what the queued jobs wait for; only visible jobs are named."""
    jobs = list_open(view)
    running = [job for job in jobs if job.state == RUNNING]
    ahead = [*running, *(job for job in jobs if (job.kind, job.state) == (RESTORE, QUEUED))]
    holders = {k: job for job in reversed(ahead) for k in list_needs(view, job, is_running=True)}
    reasons = {}
    for job in (job for job in jobs if job.state == QUEUED and is_visible(job)):
        found = (holders.get(key, job) for key in sorted(list_needs(view, job)))
        if (other := next((other for other in found if other is not job), None)) is not None:
            kind = {"verify": "verification", REMOVE: "removal of backups"}.get(other.kind)
            named = f"the {kind or other.kind} of {other.title}"
            what = named if is_visible(other) else "a job of another collection"
        elif not has_place(view, running, job):
            what = f"one of the running {'restores' if job.kind == RESTORE else 'jobs'}"
        elif awaits_tasks(view, job):
            what = "the volume's tasks to run again"
        else:
            what = "the leader to start it"
        reasons[job.id] = f"waiting for {what}"
    return reasons
