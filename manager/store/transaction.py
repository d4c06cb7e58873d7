"""A transaction: reads and changes of one state, collected until they become one log entry.

A transaction works on immutable tables, so a transaction that is not proposed has changed nothing.
If it changes an object several times, the entry and the events hold only what the object was before
the transaction and what it is afterwards. This module does no I/O.
"""

from __future__ import annotations

from typing import Any

import msgspec

from manager.store.codec import encode_entry, encode_operation
from manager.store.levels import check_storable
from manager.store.tables import TableSpec, TableView, View, table_position
from manager.store.watch import Change, Created, Deleted, Updated
from proto.errors import ConflictError, NameConflictError, NotFoundError, SequenceConflictError
from proto.levels import FEATURE_LEVEL
from proto.objects import Cluster, Object, ObservedObject

_Key = tuple[int, str]

# Source: swarmkit manager/state/store/memory.go (MaxChangesPerTransaction, MaxTransactionBytes).
TRANSACTION_CHANGES_MAX = 200
TRANSACTION_BYTES_MAX = 3 * 512 * 1024
LARGE_TRANSACTION_BYTES_MAX = 48 * 1024 * 1024
"""The limit after `Transaction.allow_parts`. The log takes 64 MiB that are not committed yet."""


class Savepoint(msgspec.Struct, frozen=True):
    """What a transaction had done at one moment, so that it can go back to that."""

    tables: tuple[TableView[Any], ...]
    step_count: int
    operation_bytes: int


