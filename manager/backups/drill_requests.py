"""Turns `swarm backup-target drill` into jobs. Pure."""

from __future__ import annotations

import random
from collections.abc import Sequence

from manager.backups.drills.plans import can_restore
from manager.backups.drills.schedule import is_drilled
from manager.backups.jobs import queue_job, require_target
from manager.backups.moments import choose_recovery_backup
from manager.backups.sets import find_schedule
from manager.store import Transaction, View
from proto.errors import NotFoundError, PreconditionError
from proto.ids import new_id
from proto.objects import BackupJob, BackupSet
from proto.objects.backups import DRILL, QUEUED
from proto.text import quoted


def select_sets(view: View, names: Sequence[str]) -> tuple[list[BackupSet], list[str]]:
    """Return the sets to drill, and sentences about those that cannot be drilled yet."""
    require_target(view, DRILL)
    rows = sorted(view.table(BackupSet), key=lambda row: (row.name, row.node_name))
    if names:
        wanted = set(names)
        rows = [row for row in rows if row.name and row.name in wanted and row.entries]
        for name in sorted(wanted - {row.name for row in rows}):
            message = f"no volume named {quoted(name)} has a backup: see swarm volume backups"
            raise NotFoundError("volume", name, message)
        present = {row.name for row in rows if row.is_present}
        rows = [row for row in rows if row.is_present or row.name not in present]
        for row in rows:
            if not can_restore(view, row, choose_recovery_backup(view, row)):
                raise PreconditionError(
                    f"the backup of {row.title} is a dump: deploy its service first"
                )
        return rows, []
    if not any(map(is_drilled, rows)):
        raise PreconditionError("there are no backups yet: run swarm backup-target run")
    lacking = [
        f"{row.title} has no backup yet: run swarm backup-target run"
        for row in rows
        if not row.entries and find_schedule(view, row)
    ]
    lacking += [f"{row.title} still awaits its restore" for row in rows if row.is_awaited]
    return list(filter(is_drilled, rows)), lacking


def request_drill(tx: Transaction, row: BackupSet, rng: random.Random) -> BackupJob:
    """Queue the drill of a set, or return the one that waits already."""
    for job in tx.table(BackupJob).find("set_id", row.id):
        if (job.kind, job.state) == (DRILL, QUEUED):
            return job
    return queue_job(tx, row, BackupJob(id=new_id(rng), kind=DRILL, is_manual=True))
