"""Applies a table of rules to a spec. Pure.

On an update, a value or an entry that the former spec had is not checked, and a list may keep its
length. So a spec that was stored before a rule existed can still be scaled and changed.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from functools import cache
from itertools import groupby
from typing import Any, NamedTuple

import msgspec

from proto.errors import InvalidError
from proto.validation.texts import check_plain

ENTRIES_MAX = 500_000
"""Of any list or map. The limits on the size of a spec or a request usually apply first."""

Rule = Callable[[Any], object]
"""Raises an `InvalidError` for a value, an item of a list, or a (key, value) pair of a map."""


class Field(NamedTuple):
    """A text, list or map of a spec.

    Attributes:
        name: its path in the Engine API.
        attribute: its path in the struct, with dots.
        rule: checks each entry; by default only that no text has a NUL.
        entries_max: the limit of a list or map.
    """

    name: str
    attribute: str
    rule: Rule | None = None
    entries_max: int = ENTRIES_MAX


def check_fields(table: Iterable[Field], spec: object, former: object = None) -> None:
    """Check the fields of `spec` that differ from those of `former`.

    Raises:
        InvalidError: the message names the field.
    """
    for field, value, known in _list_changed(table, spec, former):
        entries, known_entries = _entries(value), _entries(known) if known else ()
        if len(entries) > max(field.entries_max, len(known_entries)):
            raise InvalidError(
                f"{field.name} has {len(entries)} entries: the limit is {field.entries_max}"
            )
        unchanged = set(map(_key, known_entries))
        try:
            for entry in entries:
                if not unchanged or _key(entry) not in unchanged:
                    _check_texts(entry)
                    if field.rule is not None:
                        field.rule(entry)
        except InvalidError as error:
            raise InvalidError(f"invalid {field.name}: {error.message}") from None


def _list_changed(
    table: Iterable[Field], spec: object, former: object
) -> Iterator[tuple[Field, object, object]]:
    """Yield the fields that are set and changed, with their new and former values."""
    for path, fields in _group_by_parent(tuple(table)):
        parent, former_parent = _value_of(spec, path), _value_of(former, path)
        if parent is None or parent == former_parent:
            continue
        for name, field in fields:
            if value := getattr(parent, name):
                known = None if former_parent is None else getattr(former_parent, name)
                if value != known:
                    yield field, value, known


@cache
def _group_by_parent(
    table: tuple[Field, ...],
) -> list[tuple[tuple[str, ...], list[tuple[str, Field]]]]:
    """Group adjacent fields by the path of their struct, each with its name in that struct."""
    groups = groupby(table, lambda field: tuple(field.attribute.split(".")[:-1]))
    return [
        (path, [(field.attribute.rpartition(".")[2], field) for field in fields])
        for path, fields in groups
    ]


def _value_of(spec: object, path: tuple[str, ...]) -> object:
    for name in path:
        if spec is None:
            break
        spec = getattr(spec, name)
    return spec


def _entries(value: object) -> Collection[object]:
    if isinstance(value, str):
        return (value,)
    if isinstance(value, Mapping):
        return value.items()
    return value if isinstance(value, tuple | list) else (value,)


def _key(entry: object) -> bytes:
    return msgspec.msgpack.encode(entry, order="deterministic")


def _check_texts(value: object) -> None:
    """Check all texts in a value, and the lengths of the lists and maps within it."""
    if isinstance(value, str):
        check_plain(value)
    elif isinstance(value, msgspec.Struct):
        for field in msgspec.structs.astuple(value):
            if not field or isinstance(field, int):
                continue
            if isinstance(field, str):
                check_plain(field)
            else:
                _check_texts(field)
    elif isinstance(value, Mapping | tuple | list):
        if len(value) > ENTRIES_MAX:
            raise InvalidError(f"a part has {len(value)} entries: the limit is {ENTRIES_MAX}")
        for entry in _entries(value):
            _check_texts(entry)
