"""Functions that check values of compose files and convert them to their long form. Pure.

Such a reader gets a value and its `Spot`, for error messages. All code after the readers only knows
the long form. As in Docker Compose, a text may stand for a number or a boolean. The readers of
lists and mappings report an item's error and go on, so that all errors are found at once.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Callable, Hashable, Iterable, Mapping
from typing import Any, NamedTuple

from gotext.durations import format_duration
from gotext.words import command_words
from proto.errors import InvalidError
from proto.parsing.address import PORT_MAX
from proto.parsing.units.durations import parse_duration
from proto.parsing.units.sizes import parse_bytes
from proto.text import did_you_mean, quoted
from stack.document import Path, Position
from stack.report import Report
from stack.schema.overrides import Effect, Override, Overrides
from stack.variables.interpolation import UNEXPANDED, Computed

COMMAND_CHARACTERS_MAX = 262_144
"""How long a command may be that is split into words: twice what Linux allows for one of them."""

Reader = Callable[[Any, "Spot"], Any]

_TRUE = frozenset({"1", "true", "y", "yes", "on"})
_FALSE = frozenset({"0", "false", "n", "no", "off"})
_INTEGER_BITS = 63
_CPUS_BOUND = 2**_INTEGER_BITS // 10**9
_MODE_BITS = 32
_WHOLE = re.compile(r"[-+]?[0-9]{1,18}")
_OCTAL = re.compile(r"(?:0o)?([0-7]{1,11})")
_MODES_WITHOUT_ZERO = frozenset({400, 440, 444, 500, 550, 555, 600, 640, 644, 660, 700, 750, 755})
_MAP_NAME = re.compile(r"[a-zA-Z0-9._-]+")


class Spot(NamedTuple):
    """The path and the position of a value, for messages.

    Attributes:
        report: takes errors and warnings. Without it, the first error is raised.
        overrides: takes the values of this file that cannot be merged.
    """

    positions: Mapping[Path, Position]
    path: Path = ()
    report: Report | None = None
    overrides: Overrides | None = None

    def at(self, key: str | int) -> Spot:
        """Return the spot of an item of this value."""
        return Spot(self.positions, (*self.path, key), self.report, self.overrides)

    @property
    def is_compose(self) -> bool:
        """Whether the value is read with Docker Compose's meaning."""
        return self.report is not None and self.report.is_compose

    def note_difference(self, difference: str) -> None:
        """Report that this value of a service would mean something else for Docker Compose."""
        if self.report is not None:
            self.report.note_difference(difference, "".join(map(str, self.path[1:2])))

    def fail(self, error: InvalidError) -> None:
        """Report an error, so that reading can go on."""
        if self.report is None:
            raise error
        self.report.add(error)

    def warn(self, sentence: str) -> None:
        """Report a warning about this value, in the form of `wrong`."""
        if self.report is not None:
            self.report.warn(self.wrong(sentence).message)

    def ignore(self, what: str, remark: str) -> None:
        """Report that a kind of setting has no effect; all its uses get one warning."""
        if self.report is not None:
            self.report.ignored[what] = remark

    def add_values(self, values: int) -> None:
        """Count further values that this one stands for; see `Report.count`."""
        if self.report is not None and values > 0:
            self.report.count(values, self.wrong("").message.rstrip())

    def override(self, effect: Effect) -> None:
        """Record what this value does to that of an earlier file."""
        if self.overrides is not None:
            self.overrides.setdefault(self.path[:2], []).append(Override(self.path, effect))

    def wrong(self, sentence: str) -> InvalidError:
        """Return an error for this value; its message is the position, the path and `sentence`."""
        path = self.path
        while path and path not in self.positions:
            path = path[:-1]
        where = f"{self.positions[path]}: " if path in self.positions else ""
        name = "".join(
            f"[{part}]" if isinstance(part, int) else f".{part}" for part in self.path
        ).removeprefix(".")
        return InvalidError(f"{where}{name or 'the file'} {sentence}")


def anything(value: Any, _spot: Spot) -> Any:
    """Accept any value."""
    return value


def text(value: Any, spot: Spot) -> str:
    """Read a text."""
    if not isinstance(value, str):
        raise spot.wrong(f"must be a string, not {_kind(value)}; quote it")
    return str(value)


def text_or_none(value: Any, spot: Spot) -> str | None:
    """Read a text, or no value."""
    return None if value is None else text(value, spot)


