"""The replicated store: typed tables with indexes, transactions, watches, snapshots."""

from typing import TYPE_CHECKING

from manager.store.tables import TableView, View
from manager.store.watch import Change, Created, Deleted, Event, Resync, Updated, Watch
from proto.lazy import lazy_exports

# A worker never loads these.
if TYPE_CHECKING:
    from manager.store.log import LogEntry, ReplicatedLog
    from manager.store.store import Store
    from manager.store.transaction import (
        TRANSACTION_BYTES_MAX,
        TRANSACTION_CHANGES_MAX,
        Transaction,
    )
else:
    __getattr__ = lazy_exports(
        __name__,
        {
            "log": ("LogEntry", "ReplicatedLog"),
            "store": ("Store",),
            "transaction": ("TRANSACTION_BYTES_MAX", "TRANSACTION_CHANGES_MAX", "Transaction"),
        },
    )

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
