"""Encodes transactions and snapshots as bytes, and decodes them.

An entry of the log is one format byte and a msgpack array: the version of the state that the
transaction ran on, the transaction's time, and its operations. A creation holds the whole object,
an update only the changed fields, by their position in the struct, and a removal the object's ID.
An updated object takes its `version` and `updated_at` from the entry, so they are not written with
it. A snapshot is a list of chunks, encoded in the same manner. All functions here are pure.

The format byte is the cluster's feature level (`proto/levels.py`), so a version of swarmd refuses
what it could read only in part. Below that level a newer version writes its appended fields only
with their defaults, and an older one ignores them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

import msgspec

from manager.store.tables import TABLES, TableSpec
from proto.errors import CorruptError, InvalidError
from proto.levels import FIRST_LEVEL, check_readable
from proto.objects import Cluster, Object

_CREATE, _UPDATE, _DELETE = 0, 1, 2
_OPERATIONS = 4  # a tag is table number x 4 + operation: one byte for up to 31 tables
_STAMPED = frozenset({"id", "version", "updated_at"})

_encoder = msgspec.msgpack.Encoder()
_entry_decoder = msgspec.msgpack.Decoder(tuple[int, float, list[msgspec.Raw]])
_parts_decoder = msgspec.msgpack.Decoder(list[msgspec.Raw])
_tag_decoder = msgspec.msgpack.Decoder(int)
_id_decoder = msgspec.msgpack.Decoder(str)
_fields_decoder = msgspec.msgpack.Decoder(dict[int, msgspec.Raw])
_chunk_decoder = msgspec.msgpack.Decoder(tuple[int, list[msgspec.Raw]])


class RowCreation(msgspec.Struct, frozen=True, gc=False):
    """An operation that adds an object."""

    position: int
    row: Any


class RowChange(msgspec.Struct, frozen=True, gc=False):
    """An operation that changes fields of an object, given by name."""

    position: int
    row_id: str
    fields: dict[str, Any]


class RowRemoval(msgspec.Struct, frozen=True, gc=False):
    """An operation that removes an object."""

    position: int
    row_id: str


Operation = RowCreation | RowChange | RowRemoval


class DecodedEntry(msgspec.Struct, frozen=True, gc=False):
    """A transaction as read from the log.

    Attributes:
        base: the version of the state that it ran on, the only one that it applies to.
        now: its time, in seconds since the epoch.
        operations: in the order in which they are applied.
    """

    base: int
    now: float
    operations: tuple[Operation, ...]

    @property
    def version(self) -> int:
        """The version of the state that the entry leads to.

        It is the next one, except that the first entry of a restored cluster begins at the version
        of the cluster's row (`Transaction.begin_at`).
        """
        if self.base == 0 and self.operations:
            first = self.operations[0]
            if isinstance(first, RowCreation) and isinstance(first.row, Cluster):
                return max(first.row.version, 1)
        return self.base + 1


class _Field(msgspec.Struct, frozen=True):
    number: int
    name: str
    decode: Callable[[msgspec.Raw], Any]


class _Kind(msgspec.Struct, frozen=True):
    """How the objects of one table are decoded; computed once, when the module is loaded."""

    decode: Callable[[msgspec.Raw], Any]
    fields: tuple[_Field, ...]
    by_number: dict[int, _Field]


def _kind_of(spec: TableSpec[Any]) -> _Kind:
    fields = tuple(
        _Field(number, field.name, msgspec.msgpack.Decoder(field.type).decode)
        for number, field in enumerate(msgspec.structs.fields(spec.kind))
        if field.name not in _STAMPED
    )
    by_number = {field.number: field for field in fields}
    return _Kind(msgspec.msgpack.Decoder(spec.kind).decode, fields, by_number)


_KINDS = tuple(_kind_of(spec) for spec in TABLES)
_POSITIONS = {spec.number: position for position, spec in enumerate(TABLES)}


def encode_operation(position: int, old: Object | None, new: Object | None) -> bytes:
    """Encode the operation that turns the object `old` into `new`, in the table at `position`.

    Without `old` it is a creation, without `new` a removal. The bytes are decoded again and
    compared, so that an object that could not be restored (a list where a tuple belongs, a number
    too large) never reaches the log.

    Raises:
        InvalidError: the object cannot be stored.
    """
    spec = TABLES[position]
    tag = spec.number * _OPERATIONS
    if new is None:
        assert old is not None
        return _encoder.encode((tag + _DELETE, old.id))
    try:
        if old is None:
            data = _encoder.encode((tag + _CREATE, new))
        else:
            changes = {
                field.number: value
                for field in _KINDS[position].fields
                if (value := getattr(new, field.name)) != getattr(old, field.name)
            }
            data = _encoder.encode((tag + _UPDATE, old.id, changes))
        restored = apply_operation(
            decode_operation(data), old, version=new.version, now=new.updated_at
        )
    except (msgspec.MsgspecError, OverflowError, TypeError, UnicodeError) as error:
        raise InvalidError(f"{spec.noun} {new.id} cannot be stored: {error}") from error
    if restored != new:
        raise InvalidError(
            f"{spec.noun} {new.id} cannot be stored: it does not survive encoding unchanged"
        )
    return data


def decode_operation(data: bytes | msgspec.Raw) -> Operation:
    """Decode what `encode_operation` returned.

    Raises:
        CorruptError: this version of swarmd does not know the table.
    """
    parts = _parts_decoder.decode(data)
    number, operation = divmod(_tag_decoder.decode(parts[0]), _OPERATIONS)
    position = _POSITIONS.get(number)
    if position is None:
        raise CorruptError("log", 0, f"table {number} is unknown to this version of swarmd")
    kind = _KINDS[position]
    if operation == _CREATE:
        return RowCreation(position, kind.decode(parts[1]))
    row_id = _id_decoder.decode(parts[1])
    if operation == _DELETE:
        return RowRemoval(position, row_id)
    fields = {
        field.name: field.decode(raw)
        for number, raw in _fields_decoder.decode(parts[2]).items()
        if (field := kind.by_number.get(number)) is not None
    }
    return RowChange(position, row_id, fields)


def apply_operation(operation: Operation, old: Any, *, version: int, now: float) -> Any:
    """Return the object `old` after an operation; None after a removal."""
    match operation:
        case RowCreation(row=row):
            return row
        case RowChange(fields=fields):
            return msgspec.structs.replace(old, version=version, updated_at=now, **fields)
        case RowRemoval():
            return None


def encode_entry(
    base: int, now: float, operations: Iterable[bytes], level: int = FIRST_LEVEL
) -> bytes:
    """Encode a transaction that ran on the state of version `base`, at the time `now`."""
    body = _encoder.encode((base, now, [msgspec.Raw(data) for data in operations]))
    return bytes((level,)) + body


def decode_entry(data: bytes, index: int) -> DecodedEntry:
    """Decode a transaction; `index` is its index in the log, for the error message.

    Raises:
        CorruptError: the entry is damaged.
        PreconditionError: this version does not know its feature level.
    """
    if not data or data[0] < FIRST_LEVEL:
        raise CorruptError("log", 0, f"entry {index} has an unknown format")
    check_readable("the cluster's state", data[0])
    try:
        base, now, raws = _entry_decoder.decode(memoryview(data)[1:])
        return DecodedEntry(base, now, tuple(decode_operation(raw) for raw in raws))
    except (msgspec.MsgspecError, IndexError) as error:
        raise CorruptError("log", 0, f"entry {index} cannot be read: {error}") from error


class SnapshotHeader(msgspec.Struct, frozen=True, array_like=True):
    """A snapshot's first chunk, by which a reader finds out whether others are missing.

    Attributes:
        version: the version of the state.
        counts: how many objects each table has, by the table's number.
    """

    version: int
    counts: dict[int, int]


_header_decoder = msgspec.msgpack.Decoder(SnapshotHeader)


def encode_header(header: SnapshotHeader, level: int) -> bytes:
    """Encode a snapshot's first chunk."""
    return bytes((level,)) + _encoder.encode(header)


