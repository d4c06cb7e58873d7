"""Placement constraints such as `node.labels.zone==east`, parsed and matched.

`==` and `!=` are as in Docker Swarm; `in`, `notin`, `=~` (a regular expression, which matches
anywhere unless it has `^` and `$`), `<` and `>` are known only here. A node must satisfy every
constraint of a service. Case matters in the names of labels only. A constraint with an unknown key
matches no node. Source: swarmkit manager/constraint.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterable
from enum import Enum
from typing import override

import msgspec

from proto.errors import InvalidError
from proto.images.platform import architecture_of
from proto.objects import Node, NodeRole
from proto.parsing.patterns import measure, searcher

_VALUE = re.compile(r"^[a-z0-9:\-_\s.*()?+\[\]\\^$|/]+$", re.IGNORECASE)
_KEY = re.compile(r"^[a-z_][a-z0-9\-_.]+$", re.IGNORECASE)


PATTERN_CHARACTERS_MAX = 200
PATTERNS_SIZE_MAX = 2_000
"""Of all patterns of a service, which the leader matches with each node."""


class Comparison(Enum):
    """How a node's value is compared."""

    EQUAL = "=="
    UNEQUAL = "!="
    IN = "in"
    NOT_IN = "notin"
    LESS = "<"
    GREATER = ">"
    MATCH = "=~"


_DENYING = frozenset({Comparison.UNEQUAL, Comparison.NOT_IN})
_FORMS = (
    # The first operator in a text counts, and Docker's two come before the others. None of them can
    # be in front of `=~`, since a key has no such characters.
    re.compile(r"(?P<key>[^=!<>]*)(?P<operator>=~)(?P<values>.*)", re.DOTALL),
    re.compile(r"(?P<key>.*?)(?P<operator>==)(?P<values>.*)", re.DOTALL),
    re.compile(r"(?P<key>.*?)(?P<operator>!=)(?P<values>.*)", re.DOTALL),
    # What a possessive quantifier (`++`) has taken is not tried again: spaces fit the values, too,
    # and a text with thousands of them would take minutes.
    re.compile(
        r"(?P<key>\S+)\s+(?P<operator>in|notin)\s++\(?+(?P<values>[^()]*+)\)?", re.IGNORECASE
    ),
    re.compile(r"(?P<key>[^<>]*)(?P<operator>[<>])(?P<values>[^<>]*)"),
)


class Constraint(msgspec.Struct, frozen=True):
    """One condition on a node; `==`, `!=`, `<` and `>` have one value."""

    key: str
    operator: Comparison
    values: tuple[str, ...]

    @override
    def __str__(self) -> str:
        space = " " if self.operator.value.isalpha() else ""
        return f"{self.key}{space}{self.operator.value}{space}{','.join(self.values)}"

    def matches(self, node: Node) -> bool:
        """Tell whether the node satisfies this constraint."""
        if self.operator is Comparison.MATCH:
            search = searcher(self.values[0], ignores_case=True)
            return any(map(search, _texts(node, self.key)))
        if self.operator in {Comparison.LESS, Comparison.GREATER}:
            return self._compares(attribute(node, self.key))
        found = [self._has(node, value) for value in self.values]
        if None in found:
            return False
        return any(found) != (self.operator in _DENYING)

    def _compares(self, actual: str | None) -> bool:
        """Compare numbers; a node without one satisfies neither `<` nor `>`."""
        if actual is None or not _is_number(actual):
            return False
        number, wanted = float(actual), float(self.values[0])
        return number < wanted if self.operator is Comparison.LESS else number > wanted

    def _has(self, node: Node, value: str) -> bool | None:
        """Tell whether the node has a value; None if nodes have no such key, or no such value."""
        key = self.key.lower()
        if key == "node.ip":
            return _is_inside(node.status.addr, value)
        actual = attribute(node, self.key)
        if actual is None:
            return None
        if key == "node.platform.arch":
            # Nodes report the kernel's name for their architecture; people write Go's as well.
            return architecture_of(value).includes(architecture_of(actual))
        return actual.lower() == value.lower()