def flag(value: Any, spot: Spot) -> bool:
    """Read a boolean."""
    if isinstance(value, str):
        word = value.lower()
        if word in _TRUE | _FALSE:
            return word in _TRUE
        shown = _kind(value) if isinstance(value, Computed) else quoted(value)
        raise spot.wrong(f"must be true or false, not {shown}")
    return plain_flag(value, spot)


def is_false(value: Any) -> bool:
    """Tell whether `flag` would read a value as false."""
    return value is False or (isinstance(value, str) and value.lower() in _FALSE)


def plain_flag(value: Any, spot: Spot) -> bool:
    """Read a boolean, but not from a text."""
    if not isinstance(value, bool):
        raise spot.wrong(f"must be true or false, not {_kind(value)}")
    return value


def whole(value: Any, spot: Spot) -> int:
    """Read a whole number."""
    if isinstance(value, str) and _WHOLE.fullmatch(value):
        return int(value)
    return plain_whole(value, spot)


def natural(value: Any, spot: Spot) -> int:
    """Read a whole number that is not negative."""
    found = whole(value, spot)
    if found < 0:
        raise spot.wrong(f"must be 0 or more, not {found}")
    return found


def limit(value: Any, spot: Spot) -> int:
    """Read a whole number that is not negative, or -1 for no limit."""
    found = whole(value, spot)
    if found < -1:
        raise spot.wrong(f"must be -1 or more, not {found}")
    return found


def port(value: Any, spot: Spot) -> int | None:
    """Read the number of a port; 0 means that none is given."""
    found = natural(value, spot)
    if found > PORT_MAX:
        raise spot.wrong(f"must be at most {PORT_MAX}, not {found}")
    return found or None


def plain_whole(value: Any, spot: Spot) -> int:
    """Read a whole number, but not from a text."""
    if isinstance(value, float) and value.is_integer():
        value = int(value)
    if isinstance(value, bool) or not isinstance(value, int):
        raise spot.wrong(f"must be an integer, not {_kind(value)}")
    if value.bit_length() > _INTEGER_BITS:
        raise spot.wrong("is out of range: it must fit in a 64-bit integer")
    return value


def number(value: Any, spot: Spot) -> float:
    """Read a number."""
    if isinstance(value, str):
        try:
            return float(value)
        except ValueError:
            pass
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise spot.wrong(f"must be a number, not {_kind(value)}")
    return value


def ratio(value: Any, spot: Spot) -> float:
    """Read a number that is finite and not negative."""
    found = number(value, spot)
    if not 0 <= found < 2**_INTEGER_BITS:
        raise spot.wrong("is out of range: use a number from 0 to 1")
    return found


def cpus(value: Any, spot: Spot) -> str:
    """Read a number of CPUs as a text. Compose prints it with the precision of a 32-bit float."""
    # Conversion reports a text that is no number, as Docker's client does.
    is_valid = True
    with contextlib.suppress(InvalidError):
        is_valid = 0 <= number(value, spot) < _CPUS_BOUND
    if not is_valid:
        raise spot.wrong("is out of range: use a number of CPUs, such as 0.5")
    if isinstance(value, float):
        return f"{value:.6f}".rstrip("0").rstrip(".")
    return str(value) if type(value) is int else text(value, spot)


def file_mode(value: Any, spot: Spot) -> int:
    """Read permissions. A text is octal, but one from a variable is decimal, as in Docker."""
    if isinstance(value, Computed) and _WHOLE.fullmatch(value):
        if value.startswith("0") and int(value):
            spot.warn(f"comes from a variable, so {value} is decimal: write 0o{value[1:]}")
        return int(value)
    octal = _OCTAL.fullmatch(value) if isinstance(value, str) else None
    if octal:
        return int(octal[1], 8)
    mode = plain_whole(value, spot)
    if not 0 <= mode < 2**_MODE_BITS:
        raise spot.wrong("is out of range: use permissions such as 0440")
    if mode in _MODES_WITHOUT_ZERO:
        spot.warn(f"is decimal, so it means the permissions 0{mode:o}: write 0{mode}")
    return mode


def duration(value: Any, spot: Spot) -> str:
    """Read a duration in Go's notation, or with days and weeks; a duration of 0 is omitted."""
    if type(value) in {int, float}:
        raise spot.wrong(f"must be a duration with a unit, such as {value}s")
    written = text(value, spot)
    try:
        nanoseconds = parse_duration(written)
    except InvalidError as error:
        raise spot.wrong(f"must be a duration such as 1m30s: {error.message}") from None
    if nanoseconds < 0:
        raise spot.wrong("cannot be negative")
    return format_duration(nanoseconds) if nanoseconds else ""


