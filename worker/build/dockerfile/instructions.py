"""One instruction: its flags and arguments, checked as far as no variable matters. Pure.

Source: the Dockerfile reference. Messages that scripts may match are Docker's.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

import msgspec

from proto.errors import InvalidError
from proto.text import did_you_mean, printable, quoted
from worker.build.dockerfile import words
from worker.build.dockerfile.words import Marker
from worker.build.plan import Location

_FILE_FLAGS = ("chown", "chmod", "link", "exclude")
FLAGS: Mapping[str, tuple[str, ...]] = {
    "ADD": (*_FILE_FLAGS, "checksum", "keep-git-dir", "unpack"),
    "ARG": (),
    "CMD": (),
    "COPY": (*_FILE_FLAGS, "from", "parents"),
    "ENTRYPOINT": (),
    "ENV": (),
    "EXPOSE": (),
    "FROM": ("platform",),
    "HEALTHCHECK": ("interval", "timeout", "start-period", "start-interval", "retries"),
    "LABEL": (),
    "MAINTAINER": (),
    "ONBUILD": (),
    "RUN": ("mount", "network", "security", "device"),
    "SHELL": (),
    "STOPSIGNAL": (),
    "USER": (),
    "VOLUME": (),
    "WORKDIR": (),
}
_BOOLEAN_FLAGS = frozenset({"link", "keep-git-dir", "unpack", "parents"})
_REPEATED_FLAGS = frozenset({"mount", "exclude", "device"})
_ONE_ARGUMENT = frozenset({"MAINTAINER", "STOPSIGNAL", "USER", "WORKDIR"})
_COMMANDS = frozenset({"RUN", "CMD", "ENTRYPOINT"})
_STAGE_NAME = re.compile(r"[a-z][a-z0-9_.-]*")


class Heredoc(msgspec.Struct, frozen=True):
    """A here-document, with its lines as they are written."""

    marker: Marker
    raw: str

    @property
    def content(self) -> str:
        """The text, without the tabs that `<<-` removes."""
        return re.sub(r"(?m)^\t+", "", self.raw) if self.marker.strips_tabs else self.raw


class Instruction(msgspec.Struct, frozen=True, kw_only=True):
    """An instruction whose variables are not expanded yet.

    Attributes:
        keyword: in upper case.
        line: all that follows the keyword, with continuation lines joined.
        arguments: for `ENV` and `LABEL`, names and values in turn. A command in shell form is one
            argument, and so is the trigger of `ONBUILD`.
        is_json: the arguments were written as a JSON array.
    """

    keyword: str
    line: str
    location: Location
    flags: Mapping[str, list[str]] = {}
    arguments: tuple[str, ...] = ()
    is_json: bool = False
    heredocs: tuple[Heredoc, ...] = ()

    def flag(self, name: str) -> str:
        """Return a flag's value; "" if it is not given, and `true` or `false` for a boolean."""
        return self.flags.get(name, [""])[0]

    def with_documents(self, text: str) -> str:
        """Append the here-documents to a line, as they were written."""
        return text + "".join(f"\n{doc.raw}{doc.marker.name}" for doc in self.heredocs)


def read_instruction(
    text: str, escape: str, location: Location
) -> tuple[Instruction, list[Marker]]:
    """Read a logical line; also return the here-documents that must follow it.

    Raises:
        InvalidError: the line is no valid instruction.
    """
    word, line = words.first_word(text)
    keyword = word.upper()
    if keyword not in FLAGS:
        hint = did_you_mean(keyword[:50], FLAGS)
        if "\xa0" in word:
            hint = "; it has a no-break space (U+00A0), as text from a web page often does"
        raise InvalidError(f"unknown instruction: {printable(word, 50)}{hint}")
    flag_words, rest = words.split_flags(line, escape)
    flags = _flags(keyword, flag_words)
    markers: list[Marker] = []
    if keyword == "ONBUILD":
        arguments, is_json = [rest], False
        markers = _trigger_markers(rest, escape, location)
    else:
        arguments, is_json = _arguments(keyword, rest, escape)
        _check(keyword, arguments, is_json=is_json)
        if keyword in {"RUN", "COPY", "ADD"} and not is_json and "<<" in rest:
            markers = words.markers_in(rest)
    instruction = Instruction(
        keyword=keyword,
        line=line,
        location=location,
        flags=flags,
        arguments=tuple(arguments),
        is_json=is_json,
    )
    return instruction, markers


