"""Applies an entry that another manager proposed, as leader, to the state kept here. Pure.

`manager.store.snapshot.Restorer` does the same for all entries at once when a manager starts. Here
it is one entry, applied to the immutable tables, and watchers are given its changes.
"""

from __future__ import annotations

from typing import Any

from manager.store.codec import DecodedEntry, RowCreation, RowRemoval, apply_operation
from manager.store.tables import TableView, View
from manager.store.watch import Change, Created, Deleted, Updated
from proto.errors import CorruptError


def apply_entry(view: View, entry: DecodedEntry) -> tuple[View, tuple[Change, ...]] | None:
    """Return the state after an entry, and the changes; None if the entry is void.

    An entry is void if the state that its transaction ran on never came to be.

    Raises:
        CorruptError: the entry changes an object that does not exist.
    """
    if entry.base != view.version:
        return None
    version = entry.version
    tables: list[TableView[Any]] = list(view.tables)
    changes: list[Change] = []
    for operation in entry.operations:
        table = tables[operation.position]
        if isinstance(operation, RowCreation):
            tables[operation.position] = table.with_row(operation.row)
            changes.append(Created(new=operation.row))
            continue
        old = table.get(operation.row_id)
        if old is None:
            reason = f"transaction {version} changes {operation.row_id}, which does not exist"
            raise CorruptError("log", 0, reason)
        if isinstance(operation, RowRemoval):
            tables[operation.position] = table.without_row(operation.row_id)
            changes.append(Deleted(old=old))
            continue
        new = apply_operation(operation, old, version=version, now=entry.now)
        tables[operation.position] = table.with_row(new)
        changes.append(Updated(old=old, new=new))
    return View(version, tuple(tables)), tuple(changes)