def size(value: Any, spot: Spot) -> str:
    """Read a size such as `64m`, and return the number of bytes as a text; -1 means no limit."""
    if value in (-1, "-1"):
        return ""
    try:
        found = parse_bytes(word(value, spot) if type(value) in {int, float} else text(value, spot))
    except InvalidError as error:
        raise spot.wrong(f"must be a size such as 64m: {error.message}") from None
    if found.bit_length() > _INTEGER_BITS:
        raise spot.wrong("is too large: use a size such as 64m")
    return str(found) if found else ""


def by_meaning(*, stack: Reader, compose: Reader) -> Reader:
    """Return the reader of a key that `docker stack` and Docker Compose read differently."""
    return lambda value, spot: (compose if spot.is_compose else stack)(value, spot)


def ignored(reader: Reader, remark: str) -> Reader:
    """Return the reader of a key that has no effect: it checks the value, warns and drops it."""

    def read(value: Any, spot: Spot) -> None:
        if not is_empty(reader(value, spot)):
            spot.ignore(key_name(spot.path), remark)

    return read


def key_name(path: Path) -> str:
    """Return the path of a key without the names of objects and the numbers of items."""
    parts = [part for i, part in enumerate(path) if isinstance(part, str) and i != 1]
    if parts[:2] in (["services", "networks"], ["services", "depends_on"]):
        del parts[2:3]
    return ".".join(parts).removeprefix("services.")


_FAILED: Any = object()


def _item(reader: Reader, value: Any, spot: Spot) -> Any:
    """Read an item of a list or a mapping; `_FAILED` if it has an error, which is reported."""
    if value is UNEXPANDED:
        return _FAILED
    try:
        return reader(value, spot)
    except InvalidError as error:
        spot.fail(error)
        return _FAILED


def choice(*words: str) -> Reader:
    """Return a reader that accepts only these words."""

    def read(value: Any, spot: Spot) -> str:
        if value not in words:
            raise spot.wrong(f"must be {' or '.join(words)}, not {_kind(value)}")
        return str(value)

    return read


def items(reader: Reader, *, is_unique: bool = False) -> Reader:
    """Return the reader of a list, whose items `reader` reads; `is_unique` drops repetitions."""

    def read(value: Any, spot: Spot) -> list[Any]:
        if not isinstance(value, list):
            raise spot.wrong(f"must be a list, not {_kind(value)}")
        numbered: Iterable[tuple[int, Any]] = enumerate(value)
        if is_unique:
            # The last one counts, since a later `NAME=value` overrides an earlier one.
            numbered = sorted({_frozen(item): (i, item) for i, item in numbered}.values())
        found = (_item(reader, item, spot.at(i)) for i, item in numbered)
        return [item for item in found if item is not _FAILED]

    return read


def _frozen(value: Any) -> Hashable:
    """Return something that is equal for equal values, and can be an item of a set."""
    if isinstance(value, dict):
        return frozenset((key, _frozen(item)) for key, item in value.items())
    return tuple(map(_frozen, value)) if isinstance(value, list) else value


texts = items(text, is_unique=True)


def one_or_more(value: Any, spot: Spot) -> list[str]:
    """Read a text or a list of texts."""
    found: list[str] = [str(value)] if isinstance(value, str) else texts(value, spot)
    return found


def command(value: Any, spot: Spot) -> list[str]:
    """Read a command, which is a list or a text that is split into words."""
    if value is None:
        return []
    if isinstance(value, str):
        if len(value) > COMMAND_CHARACTERS_MAX:
            raise spot.wrong(f"has more than {COMMAND_CHARACTERS_MAX} characters: use a list")
        try:
            return command_words(value, has_comments=not spot.is_compose)
        except InvalidError as error:
            raise spot.wrong(f"cannot be split into words: {error.message}") from None
    found: list[str] = items(text)(value, spot)
    return found


