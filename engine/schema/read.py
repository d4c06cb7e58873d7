"""Checks the JSON of requests and converts it to domain structs. Pure.

As in Go, names may be in upper or lower case (docker-py needs this: `{"replicated": {"Replicas":
2}}`), `null` means that a member is absent, and unknown members are ignored.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from functools import cache, partial
from typing import Annotated, Any, Literal, NamedTuple, get_args, get_origin, override

import msgspec
from msgspec import structs

from engine.schema.exceptions import BESIDES, CHECKS, FORMS, Given
from engine.schema.members import JsonMember, is_enumeration, is_struct, members_of
from engine.schema.words import choices, word_of
from proto.objects import PortConfig
from proto.objects.notes import Rule
from proto.parsing.address import PORT_MAX

Read = Callable[[Any], Any]

_TEXT = frozenset({str})
_CAPITAL = re.compile(r"(?<=[a-z])(?=[A-Z])")


class Partly(NamedTuple):
    """An annotation: the field holds a dict of only those fields of a struct that were sent."""

    struct: type[msgspec.Struct]


class WrongError(Exception):
    """A value has the wrong type or is out of bounds.

    Each caller on the way out adds its part to `path`.
    """

    def __init__(self, reason: str, path: str = "") -> None:
        """Keep the reason and the path of the value."""
        super().__init__(reason)
        self.reason = reason
        self.path = path

    @override
    def __str__(self) -> str:
        where = f" - at `${self.path}`" if self.path else ""
        return f"the request body is not valid: {self.reason}{where}"


class UnknownWordError(WrongError):
    """A word is not one of those that are allowed."""

    def __init__(self, noun: str, reason: str) -> None:
        """Keep the reason, and what the word stands for ("" means that the path names it)."""
        super().__init__(reason)
        self.noun = noun

    @override
    def __str__(self) -> str:
        return f"invalid {self.noun or self.path.removeprefix('.')} {self.reason}"


def read[S: msgspec.Struct](struct: type[S], value: Any) -> S:
    """Convert decoded JSON to a struct.

    Raises:
        WrongError: a member has the wrong type or is out of bounds.
        InvalidError: a member asks for something that is not supported.
        RecursionError: the JSON is nested too deeply.
    """
    return struct(**read_fields(struct, value))


class _Place(NamedTuple):
    """What a name in JSON leads to: a field, or an object that contains further fields."""

    name: str
    field: str
    read: Read
    is_unsaid_if_empty: bool = False
    inner: dict[str, _Place] | None = None


class _Plan(NamedTuple):
    """How a struct is read: what each name leads to, by exact name and by name in lower case."""

    places: dict[str, _Place]
    required: tuple[tuple[str, str], ...]
    check: Callable[[Given, Mapping[str, Any]], None] | None


@cache
def _plan_of(struct: type[msgspec.Struct]) -> _Plan:
    besides = [
        JsonMember(field=path, path=tuple(path.split(".")), kind=kind)
        for path, kind in BESIDES.get(struct, {}).items()
    ]
    members = [*members_of(struct), *besides]
    places: dict[str, _Place] = {}
    for member in members:
        level = places
        for name in member.path[:-1]:
            inner = level[name].inner if name in level else {}
            assert inner is not None, f"{name} of {struct} is a field and an object"
            level[name] = level[name.lower()] = _Place(name, "", _without_nulls, inner=inner)
            level = inner
        if member.path:
            name = member.path[-1]
            unsaid = Rule.ZERO_IS_UNSAID in member.notes
            place = _Place(name, member.field, _reader_of(struct, member), unsaid)
            level[name] = level[name.lower()] = place
    required = tuple((one.field, one.path[-1]) for one in members if one.is_required and one.path)
    return _Plan(places, required, CHECKS.get(struct))


def read_fields(struct: type[msgspec.Struct], value: Any) -> Given:
    """Return only those fields of a struct that decoded JSON contains; see `read`."""
    plan = _plan_of(struct)
    given: Given = {}
    _fill(given, plan.places, value)
    for field, name in plan.required:
        if field not in given:
            raise WrongError(f"Object missing required field `{name}`")
    if plan.check is not None:
        plan.check(given, value)
    return given


def _fill(given: Given, places: Mapping[str, _Place], value: Any) -> None:
    """Read the members of an object, and add the values of their fields to `given`."""
    sent = value if type(value) is dict else _converted(dict, value)
    for key, item in sent.items():
        place = places.get(key) or places.get(key.lower())
        if place is None:
            # Unknown members must not be nested too deeply either.
            _without_nulls(item)
            continue
        name = place.name
        if item is None or (key != name and name in sent):
            continue
        try:
            if place.inner is not None:
                _fill(given, place.inner, item)
                continue
            found = place.read(item)
        except WrongError as error:
            error.path = f".{name}{error.path}"
            raise
        if found is not None and (found or not place.is_unsaid_if_empty):
            given[place.field] = found


def _reader_of(struct: type[msgspec.Struct], member: JsonMember) -> Read:
    for note in member.notes:
        if isinstance(note, Partly):
            return partial(read_fields, note.struct)
    form = FORMS.get((struct, member.field))
    if form is None:
        return _reader(member.kind, member)
    wire = _reader(form.kind, member)
    return lambda value: form.read(wire(value))


def _reader(kind: Any, member: JsonMember) -> Read:
    """Return the function that reads a type; the most frequent types need no msgspec."""
    if kind in _SIMPLE:
        return _SIMPLE[kind]
    if get_origin(kind) is Literal:
        return partial(_word, {word: word for word in get_args(kind)}, member.noun, str)
    if get_origin(kind) is tuple and is_struct(item := get_args(kind)[0]):
        return _ports if item is PortConfig else partial(_items, partial(read, item))
    if is_struct(kind):
        return partial(read, kind)
    if is_enumeration(kind):
        noun = member.noun or _CAPITAL.sub(" ", kind.__name__).lower()
        return partial(_word, {word_of(one): one for one in kind}, noun, str.lower)
    return partial(_number, *member.limits) if kind is int else partial(_converted, kind)


def _items(one: Read, value: Any) -> tuple[Any, ...]:
    items = []
    for index, item in enumerate(value if type(value) is list else _converted(list, value)):
        try:
            items.append(one(item))
        except WrongError as error:
            error.path = f"[{index}]{error.path}"
            raise
    return tuple(items)


def _ports(value: Any) -> tuple[Any, ...]:
    """Read published ports; those of a range differ only in their numbers, and are copied."""
    last: list[Any] = []

    def port(item: Any) -> Any:
        if last and type(item) is dict:
            target, published = item.get("TargetPort"), item.get("PublishedPort")
            if type(target) is type(published) is int and target > 0 and published > 0:
                last[0]["TargetPort"], last[0]["PublishedPort"] = target, published
                if item == last[0] and max(target, published) <= PORT_MAX:
                    return structs.replace(last[1], target_port=target, published_port=published)
        found = read(PortConfig, item)
        last[:] = (dict(item), found) if type(item) is dict else ()
        return found

    return _items(port, value)


def _text(value: Any) -> str:
    return value if type(value) is str else _converted(str, value)


def _truth(value: Any) -> bool:
    return value if type(value) is bool else _converted(bool, value)


def _number(low: int, high: int, value: Any) -> int:
    if type(value) is int and low <= value <= high:
        return value
    number: int = _converted(Annotated[int, msgspec.Meta(ge=low, le=high)], value)
    return number


def _texts(value: Any) -> tuple[str, ...]:
    if type(value) is list and _TEXT.issuperset(map(type, value)):
        return tuple(value)
    texts: tuple[str, ...] = _converted(tuple[str, ...], value)
    return texts


def _text_map(value: Any) -> Mapping[str, str]:
    if type(value) is dict and _TEXT.issuperset(map(type, value.values())):
        return value
    texts: Mapping[str, str] = _converted(dict[str, str], value)
    return texts


def _word(words: Mapping[str, Any], noun: str, folded: Callable[[str], str], value: Any) -> Any:
    """Return the value for a word; an empty word means that the member is absent."""
    word = _text(value)
    found = words.get(folded(word))
    if word and found is None:
        raise UnknownWordError(noun, f"{word!r}: use {choices(words)}")
    return found


def _converted(kind: Any, value: Any) -> Any:
    try:
        return msgspec.convert(_without_nulls(value), kind)
    except msgspec.ValidationError as error:
        reason, _, path = str(error).partition(" - at `$")
        raise WrongError(reason, path.removesuffix("`")) from None


def _without_nulls(value: Any) -> Any:
    """Return a value without members that are null, at any depth."""
    if isinstance(value, list):
        return [_without_nulls(item) for item in value]
    if isinstance(value, dict):
        return {
            key: item if type(item) is str else _without_nulls(item)
            for key, item in value.items()
            if item is not None
        }
    return value


_SIMPLE: Mapping[Any, Read] = {
    Any: _without_nulls,
    Mapping[str, str]: _text_map,
    bool: _truth,
    str: _text,
    tuple[str, ...]: _texts,
}
