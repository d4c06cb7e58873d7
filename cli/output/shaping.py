"""Adds the fields to the Engine's JSON that it leaves out because they are empty. Pure.

In Docker's client `{{.Spec.Labels}}` of an object without labels is an empty map, because Go
decodes JSON into structs, which always have all fields. Here a shape lists the fields of an object.
`shaped` adds the missing fields with empty values, so that templates work as in Docker's client.
`original` returns the JSON as the Engine sent it, which `{{json .}}` prints. `None` stands for a
pointer: a template can test whether it has a value, but a field behind it is an error, as in Go.
"""

from __future__ import annotations

from collections.abc import Mapping

from gotext.template import Struct


class Pointer:
    """The shape of an object that may be missing."""

    def __init__(self, shape: Mapping[str, object]) -> None:
        """Make the pointer. `shape` is the shape of the object if it is there."""
        self.shape = shape


class ListOf:
    """The shape of a list whose items all have the same shape."""

    def __init__(self, shape: Mapping[str, object]) -> None:
        """Make the list's shape from that of an item."""
        self.shape = shape


class Shaped(Struct):
    """An object with all the fields of its shape."""

    def __init__(self, fields: Mapping[str, object], original: object) -> None:
        """Make the object. `original` is the object as the Engine sent it."""
        super().__init__(fields)
        self.original = original


class Absent(list[object]):
    """An empty list that the Engine left out. In JSON it is `null`."""


def shaped(value: object, shape: object) -> object:
    """Return a value with all the fields of its shape. Fields that the shape lacks stay as is."""
    if isinstance(shape, Pointer):
        return None if value is None else shaped(value, shape.shape)
    if isinstance(shape, ListOf):
        if not isinstance(value, list):
            return Absent()
        return [shaped(item, shape.shape) for item in value]
    if isinstance(shape, Mapping) and shape:
        given = value if isinstance(value, Mapping) else {}
        fields = {name: shaped(given.get(name), inner) for name, inner in shape.items()}
        extra = {name: item for name, item in given.items() if name not in shape}
        # In Docker's structs the field `Id` has the name `ID`, and its client takes both.
        alias = {"ID": given["Id"]} if "Id" in given else {}
        return Shaped({**alias, **fields, **extra}, given)
    if value is None:
        return Absent() if isinstance(shape, tuple) else shape
    return value


def original(value: object) -> object:
    """Return a value as the Engine sent it."""
    if isinstance(value, (Shaped, Absent)):
        return value.original if isinstance(value, Shaped) else None
    return [original(item) for item in value] if isinstance(value, list) else value
