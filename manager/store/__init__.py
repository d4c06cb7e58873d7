"""The replicated store: typed tables with indexes, transactions, watches, snapshots."""

from typing import TYPE_CHECKING

from manager.store.tables import TableView, View
from manager.store.watch import Change, Created, Deleted, Event, Resync, Updated, Watch
from proto.late import LateName, export_late

# A worker never loads these.
if TYPE_CHECKING:
    import manager.store.log
    import manager.store.store
    import manager.store.transaction
    from manager.store.log import LogEntry, ReplicatedLog
    from manager.store.store import Store
    from manager.store.transaction import (
        TRANSACTION_BYTES_MAX,
        TRANSACTION_CHANGES_MAX,
        Transaction,
    )
else:
    manager = LateName("manager")

_LATE = (
    manager.store.log.LogEntry,
    manager.store.log.ReplicatedLog,
    manager.store.store.Store,
    manager.store.transaction.TRANSACTION_BYTES_MAX,
    manager.store.transaction.TRANSACTION_CHANGES_MAX,
    manager.store.transaction.Transaction,
)
if not TYPE_CHECKING:  # Otherwise mypy would accept any name from this package.
    __getattr__ = export_late(__name__, _LATE)

__all__ = [
    "TRANSACTION_BYTES_MAX",
    "TRANSACTION_CHANGES_MAX",
    "Change",
    "Created",
    "Deleted",
    "Event",
    "LogEntry",
    "ReplicatedLog",
    "Resync",
    "Store",
    "TableView",
    "Transaction",
    "Updated",
    "View",
    "Watch",
]
