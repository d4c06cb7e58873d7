"""Parses command lines with the same rules for flags as Docker's client. Pure.

`parse` accepts `--name=value`, `--name value`, `-pVALUE`, `-dq` and `--detach=false`. The last of
these is the reason for a parser of our own, since argparse rejects it. No flag follows after `--`,
nor after the first argument of a command whose further arguments are for the container, as in
`service create IMAGE COMMAND --flag`.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from cli.errors import FLAG_EXIT_CODE, CommandError
from proto.errors import InvalidError
from proto.text import did_you_mean

_TRUE = frozenset({"1", "t", "T", "true", "TRUE", "True"})
_FALSE = frozenset({"0", "f", "F", "false", "FALSE", "False"})
UINT64_MAX = 2**64 - 1
INT64_MAX = 2**63 - 1


class Flag(NamedTuple):
    """One flag of a command.

    Attributes:
        name: the name without dashes.
        kind: the word that stands for its value in the help; "" for a flag without a value.
        help: the description in the help.
        short: the one-letter form; "" if there is none.
        parse: reads a value, and raises `InvalidError` for one that is not valid.
        many: whether the flag may be repeated. Its value is then a list.
        refusal: why the flag is an error, and what to do instead.
    """

    name: str
    kind: str
    help: str
    short: str = ""
    parse: Callable[[str], Any] = str
    many: bool = False
    refusal: str = ""

    def display(self) -> str:
        """The flag as it is written in error messages."""
        return f"-{self.short}, --{self.name}" if self.short else f"--{self.name}"


class Flags(dict[str, Any]):
    """The values of the flags that the user gave, by name."""

    def is_on(self, name: str) -> bool:
        """Return whether a flag without a value was given, and not as `--name=false`."""
        return bool(self.get(name, False))

    def text(self, name: str) -> str:
        """Return the value of a flag whose value is a text; "" if the flag was not given."""
        return str(self.get(name, ""))

    def many(self, name: str) -> list[Any]:
        """Return the values of a flag that may be repeated."""
        return list(self.get(name, ()))

    def has_any(self, *names: str) -> bool:
        """Return whether the user gave at least one of these flags."""
        return any(name in self for name in names)


def boolean(text: str) -> bool:
    """Read a boolean in any form that Go accepts."""
    if text not in _TRUE | _FALSE:
        raise InvalidError("must be true or false")
    return text in _TRUE


_DIGITS_MAX = 20


def _integer(text: str, least: int, most: int) -> int:
    digits = text.removeprefix("-").removeprefix("+") if least < 0 else text
    if not (digits.isascii() and digits.isdecimal()):
        kind = "a non-negative integer" if least == 0 else "an integer"
        raise InvalidError(f"must be {kind}")
    if len(digits) > _DIGITS_MAX or not least <= int(text) <= most:
        raise InvalidError(f"must be an integer from {least} to {most}")
    return int(text)


def process_count(text: str) -> int:
    """Read a limit on processes, where 0 means no limit.

    A spec writes -1 for no limit, because 0 stands for the node's default there.
    """
    return signed(text) or -1


def unsigned(text: str) -> int:
    """Read a whole number of 0 or more."""
    return _integer(text, 0, UINT64_MAX)


def signed(text: str) -> int:
    """Read a whole number, which may be negative."""
    return _integer(text, -INT64_MAX - 1, INT64_MAX)


def decimal(text: str) -> float | int:
    """Read a decimal number. A whole one becomes an `int`, so that its JSON is the same as Go's."""
    try:
        value = float(text)
    except ValueError:
        value = math.nan
    if not math.isfinite(value):
        raise InvalidError("must be a number, such as 0.2")
    return int(value) if value.is_integer() else value


def filter_pair(text: str) -> tuple[str, str]:
    """Read the value of --filter, `key=value`."""
    key, separator, value = text.partition("=")
    if not separator:
        raise InvalidError("bad format of filter (expected name=value)")
    return key.strip().lower(), value.strip()


def grouped(pairs: Sequence[tuple[str, str]]) -> dict[str, list[str]]:
    """Return a mapping from each key to all its values."""
    found: dict[str, list[str]] = {}
    for key, value in pairs:
        found.setdefault(key, []).append(value)
    return found


