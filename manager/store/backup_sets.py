"""What other features ask about backups to a target. Pure."""

from __future__ import annotations

from msgspec.structs import replace

from manager.store.tables import View
from manager.store.transaction import Transaction
from proto.ids import NodeID
from proto.objects import BackupKeys, BackupSet, BackupTarget, Service, ownership_of
from proto.objects.backups import KEYS_ID, TARGET_ID
from scheduler import volumes_on_nodes


def get_target(view: View) -> BackupTarget | None:
    """Return the target; None if there is none."""
    return view.table(BackupTarget).get(TARGET_ID)


def get_keys(view: View) -> BackupKeys | None:
    """Return the keys; None if there never was a target."""
    return view.table(BackupKeys).get(KEYS_ID)


def awaits_takeover(view: View) -> bool:
    """Tell whether this is a restored cluster that must deploy nothing from git or polled tags."""
    keys = get_keys(view)
    return keys is not None and (keys.is_restored or keys.is_successor)


def is_read_only(view: View) -> bool:
    """Tell whether this is a restored cluster that must not write to the target yet."""
    keys = get_keys(view)
    return keys is not None and keys.is_restored


def is_trial(view: View) -> bool:
    """Tell whether this is a copy beside its original, which sends the alerts and the heartbeat."""
    keys = get_keys(view)
    return keys is not None and keys.is_restored and not keys.is_successor


def is_isolated(view: View) -> bool:
    """Tell whether this is a trial restore whose tasks and proxy must reach nothing outside."""
    keys = get_keys(view)
    return keys is not None and keys.is_isolated


def find_awaited_volume(view: View, service: Service) -> BackupSet | None:
    """Return a volume that has to be restored before the tasks of a service start."""
    return min(_list_awaited(view, service), key=lambda row: row.name, default=None)


def find_restored_nodes(view: View, service: Service) -> frozenset[NodeID]:
    """Return the nodes that have their own copy of each volume that a global service awaits."""
    awaited, sets = _list_awaited(view, service), view.table(BackupSet)

    def has_copy(node_id: NodeID, row: BackupSet) -> bool:
        return row.destination != node_id and any(
            own.is_present
            and own.entries
            and not own.is_awaited
            and own.collection == row.collection
            for own in sets.find("volume", (node_id, row.name))
        )

    return frozenset(n.id for n in view.nodes if all(has_copy(n.id, row) for row in awaited))


def _list_awaited(view: View, service: Service) -> list[BackupSet]:
    return [
        row
        for row in view.table(BackupSet).find("is_awaited", True)
        if any(user.service_id == service.id for user in row.users)
        or (
            row.name in volumes_on_nodes(service.spec.task)
            and row.collection == ownership_of(service.spec.task).collection
        )
    ]


def move_backup_set(
    tx: Transaction, name: str, created_at: float | None, source: NodeID, destination: NodeID
) -> None:
    """Let the backups of a volume follow it to another node; `created_at` may be unknown."""
    node, sets = tx.nodes.get(destination), tx.table(BackupSet)
    for row in list(sets.find("volume", (source, name))):
        if node is None or not (
            row.volume_created_at == created_at or (created_at is None and row.is_present)
        ):
            continue
        for other in list(sets.find("volume", (destination, name))):
            is_twin = other.id != row.id and other.volume_created_at == row.volume_created_at
            if is_twin and not other.entries:
                tx.delete(BackupSet, other.id)  # That node has reported its copy meanwhile.
        tx.update(replace(row, node_id=destination, node_name=node.name, is_present=True))