def mapping(reader: Reader, *, names: re.Pattern[str] | None = None) -> Reader:
    """Return the reader of a mapping with any keys, or only with keys that match `names`."""

    def read(value: Any, spot: Spot) -> dict[str, Any]:
        if not isinstance(value, dict):
            raise spot.wrong(f"must be a mapping, not {_kind(value)}")
        for name in value:
            if names is not None and not names.fullmatch(name):
                here = spot.at(name)
                here.fail(here.wrong("has a name that is not allowed: use letters and digits"))
        found = {name: _item(reader, item, spot.at(name)) for name, item in value.items()}
        return {name: item for name, item in found.items() if item is not _FAILED}

    return read


def named(reader: Reader) -> Reader:
    """Return the reader of a mapping whose keys are names of objects."""
    return mapping(reader, names=_MAP_NAME)


def word(value: Any, spot: Spot) -> str:
    """Read a text or a number as a text, in Go's notation; no value becomes the empty text."""
    found = word_or_none(value, spot)
    return "" if found is None else found


def word_or_none(value: Any, spot: Spot) -> str | None:
    """Read a text, a number, a boolean or no value."""
    if value is None or isinstance(value, str):
        return None if value is None else str(value)
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, float):
        return _go_float(value)
    if isinstance(value, int):
        return str(value)
    raise spot.wrong(f"must be a string, a number or null, not {_kind(value)}")


def pairs(separator: str, reader: Reader = word, *, missing: str | None = "") -> Reader:
    """Return the reader of a mapping that may also be written as a list of `name=value`.

    Args:
        separator: the character between name and value in the list.
        reader: reads the values of the mapping.
        missing: the value for an item of the list that has no separator.
    """

    def read(value: Any, spot: Spot) -> dict[str, Any]:
        if isinstance(value, dict):
            return dict(mapping(reader)(value, spot))
        found: dict[str, Any] = {}
        for item in texts(value, spot):
            name, mark, content = item.partition(separator)
            found[name] = content if mark else missing
        return found

    return read


def fields(
    table: Mapping[str, Reader], *, required: Iterable[str] = (), has_extensions: bool = False
) -> Reader:
    """Return the reader of a mapping with certain keys; empty values are omitted.

    Args:
        table: the reader for the value of each key.
        required: the keys that must exist.
        has_extensions: whether keys that begin with `x-` are kept; they are allowed anywhere.
    """

    def read(value: Any, spot: Spot) -> dict[str, Any]:
        if not isinstance(value, dict):
            raise spot.wrong(f"must be a mapping, not {_kind(value)}")
        found: dict[str, Any] = {}
        for key, item in value.items():
            reader, here = table.get(key), spot.at(key)
            if reader is None and not key.startswith("x-"):
                here.fail(here.wrong(unknown_key(key, table)))
            elif reader is not None or has_extensions:
                content = _item(reader or anything, item, here)
                if is_empty(content):
                    _note_empty(item, content, here)
                elif content is not _FAILED:
                    found[key] = content
        for key in required:
            if key not in value:
                raise spot.wrong(f"needs the key {key}")
        return found

    return read


def _note_empty(written: Any, content: Any, spot: Spot) -> None:
    """Record what a value whose long form is empty does to that of an earlier file."""
    is_zero = content == "" and written not in ("", None)
    is_no_command = written == [] and spot.path[-1] in {"command", "entrypoint"}
    is_cleared = written == "" or (written is None and spot.path[-1] in {"command", "entrypoint"})
    if content is False or is_zero or is_no_command or (is_cleared and spot.is_compose):
        spot.override(Effect.REMOVES)
    elif is_empty(written) and not spot.is_compose:
        spot.override(Effect.NOTHING)


def is_empty(value: Any) -> bool:
    """Tell whether a value is empty; a number never is."""
    return value is None or value is False or (isinstance(value, str | list | dict) and not value)


def unknown_key(key: str, known: Iterable[str]) -> str:
    """Return the end of a message about an unknown key, with the key that may be meant."""
    return f"is not a known key here{did_you_mean(key, known)}"


def _kind(value: Any) -> str:
    match value:
        case None:
            return "nothing"
        case bool():
            return str(value).lower()
        case str():
            # A variable may be a password.
            is_computed = isinstance(value, Computed)
            return "a string with a variable" if is_computed else f"the string {quoted(value)}"
        case int() | float():
            return f"the number {value}"
        case list():
            return "a list"
        case _:
            return "a mapping"


def _go_float(value: float) -> str:
    """Write a number as Go's `%v` does."""
    if value.is_integer() and abs(value) < 1e21:  # noqa: PLR2004 -- Go's limit
        return str(int(value))
    return repr(value)
