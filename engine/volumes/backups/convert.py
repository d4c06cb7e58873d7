"""Converts sets and jobs to the JSON of the API. Pure."""

from __future__ import annotations

from manager.alerts.messages import format_time
from manager.backups.chains import list_periods
from manager.backups.damage import find_condition, find_verified_at
from manager.backups.problems import find_set_problems
from manager.backups.sets import find_schedule, read_policy
from manager.store import View
from manager.store.backup_sets import is_read_only
from manager.store.interruptions.lifecycle import (
    describe_outcome,
    is_awaited,
)
from proto.objects import BackupJob, BackupSet
from proto.volumes.backupwire import WireBackup, WireBackupSet, WireJob, WirePeriod


def convert_set(view: View, row: BackupSet, now: float) -> WireBackupSet:
    """Describe a set with its backups."""
    schedule = find_schedule(view, row)
    next_at = None if schedule is None or is_read_only(view) else schedule.following(now)
    states = (
        ("awaiting restore", row.is_awaited),
        ("removed", not row.is_present),
        ("manual", schedule is None),
    )
    backups = (
        WireBackup(
            id=entry.id,
            taken_at=format_time(entry.taken_at),
            method=entry.method,
            size=entry.size_bytes,
            added=entry.added_bytes,
            pause_seconds=round(entry.pause_seconds, 3),
            flaw=entry.flaw,
            verified_at=format_time(find_verified_at(row, entry)),
            condition=find_condition(row, entry),
            damage=entry.damage,
            read_at=format_time(find_verified_at(row, entry) and entry.read_at),
        )
        for entry in reversed(row.entries)
    )
    return WireBackupSet(
        id=row.id,
        name=row.name,
        node_id=row.node_id,
        node=row.node_name,
        collection=row.collection,
        directory=row.directory,
        state=next((state for state, holds in states if holds), "scheduled"),
        method=read_policy(row).method if row.name else "state",
        next_at=format_time(next_at or 0),
        problems=tuple(problem.summary for problem in find_set_problems(view, row, now)),
        backups=tuple(backups),
        restored_at=format_time(row.restored_at),
        periods=tuple(
            WirePeriod(start=format_time(start), end=format_time(end))
            for start, end in reversed(list_periods(row))
        ),
    )


def convert_job(job: BackupJob) -> WireJob:
    """Describe a job."""
    state, message = describe_outcome(job.interruption, job.state, job.message)
    is_starting = is_awaited(job.interruption, job.state)
    return WireJob(
        id=job.id,
        kind=job.kind,
        set_id=job.set_id,
        title=job.title,
        state=state,
        message=message,
        backup_id=job.entry_id,
        done=0 if is_starting else job.done_bytes,
        total=job.total_bytes,
        created_at=format_time(job.created_at),
    )