def _trigger_markers(trigger: str, escape: str, location: Location) -> list[Marker]:
    keyword = words.first_word(trigger)[0].upper()
    if not keyword:
        raise InvalidError("ONBUILD requires at least one argument")
    if keyword == "ONBUILD":
        raise InvalidError("Chaining ONBUILD via `ONBUILD ONBUILD` isn't allowed")
    if keyword in {"FROM", "MAINTAINER"}:
        raise InvalidError(f"{keyword} isn't allowed as an ONBUILD trigger")
    return read_instruction(trigger, escape, location)[1]


def _flags(keyword: str, given: list[str]) -> dict[str, list[str]]:
    flags: dict[str, list[str]] = {}
    for word in given:
        name, equals, value = word[2:].partition("=")
        if name not in FLAGS[keyword]:
            hint = did_you_mean(name[:50], FLAGS[keyword])
            raise InvalidError(f"unknown flag: --{printable(name, 50)}{hint}")
        if name in flags and name not in _REPEATED_FLAGS:
            raise InvalidError(f"duplicate flag specified: --{name}")
        if name in _BOOLEAN_FLAGS:
            value = value.lower() if equals else "true"
            if value not in {"true", "false"}:
                raise InvalidError(
                    f"expecting boolean value for flag --{name}, not: {quoted(value)}"
                )
        elif not equals:
            raise InvalidError(f"missing a value on flag: --{name}")
        flags.setdefault(name, []).append(value)
    return flags


def _arguments(keyword: str, text: str, escape: str) -> tuple[list[str], bool]:
    """Split the arguments by the instruction's own rule; also tell whether they are JSON."""
    if keyword in {"ENV", "LABEL"}:
        return _pairs(keyword, text, escape), False
    if keyword == "ARG":
        return words.quoted_words(text, escape), False
    if keyword in {"FROM", "EXPOSE"}:
        return words.plain_words(text), False
    before = []
    if keyword == "HEALTHCHECK" and text:
        kind, text = words.first_word(text)
        before = [kind.upper()]
    listed = None if keyword in _ONE_ARGUMENT else words.json_words(text)
    if listed is not None:
        return before + listed, True
    if keyword in {"ADD", "COPY", "VOLUME"}:
        return words.plain_words(re.sub(r"(<<-?)[ \t]+", r"\1", text)), False
    return before + [text] * bool(text), False


def _pairs(keyword: str, text: str, escape: str) -> list[str]:
    given = words.quoted_words(text, escape)
    if given and "=" not in given[0]:
        name, value = words.first_word(text)
        if not value:
            raise InvalidError(f"{keyword} must have two arguments")
        return [name, value]
    pairs = []
    for word in given:
        name, equals, value = word.partition("=")
        if not equals:
            raise InvalidError(
                f"Syntax error - can't find = in {quoted(word)}. Must be of the form: name=value"
            )
        if not name:
            raise InvalidError(f"{keyword} names can not be blank")
        pairs += [name, value]
    return pairs


def _check(keyword: str, arguments: list[str], *, is_json: bool) -> None:
    if keyword == "FROM":
        _check_from(arguments)
    elif keyword in {"ADD", "COPY"}:
        if not arguments[1:]:
            raise InvalidError(
                f"{keyword} requires at least two arguments: a source and a destination"
            )
        if words.marker_of(arguments[-1]):
            raise InvalidError(f"{keyword} cannot accept a heredoc as a destination")
    elif not arguments and keyword not in _COMMANDS:
        amount = "exactly" if keyword in _ONE_ARGUMENT else "at least"
        raise InvalidError(f"{keyword} requires {amount} one argument")
    elif keyword == "SHELL" and not is_json:
        raise InvalidError("SHELL requires the arguments to be in JSON form")
    elif keyword == "ARG" and any(word.startswith("=") for word in arguments):
        raise InvalidError("ARG names can not be blank")
    elif keyword == "HEALTHCHECK":
        _check_healthcheck(arguments)


def _check_from(arguments: list[str]) -> None:
    match arguments:
        case [_]:
            pass
        case [_, word, name] if word.upper() == "AS":
            if not _STAGE_NAME.fullmatch(name.lower()):
                raise InvalidError(
                    f"invalid name for build stage: {quoted(name)}, name can't start with a number "
                    "or contain symbols"
                )
        case _:
            raise InvalidError("FROM requires either one or three arguments")


def _check_healthcheck(arguments: list[str]) -> None:
    kind, *command = arguments
    if kind not in {"CMD", "NONE"}:
        raise InvalidError(f"Unknown type {quoted(kind)} in HEALTHCHECK (try CMD)")
    if kind == "NONE" and command:
        raise InvalidError("HEALTHCHECK NONE takes no arguments")
    if kind == "CMD" and not command:
        raise InvalidError("Missing command after HEALTHCHECK CMD")
