"""The transactions of an upgrade: its two helpers, its phases and its end. Pure."""

from __future__ import annotations

from msgspec.structs import replace

from manager.backups.runners import Runner
from manager.backups.tasks import add_helper, isolate_mount, remove_helper
from manager.control.services.control import write_update
from manager.control.services.replicated_volumes import begin_restore
from manager.control.specs.service_changes import returned
from manager.orchestrator.updates.status import rollback_refused
from manager.orchestrator.waits.dependencies import list_dependency_waits
from manager.store import Transaction, View
from manager.store import database_passwords as passwords
from manager.store.database_changes import find_last_upgrade
from manager.store.volumes import anonymous
from manager.store.volumes.replicated.rows import find_volume, list_migrations
from proto.databases.passwords import hash_password
from proto.databases.upgrades import FORMER_SOCKET_PATH, SOCKET_PATH
from proto.databases.versions import find_data_mount
from proto.errors import ConflictError, SwarmError
from proto.ids import NodeID
from proto.objects import (
    NANOSECONDS,
    BackupJob,
    DatabaseUpgrade,
    Driver,
    HealthConfig,
    Mount,
    Service,
    ServiceSpec,
    UpdateCause,
    UpdateReport,
    UpdateState,
    UpdateStatus,
    UpgradePhase,
    spec_version_id,
)
from proto.objects.backups import RESTORE
from proto.parsing.names import clean_target
from proto.services.updatereports import with_report
from proto.states import TaskState
from worker.backups.messages import name_staging_volume
from worker.copying.volumes import UNSCHEDULED

_STOP_SECONDS = 600
"""A helper that is killed instead leaves a recovery to the next start."""
_SOCKET_PATHS = frozenset({SOCKET_PATH, "/run/postgresql"})


def require_upgrade(view: View, key: str) -> tuple[DatabaseUpgrade, Service]:
    """Return an upgrade and its service.

    Raises:
        ConflictError: the service does not want it any more.
    """
    row = view.table(DatabaseUpgrade).get(key)
    service = row and view.services.get(row.service_id)
    if not (row and service and row.is_open and service.spec.task.container.image == row.image):
        raise ConflictError("it was cancelled")
    return row, service


def is_cancelled(view: View, row: DatabaseUpgrade) -> bool:
    """Tell whether the service was removed or rolled back before the switch."""
    service = view.services.get(row.service_id)
    is_wanted = service is not None and service.spec.task.container.image == row.image
    return row.is_open and row.phase is not UpgradePhase.SWITCHING and not is_wanted


def find_node(view: View, row: DatabaseUpgrade) -> NodeID:
    """Return the node that has the volume now; after a fail-over it is another."""
    shared = find_volume(view, row.volume)
    return shared.owner if shared and shared.origin is None else row.node_id


def find_delay(view: View, row: DatabaseUpgrade) -> str:
    """Return what has to end before the service is stopped; "" if nothing."""
    service, shared = view.services.get(row.service_id), find_volume(view, row.volume)
    is_moving = any(row.volume in operation.names for operation in list_migrations(view))
    jobs = (job for job in view.table(BackupJob) if job.is_open and job.kind == RESTORE)
    is_restoring = any((job.node_id, job.name) == (row.node_id, row.volume) for job in jobs)
    if is_moving or is_restoring or (shared and (shared.operation_id or shared.origin)):
        return f"volume {row.volume} is busy"
    waits = list_dependency_waits(view, service) if service and not row.is_return else []
    return f"it is {waits[0].reason}" if waits else ""


def note_delay(tx: Transaction, key: str, delay: str) -> None:
    """Store what an upgrade waits for, which the waits of the services then show."""
    if (row := tx.table(DatabaseUpgrade).get(key)) is not None and row.delay != delay:
        tx.update(replace(row, delay=delay))


