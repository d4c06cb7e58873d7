"""Keeps objects out of the store that some manager of the cluster could not read. Pure.

A new field may be written as long as it has its default: an older manager drops it, and a newer one
puts the default back. `proto/levels.py` says what each level adds.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from enum import Enum
from functools import cache
from typing import Any, TypeVar, get_args

import msgspec

from proto.errors import PreconditionError
from proto.ids import NodeID
from proto.levels import LEVELS, level_needed
from proto.objects import Node, NodeRole, NodeState, Object, Service, Task

_Row = TypeVar("_Row", bound=Object)


def check_storable(row: Object, level: int) -> None:
    """Refuse an object that uses what a level above `level` adds.

    Raises:
        PreconditionError: the object needs a higher level.
    """
    newer = _additions(type(row), level)
    if not newer:
        return
    for name in _used_names(row):
        if name in newer:
            raise PreconditionError(
                f"{name} requires feature level {newer[name]}, but the cluster has level {level}: "
                "finish the upgrade first; swarm doctor lists the nodes that still need it"
            )


def drop_causes(row: _Row) -> _Row:
    """Return a row as it is stored below `CAUSES_LEVEL`, where its messages stand for them."""
    replace = msgspec.structs.replace
    if isinstance(row, Task):
        status = replace(row.status, wait=None, failure=None, closed_ports=(), image_volumes=None)
        return replace(row, status=replace(status, is_failing_checks=False), stop_reason=None)
    if isinstance(row, Service) and row.update_status is not None:
        return replace(row, update_status=replace(row.update_status, report=None))
    if isinstance(row, Node):
        return replace(row, status=replace(row.status, departure=None))
    return row


def holding_back(
    nodes: Iterable[Node], level: int, has_session: Callable[[NodeID], bool]
) -> list[Node]:
    """Return the nodes that the cluster waits for before it rises to `level`, sorted by name.

    A manager without a session is one of them, since it may come back with an older version. A
    worker that is down is not: if it comes back too old, it is refused, and nothing is lost.
    """

    def holds(node: Node) -> bool:
        is_manager = NodeRole.MANAGER in {node.role, node.spec.role}
        is_old = node.description.engine.feature_level < level_needed(level, is_manager=is_manager)
        if is_manager:
            return is_old or not has_session(node.id)
        return is_old and node.status.state is not NodeState.DOWN

    return sorted(filter(holds, nodes), key=lambda node: (node.name, node.id))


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
def _additions(kind: type, level: int) -> Mapping[str, int]:
    """Return what levels above `level` add to the objects of one table, each with its level."""
    names = {one.__name__ for one in types_in(kind)}
    return {
        name: number
        for number, later in LEVELS.items()
        for name in later.additions
        if number > level and name.partition(".")[0] in names
    }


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
