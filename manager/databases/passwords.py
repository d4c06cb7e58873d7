"""Decides when a database gets its password, and in which task. Pure.

A deployment first restarts the database, whose clients keep working with the former password.
Then the password changes, and the clients follow at once.
"""

from __future__ import annotations

import random
from enum import Enum, auto
from typing import NamedTuple, override

from msgspec.structs import replace

from manager.backups.settings import queue_rewrites
from manager.orchestrator.rollout import get_monitor_seconds, is_active, is_paused
from manager.store import Transaction, View
from manager.store.database_changes import find_open_upgrade
from manager.store.database_passwords import (
    is_current,
    list_databases,
    list_serving,
    read_own_password,
)
from manager.store.tasks.spec_versions import is_up_to_date
from manager.store.volumes import rows
from manager.store.volumes.replicated.rows import find_volume, is_up, store_volume
from proto.databases.passwords import matches_digest
from proto.databases.versions import find_data_mount
from proto.ids import NodeID
from proto.objects import (
    BackupSet,
    LocalVolume,
    PasswordChange,
    ReplicatedMode,
    Service,
    ServiceSpec,
    Task,
    spec_version_id,
)
from proto.states import TaskState
from proto.system.storedtimes import has_elapsed

REPORT_SECONDS = 600.0
"""How long a node may take to report a restored volume, and how long a failure is kept."""


class Attempt(NamedTuple):
    """The task whose database gets `password`; `former` may be needed to sign in."""

    task: Task
    password: bytes
    former: bytes

    @override
    def __repr__(self) -> str:
        """Hide the passwords."""
        return f"Attempt({self.task.id})"


class Standstill(Enum):
    """Why no attempt is made."""

    OBSOLETE = auto()
    UNUSED = auto()
    """No service is to run on the data."""
    UPDATING = auto()
    """The database is being restarted or upgraded."""
    DOWN = auto()


def _find_spec(view: View, service: Service, version: int) -> ServiceSpec | None:
    stored = view.spec_versions.get(spec_version_id(service.id, version))
    return stored.spec if stored else None


def plan_attempt(view: View, row: PasswordChange, now: float) -> Attempt | Standstill:
    """Return what can be done for a password now."""
    if row.has_failed:
        is_old = has_elapsed(row.updated_at, REPORT_SECONDS, now)
        return Standstill.OBSOLETE if is_old else Standstill.UNUSED
    if not row.service_id:
        return _plan_after_restore(view, row, now)
    service = view.services.get(row.service_id)
    if service is None or not read_own_password(view, service.spec):
        return Standstill.OBSOLETE
    # If the update was rolled back by itself, its clients still get the new password.
    spec = (row.is_awaited and _find_spec(view, service, row.spec_version)) or service.spec
    former = read_own_password(view, _find_spec(view, service, row.former_version))
    task = _find_task(view, service, now)
    if isinstance(task, Standstill):
        return task
    password = read_own_password(view, spec) or read_own_password(view, service.spec)
    return Attempt(task, password, former)


def _plan_after_restore(view: View, row: PasswordChange, now: float) -> Attempt | Standstill:
    node_id, _, name = row.id.partition("/")
    shared = find_volume(view, name)
    is_gone = not shared and row.id not in view.table(LocalVolume)
    if is_gone and has_elapsed(row.created_at, REPORT_SECONDS, now):
        return Standstill.OBSOLETE
    place, found = shared.owner if shared else NodeID(node_id), Standstill.UNUSED
    for service in list_databases(view, place, name):
        password = read_own_password(view, service.spec)
        task = _find_task(view, service, now, is_urgent=True)
        if isinstance(task, Standstill):
            found = found if task is Standstill.UNUSED else task
        elif task.node_id == place:
            is_same = matches_digest(password, row.digest)
            return Standstill.OBSOLETE if is_same else Attempt(task, password, b"")
    return found


def _find_task(
    view: View, service: Service, now: float, *, is_urgent: bool = False
) -> Task | Standstill:
    if service.spec.mode == ReplicatedMode(replicas=0):
        return Standstill.UNUSED
    if find_open_upgrade(view, service.id):
        return Standstill.UPDATING
    is_moving = is_active(service) or service.update_status is None
    for task in (*list_serving(view, service), *_list_checking_password(view, service)):
        if not (is_up(view, task.node_id) and is_current(view, task.node_id)):
            return Standstill.DOWN
        is_proven = has_elapsed(task.status.running_at, get_monitor_seconds(service), now)
        is_due = is_proven or is_urgent or not is_active(service)
        is_settled = is_up_to_date(view, task) or is_paused(service) or not is_moving
        return task if is_due and is_settled else Standstill.UPDATING
    return Standstill.UPDATING if is_active(service) else Standstill.DOWN


def _list_checking_password(view: View, service: Service) -> list[Task]:
    """Return the starting tasks whose health check would never pass with the former password."""
    found = []
    for task in view.tasks.find("service_id", service.id):
        spec = rows.find_spec(view, task)
        check = spec and spec.task.container.healthcheck
        is_starting = task.status.state is TaskState.STARTING and task.status.pid
        if is_starting and check and "password" in " ".join(check.test).lower():
            found.append(task)
    return found


def end_change(tx: Transaction, row: PasswordChange, task: Task | None) -> None:
    """Delete a change that `task`, if any, has made, unless a newer one has taken its place."""
    if task is not None:
        _note_change(tx, row, task)
    if tx.table(PasswordChange).get(row.id) == row:
        tx.delete(PasswordChange, row.id)


def _note_change(tx: Transaction, row: PasswordChange, task: Task) -> None:
    """Tell later restores that earlier backups, logs and snapshots may have another password."""
    service = tx.services.get(task.service_id)
    spec = rows.find_spec(tx, task) or (service.spec if service else None)
    if spec is None or (mount := find_data_mount(spec.task.container)) is None:
        return
    name = rows.expand_for_task(tx, mount.source, spec, task) or mount.source
    if shared := find_volume(tx, name):
        store_volume(tx, replace(shared, password_changed_at=tx.now))
    for found in list(tx.table(BackupSet).find("volume", (task.node_id, name))):
        # The restore of a lost cluster knows only the record in the target.
        record = "" if found.chains else found.record
        tx.update(replace(found, password_changed_at=tx.now, record=record))
    queue_rewrites(tx, random.Random(f"{row.id} {tx.version}"))  # noqa: S311 -- an ID is no secret


def give_up(tx: Transaction, row: PasswordChange, reason: str, *, has_failed: bool) -> None:
    """Let the updates go on without the change; unless it `has_failed`, it is made later."""
    if tx.table(PasswordChange).get(row.id) == row:
        remedy = "change it there yourself" if has_failed else "Swarm does that once it can"
        error = f"the password could not be changed in the database: {reason}; {remedy}"
        tx.update(replace(row, is_awaited=False, error=error, has_failed=has_failed))