def has_tasks(view: View, row: DatabaseUpgrade) -> bool:
    """Tell whether a task of the service has not ended; that of a lost owner never does."""
    node_id = find_node(view, row)
    tasks = (t for t in view.tasks.find("service_id", row.service_id) if t.node_id == node_id)
    return any(TaskState.ASSIGNED <= task.status.state <= TaskState.RUNNING for task in tasks)


def _find_former_spec(view: View, row: DatabaseUpgrade) -> ServiceSpec | None:
    stored = view.spec_versions.get(spec_version_id(row.service_id, row.former_version))
    return stored.spec if stored else None


def _require_data_mount(view: View, row: DatabaseUpgrade) -> tuple[ServiceSpec, Mount]:
    spec = _find_former_spec(view, row)
    mount = find_data_mount(spec.task.container) if spec else None
    if spec is None or mount is None:
        raise ConflictError("the service's former version is gone")
    return spec, mount


def _mount_temporary(key: str, target: str) -> Mount:
    return Mount(source=name_staging_volume(key), target=target, volume_labels=UNSCHEDULED)


def _add_server(
    tx: Transaction, row: DatabaseUpgrade, key: str, runner: Runner, mounts: list[Mount]
) -> None:
    """Add a helper that no client can reach. The scripts wait for it, instead of a health check."""
    container = replace(
        runner.task.container,
        mounts=tuple(mounts),
        healthcheck=HealthConfig(test=("NONE",)),
        stop_grace_period_ns=_STOP_SECONDS * NANOSECONDS,
    )
    task = replace(runner.task, container=container, networks=())
    add_helper(tx, key, find_node(tx, row), runner._replace(task=task))


def start_new_version(tx: Transaction, key: str) -> None:
    """Run the service's new version on the staging volume."""
    row, service = require_upgrade(tx, key)
    source, staging = _require_data_mount(tx, row)[1].source, name_staging_volume(row.id)
    mounts = [
        replace(mount, source=staging, volume_labels=UNSCHEDULED, volume_driver=Driver())
        if mount.source == source
        else isolate_mount(mount)
        for mount in service.spec.task.container.mounts
        if clean_target(mount.target) not in _SOCKET_PATHS
        if mount.source == source or not anonymous.is_added(mount)
    ]
    mounts.append(_mount_temporary(row.former_id, FORMER_SOCKET_PATH))
    _add_server(tx, row, row.id, Runner(service, service.spec.task, 1), mounts)


def stop_service(tx: Transaction, key: str) -> None:
    """Have the service's tasks stop, and their successors wait."""
    row, _ = require_upgrade(tx, key)
    if reason := find_delay(tx, row):
        raise ConflictError(reason)
    tx.update(replace(row, phase=UpgradePhase.LOADING, node_id=find_node(tx, row)))


def start_former_version(tx: Transaction, key: str) -> None:
    """Run the former version on the data, with its socket where the new one finds it."""
    row, service = require_upgrade(tx, key)
    assert row.stops_tasks
    if has_tasks(tx, row):
        raise ConflictError("a task of the service still runs")
    spec, data = _require_data_mount(tx, row)
    mounts = [
        replace(mount, source=row.volume) if mount == data else isolate_mount(mount)
        for mount in spec.task.container.mounts
        if clean_target(mount.target) not in _SOCKET_PATHS
    ]
    mounts.append(_mount_temporary(row.former_id, SOCKET_PATH))
    author = replace(service, registry_auth=service.previous_registry_auth)
    _add_server(tx, row, row.former_id, Runner(author, spec.task, 1), mounts)


def remove_helpers(tx: Transaction, row: DatabaseUpgrade) -> None:
    """Remove both helpers, if they exist."""
    for key in (row.id, row.former_id):
        remove_helper(tx, key)


def begin_switch(tx: Transaction, key: str, former_major: int, major: int) -> None:
    """Let the node replace the content. From now on the upgrade cannot be cancelled."""
    row, _ = require_upgrade(tx, key)
    password = passwords.read_own_password(tx, _find_former_spec(tx, row))
    digest = hash_password(password, row.id) if password else ""
    changes = {"former_major": former_major, "major": major, "digest": digest}
    tx.update(replace(row, phase=UpgradePhase.SWITCHING, **changes))


