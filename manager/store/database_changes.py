"""What other features ask about upgrades and changes of passwords. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from manager.store.tables import View
from manager.store.transaction import Transaction
from proto.ids import NodeID, ServiceID
from proto.objects import (
    BackupJob,
    DatabaseUpgrade,
    PasswordChange,
    Service,
    UpgradePhase,
    WaitKind,
)
from proto.parsing.names import NAMESPACE_LABEL
from proto.services.waits import Awaited, Blocks, Wait, make_wait

CLOCK_SECONDS = 60
"""By how much the clocks of a node and of the leader may differ."""


def is_helper(view: View, service_id: str) -> bool:
    """Tell whether a service only runs the isolated task of a restore, a drill or an upgrade."""
    upgrades = view.table(DatabaseUpgrade)
    return service_id in view.table(BackupJob) or bool(upgrades.count("helper", service_id))


def find_open_upgrade(view: View, service_id: str) -> DatabaseUpgrade | None:
    """Return the upgrade of a service that is in progress."""
    rows = view.table(DatabaseUpgrade).find("service_id", service_id)
    return next((row for row in rows if row.is_open), None)


def find_last_upgrade(view: View, service_id: str) -> DatabaseUpgrade | None:
    """Return the upgrade, or the return from one, that has last replaced a service's data."""
    rows = view.table(DatabaseUpgrade).find("service_id", service_id)
    done = (row for row in rows if row.phase is UpgradePhase.DONE and row.major)
    return max(done, key=lambda row: (row.ended_at, row.id), default=None)


def reopen_upgrade(tx: Transaction, name: str, node_id: NodeID, moment: float) -> None:
    """Have a node check a volume's copy of a moment, if that may be from before an upgrade."""
    for row in list(tx.table(DatabaseUpgrade)):
        is_recent = row.volume == name and row.ended_at >= moment - CLOCK_SECONDS
        service = tx.services.get(row.service_id) if is_recent else None
        is_idle = service and not find_open_upgrade(tx, service.id)
        if service and is_idle and row == find_last_upgrade(tx, service.id):
            changes = {"node_id": node_id, "image": service.spec.task.container.image}
            tx.update(replace(row, phase=UpgradePhase.SWITCHING, is_tidy=False, **changes))


def has_outgrown_previous(view: View, service: Service) -> bool:
    """Tell whether the previous spec of a service cannot read its data any more."""
    row, previous = find_last_upgrade(view, service.id), service.previous_spec
    return bool(row and previous and previous.task.container.image == row.former_image)


def await_change(database: Service, row: DatabaseUpgrade | PasswordChange, blocks: Blocks) -> Wait:
    """Return the wait for a change inside a database."""
    detail = "the new password in the database"
    if isinstance(row, DatabaseUpgrade):
        detail = "the former data" if row.is_return else "the upgrade of the data"
    awaited = Awaited("service", database.id, database.spec.name)
    wait = make_wait(WaitKind.DATABASE, blocks, awaited, detail=detail)
    delay = row.delay if isinstance(row, DatabaseUpgrade) else ""
    return replace(wait, reason=f"{wait.reason}: {delay}") if delay else wait


def list_changing(view: View, service: Service) -> Iterator[DatabaseUpgrade | PasswordChange]:
    """Yield what an update of a service waits for: its upgrade, or the databases of its stack.

    A database that changes itself waits for no other, which may wait for it.
    """
    upgrades, passwords = view.table(DatabaseUpgrade), view.table(PasswordChange)
    if not (len(upgrades) or len(passwords)):
        return
    stack, own = service.spec.labels.get(NAMESPACE_LABEL, ""), passwords.get(service.id)
    if upgrade := find_open_upgrade(view, service.id):
        yield upgrade
    elif stack and not (own and own.is_awaited):
        yield from (row for row in upgrades.find("stack", stack) if row.is_open)
        yield from (row for row in passwords.find("stack", stack) if row.is_awaited)


def list_concerned(view: View, row: DatabaseUpgrade | PasswordChange) -> list[ServiceID]:
    """Return the services that may wait for a change."""
    peers = view.services.find("stack", row.stack) if row.stack else ()
    return sorted({row.service_id, *(service.id for service in peers)} - {ServiceID("")})
