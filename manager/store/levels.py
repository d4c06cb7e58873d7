"""Keeps objects out of the store that some manager of the cluster could not read. Pure.

A new field may be written as long as it has its default: an older manager drops it, and a newer one
puts the default back. `proto/levels.py` lists the additions.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from enum import Enum
from functools import cache
from typing import Any, get_args

import msgspec

from proto.errors import PreconditionError
from proto.ids import NodeID
from proto.levels import ADDITIONS, FEATURE_LEVEL
from proto.objects import Node, NodeRole, Object


def check_storable(row: Object, level: int) -> None:
    """Reject an object that a state of some level cannot hold.

    Raises:
        PreconditionError: the object needs the present level.
    """
    if level < FEATURE_LEVEL and (newer := _list_additions(type(row))):
        for name in filter(newer.__contains__, _used_names(row)):
            raise PreconditionError(
                f"{name} requires feature level {FEATURE_LEVEL}, but the cluster has level "
                f"{level}: finish the upgrade first; swarm doctor lists the nodes that need it"
            )


def list_old_managers(nodes: Iterable[Node], has_session: Callable[[NodeID], bool]) -> list[Node]:
    """Return the managers that keep the cluster at the previous level, sorted by name.

    A manager without a session is one of them, since it may come back with an older version.
    """
    old = (
        node
        for node in nodes
        if NodeRole.MANAGER in {node.role, node.spec.role}
        if node.description.engine.feature_level < FEATURE_LEVEL or not has_session(node.id)
    )
    return sorted(old, key=lambda node: (node.name, node.id))


def types_in(kind: Any) -> set[type]:
    """Return the structs and enumerations that a type consists of, itself included."""
    if isinstance(kind, type) and issubclass(kind, Enum):
        return {kind}
    if isinstance(kind, type) and issubclass(kind, msgspec.Struct):
        return {kind, *(one for field in _fields(kind) for one in types_in(field.type))}
    return {one for part in get_args(kind) for one in types_in(part)}


@cache
def _fields(kind: type) -> tuple[msgspec.structs.FieldInfo, ...]:
    return msgspec.structs.fields(kind)


@cache
def _list_additions(kind: type) -> frozenset[str]:
    """Return what the present level adds to the objects of one table."""
    names = {part.__name__ for part in types_in(kind)}
    return frozenset(name for name in ADDITIONS if name.partition(".")[0] in names)


def _used_names(value: object) -> Iterator[str]:
    """Name the structs and enumerated values in a value, and the fields that were set."""
    name = type(value).__name__
    match value:
        case Enum():
            yield f"{name}.{value.name}"
        case msgspec.Struct():
            yield name
            for field in _fields(type(value)):
                factory, found = field.default_factory, getattr(value, field.name)
                if found != (factory() if callable(factory) else field.default):
                    yield f"{name}.{field.name}"
                    yield from _used_names(found)
        case Mapping():
            yield from _used_names(tuple(value.items()))
        case tuple():
            for item in value:
                yield from _used_names(item)
        case _:
            pass