def decode_header(data: bytes) -> SnapshotHeader:
    """Decode a snapshot's first chunk.

    Raises:
        CorruptError: the chunk is damaged.
        PreconditionError: this version does not know its feature level.
    """
    if not data or data[0] < FIRST_LEVEL:
        raise CorruptError("snapshot", 0, "it has an unknown format")
    check_readable("the cluster's state", data[0])
    try:
        return _header_decoder.decode(memoryview(data)[1:])
    except msgspec.MsgspecError as error:
        raise CorruptError("snapshot", 0, f"its header cannot be read: {error}") from error


def encode_rows(position: int, rows: list[Any]) -> bytes:
    """Encode a chunk of a snapshot: objects of one table."""
    return _encoder.encode((TABLES[position].number, rows))


def decode_rows(data: bytes, offset: int) -> tuple[int, list[Any]]:
    """Decode a chunk of a snapshot into its table's position in `TABLES` and the objects.

    Args:
        data: the chunk.
        offset: where the chunk begins in the snapshot, in bytes, for the error message.

    Raises:
        CorruptError: the chunk is damaged, or this version of swarmd does not know the table.
    """
    try:
        number, raws = _chunk_decoder.decode(data)
        position = _POSITIONS.get(number)
        if position is None:
            reason = f"table {number} is unknown to this version of swarmd"
            raise CorruptError("snapshot", offset, reason)
        decode = _KINDS[position].decode
        return position, [decode(raw) for raw in raws]
    except msgspec.MsgspecError as error:
        raise CorruptError("snapshot", offset, f"a chunk cannot be read: {error}") from error