class Transaction(View):
    """A view of the state that can be changed, and that shows its own changes.

    Take a table from the transaction each time that it is read (`tx.tasks`): a table that was kept
    in a variable does not show later changes. For the same reason rows may be changed while a loop
    iterates over them.

    Attributes:
        now: the transaction's time, seconds since the epoch.
        base: the version of the state that it runs on; `version` is that of the state it leads to.
        bytes_max: the limit of its size in the log.
    """

    __slots__ = (
        *("_before", "_level", "_operation_bytes", "_operations", "_steps"),
        *("base", "bytes_max", "now"),
    )

    def __init__(self, view: View, now: float) -> None:
        super().__init__(view.version + 1, view.tables, view.caller)
        self.base = view.version
        self.now = now
        self.bytes_max = TRANSACTION_BYTES_MAX
        self._level = view.feature_level
        self._before: dict[_Key, Any] = {}
        self._operations: dict[_Key, bytes] = {}
        self._operation_bytes = 0
        # Each change with its operation, from which `roll_back` finds those before a savepoint.
        self._steps: list[tuple[_Key, bytes]] = []

    @property
    def change_count(self) -> int:
        """How many objects the transaction adds, changes or removes."""
        return len(self._operations)

    @property
    def byte_count(self) -> int:
        """About how many bytes the entry will have."""
        return self._operation_bytes

    def allow_parts(self) -> None:
        """Let the transaction take several log entries."""
        self.bytes_max = LARGE_TRANSACTION_BYTES_MAX

    def create[T: Object](self, row: T) -> T:
        """Add an object, and return it with its version and times.

        Raises:
            ConflictError: there is an object with this ID already.
            NameConflictError: another object has a name that must be unique.
        """
        position = table_position(type(row))
        table = self._tables[position]
        if row.id in table:
            raise ConflictError(f"{table.spec.noun} {row.id} already exists")
        created = msgspec.structs.replace(
            row, version=self.version, created_at=self.now, updated_at=self.now
        )
        if isinstance(created, ObservedObject):
            created = msgspec.structs.replace(created, asked_version=self.version)
        _check_unique(table, created)
        self._put(position, None, created)
        return created

    def begin_at(self, version: int, cluster: Cluster) -> None:
        """Begin an empty store at `version`, with the row of a cluster that is being restored."""
        assert self.base == 0
        assert not self._operations
        self.version = version
        self.restore(msgspec.structs.replace(cluster, version=version, asked_version=version))

    def restore(self, row: Object) -> None:
        """Add an object of a backup, which keeps its version and its times."""
        self._put(table_position(type(row)), None, row)
        self.allow_parts()  # The revision of a stack may be larger than an entry.

    def update[T: Object](
        self, row: T, *, is_asked_for: bool = False, is_amendment: bool = False
    ) -> T:
        """Replace the object with the same ID, and return the new one with its version and times.

        An object that equals the stored one changes nothing and keeps its version, unless a user
        asked for the update (`is_asked_for`).

        After an update that a user asked for, or that changed the spec, a client that read the
        object earlier must read it again before it may update it: `asked_version` says since when.
        That is not so for an amendment, which the leader also makes to the client's next spec.

        Raises:
            NotFoundError: there is no object with this ID.
            SequenceConflictError: the object was changed since the caller read it: the version of
                `row` is not that of the stored object.
            NameConflictError: another object has a name that must be unique.
        """
        position = table_position(type(row))
        table = self._tables[position]
        old = table.get(row.id)
        if old is None:
            raise NotFoundError(table.spec.noun, row.id)
        if old.version != row.version:
            raise SequenceConflictError(table.spec.noun, row.id, row.version, old.version)
        if row == old and not is_asked_for:
            return row
        updated = msgspec.structs.replace(
            row, version=self.version, created_at=old.created_at, updated_at=self.now
        )
        if (
            isinstance(updated, ObservedObject)
            and not is_amendment
            and (is_asked_for or updated.spec != old.spec)
        ):
            updated = msgspec.structs.replace(updated, asked_version=self.version)
        _check_unique(table, updated)
        self._put(position, old, updated)
        return updated

    def delete(self, kind: type[Object] | str, row_id: str) -> None:
        """Remove an object; `kind` is its type or its table's name.

        Raises:
            NotFoundError: there is no object with this ID.
        """
        position = table_position(kind)
        table = self._tables[position]
        old = table.get(row_id)
        if old is None:
            raise NotFoundError(table.spec.noun, row_id)
        self._put(position, old, None)

    def _put(self, position: int, old: Any, new: Any) -> None:
        """Replace `old` by `new` in a table; None stands for an object that does not exist.

        The operation for the log goes from what the object was before the transaction to `new`. It
        is encoded first, because that may raise an error, and then nothing may have been changed.
        """
        if self._level < FEATURE_LEVEL and new is not None:
            # A transaction that raises the level may use it, to convert what is stored.
            check_storable(new, (new if isinstance(new, Cluster) else self).feature_level)
        row_id = old.id if new is None else new.id
        key = (position, row_id)
        before = self._before.get(key, old)
        gone = before is None and new is None
        operation = b"" if gone else encode_operation(position, before, new)
        table = self._tables[position]
        table = table.without_row(row_id) if new is None else table.with_row(new)
        self._before.setdefault(key, old)
        self._operation_bytes += len(operation) - len(self._operations.pop(key, b""))
        self._steps.append((key, operation))
        if not gone:
            self._operations[key] = operation
        self._tables = (*self._tables[:position], table, *self._tables[position + 1 :])

    def savepoint(self) -> Savepoint:
        """Return what the transaction has done so far, for `roll_back`."""
        return Savepoint(self._tables, len(self._steps), self._operation_bytes)

    def roll_back(self, savepoint: Savepoint) -> None:
        """Undo all changes made since the savepoint."""
        self._tables = savepoint.tables
        del self._steps[savepoint.step_count :]
        self._operations = {}
        for key, operation in self._steps:
            self._operations.pop(key, None)
            if operation:
                self._operations[key] = operation
        self._operation_bytes = savepoint.operation_bytes

    def to_view(self) -> View:
        """Return the state that this transaction leads to."""
        return View(self.version, self._tables)

    def to_entry(self) -> bytes:
        """Return the log entry."""
        return encode_entry(self.base, self.now, self._operations.values(), self.feature_level)

    def to_changes(self) -> tuple[Change, ...]:
        """Return the changes for watchers, one for each object that differs."""
        changes: list[Change] = []
        for position, row_id in self._operations:
            old = self._before[position, row_id]
            new = self._tables[position].get(row_id)
            if old is None:
                assert new is not None
                changes.append(Created(new=new))
            elif new is None:
                changes.append(Deleted(old=old))
            else:
                changes.append(Updated(old=old, new=new))
        return tuple(changes)


def _check_unique[T: Object](table: TableView[T], row: T) -> None:
    """Raise `NameConflictError` if another row has one of this row's unique keys."""
    spec: TableSpec[T] = table.spec
    for index in spec.indexes:
        if index.unique_name is not None:
            for key in index.keys(row):
                if any(row_id != row.id for row_id in table.find_ids(index.name, key)):
                    raise NameConflictError(spec.noun, index.unique_name(row))