class FlagError(CommandError):
    """A flag is unknown or has a wrong value. The program also prints how the command is used."""

    def __init__(self, message: str) -> None:
        """Make the error, with the exit code that Docker's client uses."""
        super().__init__(message, FLAG_EXIT_CODE)


class UnknownFlagError(FlagError):
    """The command has no such flag. `name` is the flag with its dashes."""

    def __init__(self, message: str, name: str) -> None:
        """Make the error."""
        super().__init__(message)
        self.name = name


class MissingValueError(FlagError):
    """The command line ends behind a flag that needs a value.

    Attributes:
        flag: the flag.
    """

    def __init__(self, message: str, flag: Flag) -> None:
        """Make the error."""
        super().__init__(message)
        self.flag = flag


def parse(
    arguments: Sequence[str], flags: Sequence[Flag], *, interspersed: bool = True
) -> tuple[Flags, list[str]]:
    """Split a command line into flags and arguments.

    Args:
        arguments: the command line after the command's name.
        flags: the flags that the command has.
        interspersed: whether flags may follow the first argument.

    Raises:
        FlagError: a flag is not valid. The message is that of Docker's client.
    """
    return Scan(arguments, flags).run(interspersed=interspersed)


def _near(name: str, flags: Iterable[str]) -> str:
    near = did_you_mean(name, flags)
    return near.replace("mean ", "mean --")


class Scan:
    """Reads one command line.

    Attributes:
        has_ended: whether what follows can be no flag.
    """

    def __init__(self, arguments: Sequence[str], flags: Sequence[Flag]) -> None:
        """Begin with the first argument."""
        self.has_ended = False
        self._waiting = list(reversed(arguments))
        self._long: Mapping[str, Flag] = {flag.name: flag for flag in flags}
        self._short: Mapping[str, Flag] = {flag.short: flag for flag in flags if flag.short}
        self._found = Flags()

    def run(self, *, interspersed: bool) -> tuple[Flags, list[str]]:
        """Return the flags and the arguments; see `parse`."""
        rest: list[str] = []
        while self._waiting:
            argument = self._waiting.pop()
            if argument == "--":
                self.has_ended = True
                break
            if argument.startswith("--"):
                self._take_long(argument)
            elif argument.startswith("-") and argument != "-":
                self._take_short(argument)
            else:
                rest.append(argument)
                if not interspersed:
                    self.has_ended = True
                    break
        return self._found, rest + self._waiting[::-1]

    def _take_long(self, argument: str) -> None:
        name, separator, value = argument[2:].partition("=")
        flag = self._long.get(name)
        if flag is None:
            raise UnknownFlagError(f"unknown flag: --{name}{_near(name, self._long)}", f"--{name}")
        if separator:
            self._set(flag, value)
        elif not flag.kind:
            self._set(flag, "true")
        elif not self._waiting:
            raise MissingValueError(f"flag needs an argument: --{name}", flag)
        else:
            self._set(flag, self._waiting.pop())

    def _take_short(self, argument: str) -> None:
        letters = argument[1:]
        while letters:
            letter, letters = letters[0], letters[1:]
            flag = self._short.get(letter)
            if flag is None:
                raise UnknownFlagError(
                    f"unknown shorthand flag: '{letter}' in {argument}", f"-{letter}"
                )
            if not flag.kind and not letters.startswith("="):
                self._set(flag, "true")
                continue
            if letters:
                self._set(flag, letters.removeprefix("="))
            elif self._waiting:
                self._set(flag, self._waiting.pop())
            else:
                raise MissingValueError(f"flag needs an argument: '{letter}' in {argument}", flag)
            return

    def _set(self, flag: Flag, text: str) -> None:
        try:
            value = flag.parse(text) if flag.kind else boolean(text)
        except InvalidError as error:
            from gotext.format import quote  # noqa: PLC0415 -- only for this message

            message = f'invalid argument {quote(text)} for "{flag.display()}" flag: {error.message}'
            raise FlagError(message) from error
        if flag.refusal and value:
            raise CommandError(f"--{flag.name} is not supported: {flag.refusal}")
        if flag.many:
            self._found.setdefault(flag.name, []).append(value)
        else:
            self._found[flag.name] = value
