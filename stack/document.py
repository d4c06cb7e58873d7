"""Reads the YAML of compose files, and records the position of each value. Pure.

PyYAML's parser in C reads the structure. This module decides the type of plain values, since PyYAML
follows YAML 1.1, in which `22:22` is a number and `no` a boolean. The rules here are those of Go's
yaml.v3, which Docker's client uses.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterator
from typing import Any, NamedTuple, override

import yaml

from proto.errors import InvalidError
from proto.text import printable, quoted
from stack.report import CHARACTERS_PER_VALUE, TOO_MANY, VALUES_MAX, LimitError, Report

Path = tuple[str | int, ...]


DEPTH_MAX = 100
"""How deeply the values of a document may be nested after all aliases are expanded."""

_PLAIN = "plain"
"""The tag of a plain value, which has neither quotes nor a tag of its own."""

_CONSTANTS = {
    **dict.fromkeys(("", "~", "null", "Null", "NULL"), None),
    **dict.fromkeys(("true", "True", "TRUE"), True),
    **dict.fromkeys(("false", "False", "FALSE"), False),
}
_INTEGER = re.compile(r"([-+]?)(0b[01]+|0o[0-7]+|0x[0-9a-fA-F]+|[0-9]+)")
_INTEGER_MIN, _INTEGER_MAX = -(2**63), 2**64 - 1
_FLOAT = re.compile(r"[-+]?(?:\.[0-9]+|[0-9]+(?:\.[0-9]*)?)(?:[eE][-+]?[0-9]+)?")
_SPECIAL = re.compile(r"[-+]?\.(?:inf|Inf|INF)|\.(?:nan|NaN|NAN)")
_DATE = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2}")
_PREFIXES = {"0b": 2, "0o": 8, "0x": 16}
_TAG = "tag:yaml.org,2002:"
_COLLECTIONS = frozenset(_TAG + name for name in ("map", "seq", "set", "omap", "pairs"))
_TAGS = frozenset(_TAG + name for name in ("str", "int", "float", "bool", "null", "timestamp"))
_MERGE = "<<"
_RESET, _OVERRIDE = "!reset", "!override"


class Position(NamedTuple):
    """The position of a value in a file; lines and columns are counted from 1."""

    file: str
    line: int
    column: int

    @override
    def __str__(self) -> str:
        return f"{self.file}:{self.line}:{self.column}"


class Document(NamedTuple):
    """The value of a document, made of plain Python objects, and the position of each part.

    `replaced` has the paths with the tag `!override`, and those with `!reset`, which have no value.
    """

    value: Any
    positions: dict[Path, Position]
    replaced: tuple[Path, ...] = ()


def read_document(text: str, file: str, report: Report | None = None) -> Document:
    """Read the first document of a file.

    Args:
        text: the content of the file.
        file: the name of the file, for messages.
        report: counts the size of all files of a stack, and takes warnings and repeated keys.

    Raises:
        InvalidError: the text is not valid YAML, or too large for a compose file; the message
            has the line and the column.
    """
    documents = yaml.compose_all(text, Loader=_YamlLoader)
    try:
        root = next(documents, None)
    except yaml.MarkedYAMLError as error:
        raise _syntax_error(error, text, file) from None
    except yaml.YAMLError as error:
        raise InvalidError(f"{file}: {printable(str(error), 200)}") from None
    except RecursionError:
        raise InvalidError(f"{file}: the file is nested too deeply") from None
    reader = _NodeConverter(file, report)
    if root is None:
        raise InvalidError(f"{file}: the file is empty")
    try:
        size = reader.check_size(root).values
        if report is not None:
            report.count(max(size, len(text) // CHARACTERS_PER_VALUE), file)
        value = reader.value(root, ())
    except RecursionError:
        raise InvalidError(f"{file}: the file is nested too deeply") from None
    if report is not None and _has_more(documents):
        report.warn(f"{file}: only the first YAML document is read: put the others into files")
    return Document(value, reader.positions, tuple(reader.replaced))


def _has_more(documents: Iterator[yaml.Node]) -> bool:
    try:
        return any(node.value for node in documents)
    except yaml.YAMLError, RecursionError:
        return True


def _syntax_error(error: yaml.MarkedYAMLError, text: str, file: str) -> InvalidError:
    mark = error.problem_mark or error.context_mark
    problem = error.problem or "this is not valid YAML"
    if mark is None:
        return InvalidError(f"{file}: {problem}")
    line = "".join(text.splitlines()[mark.line : mark.line + 1])
    if "\t" in line[: len(line) - len(line.lstrip())] or line[mark.column :].startswith("\t"):
        problem = "this line has a tab, which YAML does not allow for indentation: use spaces"
    elif problem == "found undefined alias":
        alias = "".join(line[mark.column :].split()[:1]).rstrip(",]}")
        problem += f" {quoted(alias)}: its anchor has to come earlier in the same file"
    elif "\xa0" in text:
        number = text.count("\n", 0, text.index("\xa0")) + 1
        problem += f"; line {number} has a no-break space, which YAML does not count as a space"
    kind = LimitError if problem == TOO_MANY else InvalidError
    return kind(f"{Position(file, mark.line + 1, mark.column + 1)}: {problem}")


class _YamlLoader(yaml.CSafeLoader):
    """A YAML loader that does not decide the types of plain values.

    It refuses a document with too many values before they fill the memory.
    """

    _count = 0

    @override
    def descend_resolver(self, parent: yaml.Node | None, index: object) -> None:
        """Count a node; the parser calls this for each one that is no alias."""
        self._count += 1
        if self._count > VALUES_MAX:
            mark = None if parent is None else parent.start_mark
            raise yaml.MarkedYAMLError(problem=TOO_MANY, problem_mark=mark)

    @override
    def ascend_resolver(self) -> None:
        """Do nothing, as there is nothing that `descend_resolver` has to undo."""

    @override
    def resolve(self, kind: type[yaml.Node], value: object, implicit: Any) -> str:
        """Return the tag of a node that has no tag in the file."""
        if kind is yaml.ScalarNode:
            return _PLAIN if implicit[0] else f"{_TAG}str"
        return f"{_TAG}map" if kind is yaml.MappingNode else f"{_TAG}seq"


def _is_short(node: yaml.Node) -> bool:
    return isinstance(node, yaml.ScalarNode) and len(node.value) < CHARACTERS_PER_VALUE


def value_count(value: Any) -> int:
    """Return how many values there are in a value, including itself."""
    if isinstance(value, dict):
        long_keys = sum(len(key) // CHARACTERS_PER_VALUE for key in value)
        return 1 + long_keys + sum(map(value_count, value.values()))
    if isinstance(value, list):
        return 1 + sum(map(value_count, value))
    return 1 + (len(value) // CHARACTERS_PER_VALUE if isinstance(value, str) else 0)


class _Size(NamedTuple):
    """The size of a node after its aliases are expanded; all 0 while it is counted."""

    values: int
    depth: int


_ONE = _Size(1, 1)


class _NodeConverter:
    """Converts YAML nodes to values."""

    def __init__(self, file: str, report: Report | None) -> None:
        self.positions: dict[Path, Position] = {}
        self.replaced: list[Path] = []
        self._report = report
        self._file = file
        self._sizes: dict[int, _Size] = {}

    def check_size(self, node: yaml.Node) -> _Size:
        """Return the size of a node, and refuse a document that is too large or nested too deeply.

        The parser returns the same node again for an alias, so each one is visited once here.
        """
        size = self._sizes.get(id(node))
        if size is None:
            self._sizes[id(node)] = _Size(0, 0)
            size = self._counted(node)
            if size.values > VALUES_MAX:
                raise LimitError(f"{self._position(node)}: {TOO_MANY}, with aliases expanded")
            if size.depth > DEPTH_MAX:
                raise self._wrong(node, f"values are nested more than {DEPTH_MAX} levels deep")
            self._sizes[id(node)] = size
        elif size.values == 0:
            raise self._wrong(node, "an alias refers to a value that contains the alias itself")
        return size

    def _counted(self, node: yaml.Node) -> _Size:
        if isinstance(node, yaml.ScalarNode):
            return _Size(1 + len(node.value) // CHARACTERS_PER_VALUE, 1)
        if node.tag.startswith(_TAG) and node.tag not in _COLLECTIONS:
            raise self._wrong_tag(node)
        if (
            node.tag not in _COLLECTIONS
            and node.tag not in {_RESET, _OVERRIDE}
            and self._report is not None
        ):
            self._report.warn(f"{self._position(node)}: the tag {quoted(node.tag)} is ignored")
        is_mapping = isinstance(node, yaml.MappingNode)
        items = [item[1] for item in node.value] if is_mapping else node.value
        # An alias of a single short text is no shorter than the text, so it needs no limit.
        parts = [_ONE if _is_short(item) else self.check_size(item) for item in items]
        long_keys = [key for key, _ in node.value if not _is_short(key)] if is_mapping else []
        depth = max((part.depth for part in parts), default=0)
        count = sum(part.values for part in parts) + sum(
            self.check_size(key).values for key in long_keys
        )
        return _Size(1 + count, 1 + depth)

    def value(self, node: yaml.Node, path: Path) -> Any:
        """Return the value of a node, and record its position."""
        self.positions[path] = self._position(node)
        if isinstance(node, yaml.ScalarNode):
            return self._scalar(node)
        if isinstance(node, yaml.SequenceNode):
            kept = (item for item in node.value if item.tag != _RESET)
            return [self.value(item, (*path, i)) for i, item in enumerate(kept)]
        return self._mapping(node, path)

    def _mapping(self, node: yaml.Node, path: Path) -> dict[str, Any]:
        found: dict[str, Any] = {}
        merged: dict[str, Any] = {}
        reset: set[str] = set()
        for key_node, value_node in node.value:
            key = self._key(key_node)
            if key == _MERGE and key_node.tag == _PLAIN:
                for source in self._merged(value_node, path):
                    for name, value in source.items():
                        merged.setdefault(name, value)
                continue
            if key in found:
                error = self._wrong(key_node, f"the key {quoted(key)} occurs twice")
                if self._report is None:
                    raise error
                self._report.add(error)
            if value_node.tag in {_RESET, _OVERRIDE}:
                self.replaced.append((*path, key))
            if value_node.tag == _RESET:
                reset.add(key)
                continue
            found[key] = self.value(value_node, (*path, key))
            self.positions[*path, key] = self._position(key_node)
        own = reset | found.keys() if merged else reset
        return {**{key: value for key, value in merged.items() if key not in own}, **found}

    def _merged(self, node: yaml.Node, path: Path) -> Iterator[dict[str, Any]]:
        nodes = node.value if isinstance(node, yaml.SequenceNode) else [node]
        for item in nodes:
            if not isinstance(item, yaml.MappingNode):
                raise self._wrong(item, "only mappings can be merged with <<")
            known, self.positions = self.positions, {}
            value = self.value(item, path)
            for place, position in self.positions.items():
                known.setdefault(place, position)
            self.positions = known
            yield value

    def _key(self, node: yaml.Node) -> str:
        value = self._scalar(node) if isinstance(node, yaml.ScalarNode) else None
        if not isinstance(value, str):
            raise self._wrong(node, "a key must be a string; quote it")
        return value

    def _scalar(self, node: yaml.ScalarNode) -> Any:
        text: str = node.value
        if node.tag == _PLAIN:
            return plain_value(text)
        if node.tag == _OVERRIDE:
            return text if node.style else plain_value(text)
        if node.tag not in _TAGS:
            raise self._wrong_tag(node)
        return text if node.tag == f"{_TAG}str" else plain_value(text)

    def _wrong_tag(self, node: yaml.Node) -> InvalidError:
        return self._wrong(node, f"the tag {quoted(node.tag)} is not supported in compose files")

    def _position(self, node: yaml.Node) -> Position:
        return Position(self._file, node.start_mark.line + 1, node.start_mark.column + 1)

    def _wrong(self, node: yaml.Node, sentence: str) -> InvalidError:
        return InvalidError(f"{self._position(node)}: {sentence}")


def plain_value(text: str) -> Any:
    """Return the value of a plain text without quotes. Source: gopkg.in/yaml.v3 `resolve.go`."""
    if text in _CONSTANTS:
        return _CONSTANTS[text]
    digits = text.replace("_", "")
    integer = _INTEGER.fullmatch(digits)
    number = None if integer is None else _integer(integer[1], integer[2])
    if number is not None:
        return number
    if _FLOAT.fullmatch(digits):
        # One that is too large is a text.
        return text if math.isinf(float(digits)) else float(digits)
    if _SPECIAL.fullmatch(text):
        return float(text.lower().replace(".", "", 1))
    if _DATE.fullmatch(text):
        return f"{text} 00:00:00 +0000 UTC"
    return text


def _integer(sign: str, digits: str) -> int | None:
    """Return an integer of 64 bits; None if it is larger, or not in its base, such as `09`."""
    base = _PREFIXES.get(digits[:2].lower(), 0)
    if not base:
        base = 8 if len(digits) > 1 and digits.startswith("0") else 10
    try:
        number = int(sign + digits, base)
    except ValueError:
        return None
    return number if _INTEGER_MIN <= number <= _INTEGER_MAX else None