def _texts(node: Node, key: str) -> tuple[str, ...]:
    """Return all that a node's value for a key is called; nothing for an unknown key."""
    if key.lower() == "node.ip":
        return (node.status.addr,)
    actual = attribute(node, key)
    if actual is None:
        return ()
    if key.lower() == "node.platform.arch":
        return (actual, architecture_of(actual).name)
    return (actual,)


def _is_inside(addr: str, value: str) -> bool | None:
    """Compare a node's address with an address or a CIDR block; None if one cannot be read."""
    try:
        return ipaddress.ip_address(addr) in ipaddress.ip_network(value, strict=False)
    except ValueError:
        return None


def attribute(node: Node, key: str) -> str | None:
    """Return the node's value for a constraint's key: None for an unknown key, "" for no label."""
    lowered = key.lower()
    for prefix, labels in (
        ("node.labels.", node.spec.labels),
        ("engine.labels.", node.description.engine.labels),
    ):
        if lowered.startswith(prefix):
            return labels.get(key[len(prefix) :], "")
    return {
        "node.id": node.id,
        "node.hostname": node.description.hostname,
        "node.role": "manager" if node.role is NodeRole.MANAGER else "worker",
        "node.platform.os": node.description.platform.os,
        "node.platform.arch": node.description.platform.architecture,
    }.get(lowered)


def parse_constraint(text: str) -> Constraint:
    """Parse a constraint, such as `key==value`, `key in (one, other)` or `key>4`.

    Raises:
        InvalidError: there is no operator, the key or a value has characters that are not allowed
            in it, or a number is wanted and there is none.
    """
    found = next((match for form in _FORMS if (match := form.fullmatch(text.strip()))), None)
    if found is None:
        raise InvalidError(
            f"constraint {text!r} has no operator: expected key==value, key!=value, "
            "key=~pattern, key in (value, value), key notin (value, value), key<number or "
            "key>number"
        )
    key, operator = found["key"].strip(), Comparison(found["operator"].lower())
    if not _KEY.match(key):
        raise InvalidError(f"constraint {text!r}: key {key!r} is invalid")
    is_list = operator in {Comparison.IN, Comparison.NOT_IN}
    values = tuple(
        value.strip() for value in (found["values"].split(",") if is_list else [found["values"]])
    )
    if operator is Comparison.MATCH:
        _check_pattern(text, values[0])
        return Constraint(key, operator, values)
    for value in values:
        if not _VALUE.match(value):
            raise InvalidError(f"constraint {text!r}: value {value!r} is invalid")
    if operator in {Comparison.LESS, Comparison.GREATER} and not _is_number(values[0]):
        raise InvalidError(f"constraint {text!r}: {values[0]!r} is not a number")
    return Constraint(key, operator, values)


def check_constraints(texts: Iterable[str]) -> None:
    """Check the constraints of one service.

    Raises:
        InvalidError: one is invalid, or their patterns could hold up the leader.
    """
    size = 0
    for text in texts:
        if (constraint := parse_constraint(text)).operator is Comparison.MATCH:
            size += measure(constraint.values[0], ignores_case=True)
        if size > PATTERNS_SIZE_MAX:
            raise InvalidError(
                f"constraint {text!r}: the service's patterns are too complex: use fewer, or "
                "smaller counts in {}"
            )


def _check_pattern(text: str, pattern: str) -> None:
    if not 0 < len(pattern) <= PATTERN_CHARACTERS_MAX:
        raise InvalidError(
            f"constraint {text[:80]!r}: a pattern must have 1 to {PATTERN_CHARACTERS_MAX} "
            "characters"
        )
    try:
        searcher(pattern, ignores_case=True)
    except InvalidError as error:
        raise InvalidError(f"constraint {text!r}: {error.message}") from None


def _is_number(text: str) -> bool:
    return re.fullmatch(r"-?\d{1,15}(\.\d{1,15})?", text, re.ASCII) is not None