def repeat_load(tx: Transaction, key: str) -> None:
    """Go back one phase, since a switch has not happened, or a fail-over has undone it."""
    if (row := tx.table(DatabaseUpgrade).get(key)) is not None:
        tx.update(replace(row, phase=UpgradePhase.LOADING, former_major=0, major=0, ended_at=0))


def restore_snapshot(tx: Transaction, key: str) -> None:
    """Have a replicated volume return to its content before the upgrade; this is tried once."""
    row = tx.table(DatabaseUpgrade).get(key)
    assert row is not None
    if (shared := find_volume(tx, row.volume)) is not None:
        begin_restore(tx, [(shared, row.snapshot)], row.id)
    tx.update(replace(row, snapshot=""))


def complete_upgrade(tx: Transaction, key: str) -> None:
    """Let the service's update go on. No earlier version counts as working any more."""
    row = tx.table(DatabaseUpgrade).get(key)
    assert row is not None
    remove_helpers(tx, row)
    is_switched = row.phase is UpgradePhase.SWITCHING
    ended_at = row.ended_at or tx.now
    tx.update(replace(row, phase=UpgradePhase.DONE, ended_at=ended_at, is_tidy=is_switched))
    service = tx.services.get(row.service_id)
    if service is not None and is_switched:
        status = service.update_status
        is_paused = status is not None and status.state.is_paused
        service = replace(service, served_version=service.spec_version, reverting_version=0)
        tx.update(replace(service, update_status=None if is_paused else status))
        if row.is_return:
            passwords.follow_restore(tx, find_node(tx, row), row.volume, row.digest)


def fail_upgrade(tx: Transaction, key: str, reason: str) -> None:
    """Return the service to the version that can read the unchanged data."""
    row = tx.table(DatabaseUpgrade).get(key)
    assert row is not None
    remove_helpers(tx, row)
    tx.update(replace(row, phase=UpgradePhase.FAILED, ended_at=tx.now))
    service, spec = tx.services.get(row.service_id), _find_former_spec(tx, row)
    if service is None or service.spec.task.container.image != row.image:
        return
    detail = f"the data could not be {'brought back' if row.is_return else 'upgraded'}: {reason}"
    if service.previous_spec and service.previous_spec_version == row.former_version:
        spec = service.previous_spec  # It also has the labels and replicas from before.
    before, auth = tx.savepoint(), service.previous_registry_auth
    try:
        if spec is None:
            raise ConflictError("its former version is gone")
        back = returned(
            tx, service, spec, auth, spec_version=row.former_version, now=tx.now, version=tx.version
        )
        assert back.update_status is not None
        report = UpdateReport(cause=UpdateCause.TASK_STUCK, detail=detail)
        status = with_report(back.update_status, report)
        write_update(
            tx, replace(back, update_status=replace(status, rollback_cause=status.message))
        )
    except SwarmError as error:  # A paused update keeps the former version running too.
        tx.roll_back(before)
        status = UpdateStatus(state=UpdateState.PAUSED, started_at=row.created_at)
        paused = replace(service, update_status=status)
        tx.update(rollback_refused(paused, f"{error.message}; {detail}"))


def is_obsolete(view: View, row: DatabaseUpgrade) -> bool:
    """Tell whether nothing needs an upgrade's row. A rollback needs that of the last one."""
    is_needed = row.service_id in view.services and row == find_last_upgrade(view, row.service_id)
    return not row.is_open and row.is_tidy and not is_needed


def mark_tidy(tx: Transaction, key: str) -> None:
    """Note that the node has cleaned up, and delete the rows that nothing needs."""
    if (row := tx.table(DatabaseUpgrade).get(key)) is None:
        return
    if not row.is_tidy:
        row = tx.update(replace(row, is_tidy=True))
    if is_obsolete(tx, row):
        tx.delete(DatabaseUpgrade, key)
