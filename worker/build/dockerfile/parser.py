"""Reads a Dockerfile: parser directives, continuation lines, here-documents and stages. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager

import msgspec

from proto.deployments.buildwire import DOCKERFILE_BYTES_MAX
from proto.errors import DockerfileError, InvalidError
from proto.text import WHITE_SPACE, decode_text, lines_of, quoted
from worker.build.dockerfile.instructions import Heredoc, Instruction, read_instruction
from worker.build.dockerfile.words import Marker
from worker.build.plan import Location

INSTRUCTIONS_MAX = 10_000

_DIRECTIVE = re.compile(r"#\s*(syntax|escape|check)\s*=(.+)", re.IGNORECASE)
# Docker's own frontend, also from a mirror.
_FRONTEND = re.compile(r"(?:[^\s@]+/)?docker/dockerfile(?:-upstream)?(?:[:@]\S+)?")


class StageText(msgspec.Struct, frozen=True):
    """A `FROM` instruction, and those up to the next."""

    start: Instruction
    instructions: list[Instruction]

    @property
    def name(self) -> str:
        """The stage's name in lower case; "" if it has none."""
        return "".join(self.start.arguments[2:]).lower()


class Dockerfile(msgspec.Struct, frozen=True, kw_only=True):
    """A Dockerfile. `arguments` are the `ARG` instructions before the first stage."""

    filename: str
    escape: str
    arguments: list[Instruction]
    stages: list[StageText]
    warnings: list[str]


@contextmanager
def located(filename: str, location: Location) -> Iterator[None]:
    """Add the file and the line to an `InvalidError` that has none."""
    try:
        yield
    except DockerfileError:
        raise
    except InvalidError as error:
        raise DockerfileError(filename, location.first, location.last, error.message) from error


def parse(data: bytes, filename: str = "Dockerfile") -> Dockerfile:
    """Read a Dockerfile as it was saved.

    Raises:
        InvalidError: it is invalid; a `DockerfileError` if one instruction is the cause.
    """
    if len(data) > DOCKERFILE_BYTES_MAX:
        raise InvalidError(f"{filename} is larger than {DOCKERFILE_BYTES_MAX >> 20} MiB")
    try:
        # Bytes that are not UTF-8 are an error only outside comments.
        text = decode_text(data, "surrogateescape")
    except ValueError as error:
        raise InvalidError(f"{filename}: {error}") from error
    lines = lines_of(text)
    reader = _Reader(filename, lines, _escape_character(filename, lines))
    arguments: list[Instruction] = []
    stages: list[StageText] = []
    for instruction in reader.instructions():
        if instruction.keyword == "FROM":
            stages.append(StageText(instruction, []))
        elif stages:
            stages[-1].instructions.append(instruction)
        elif instruction.keyword == "ARG":
            arguments.append(instruction)
        else:
            with located(filename, instruction.location):
                raise InvalidError("no build stage in current context: begin with FROM")
    if not stages:
        reason = "it has no FROM instruction" if arguments else "the Dockerfile cannot be empty"
        raise InvalidError(f"{filename}: {reason}")
    return Dockerfile(
        filename=filename,
        escape=reader.escape,
        arguments=arguments,
        stages=stages,
        warnings=reader.warnings,
    )


def parse_trigger(text: str, location: Location) -> Instruction:
    """Read an `ONBUILD` trigger of a base image, as if it stood at `location`.

    Raises:
        InvalidError: it is not one instruction that may be a trigger.
    """
    try:
        found = list(_Reader("", lines_of(text), "\\").instructions())
    except DockerfileError as error:
        raise InvalidError(f"the ONBUILD trigger {quoted(text)}: {error.reason}") from error
    if len(found) != 1 or found[0].keyword in {"FROM", "ONBUILD", "MAINTAINER"}:
        raise InvalidError(f"{quoted(text)} is not a valid ONBUILD trigger")
    return msgspec.structs.replace(found[0], location=location)


def check_frontend(reference: str) -> None:
    """Reject the value of a `syntax` directive that names another language.

    Raises:
        InvalidError: it is not `docker/dockerfile`.
    """
    if not _FRONTEND.fullmatch(reference.partition(" ")[0]):
        raise InvalidError(
            f"the frontend {quoted(reference)} is not supported: this builder reads only the "
            "syntax of docker/dockerfile"
        )


def _escape_character(filename: str, lines: list[str]) -> str:
    """Check the parser directives, and return the escape character that they choose."""
    directives: dict[str, str] = {}
    for number, line in enumerate(lines, 1):
        if number == 1 and line.startswith("#!"):
            continue
        match = _DIRECTIVE.fullmatch(line.strip(WHITE_SPACE))
        if match is None:
            break
        name, value = match[1].lower(), match[2].strip()
        with located(filename, Location(number, number)):
            if name in directives:
                raise InvalidError(f"only one {name} parser directive can be used")
            if name == "escape" and value not in {"\\", "`"}:
                raise InvalidError(f"invalid escape token {quoted(value)}: use ` or \\")
            if name == "syntax":
                check_frontend(value)
        directives[name] = value
    return directives.get("escape", "\\")


class _Reader:
    """Joins lines to instructions."""

    def __init__(self, filename: str, lines: list[str], escape: str) -> None:
        self.escape = escape
        self.warnings: list[str] = []
        self._filename = filename
        self._number = 0
        self._lines = self._counted(lines)

    def _counted(self, lines: list[str]) -> Iterator[str]:
        for line in lines:
            self._number += 1
            yield line

    def instructions(self) -> Iterator[Instruction]:
        count = 0
        for line in self._lines:
            if _is_blank_or_comment(line):
                continue
            first = self._number
            text = self._continued(line)
            if not text.strip(WHITE_SPACE):
                continue
            location = Location(first, self._number)
            count += 1
            with located(self._filename, location):
                if count > INSTRUCTIONS_MAX:
                    raise InvalidError(f"there are more than {INSTRUCTIONS_MAX:,} instructions")
                instruction, markers = read_instruction(_checked(text), self.escape, location)
                heredocs = tuple(map(self._heredoc, markers))
            location = Location(first, self._number)
            yield msgspec.structs.replace(instruction, heredocs=heredocs, location=location)

    def _continued(self, line: str) -> str:
        """Return a line with its continuation lines; comments and empty lines do not end it."""
        first, parts, has_empty_line = self._number, [], False
        while (text := line.rstrip(" \t\r")).endswith(self.escape) and text[-2:] != self.escape * 2:
            parts.append(text[:-1])
            line = ""
            for following in self._lines:
                if not _is_blank_or_comment(following):
                    line = following
                    break
                has_empty_line = has_empty_line or not following.strip(WHITE_SPACE)
        if has_empty_line and line:
            self.warnings.append(f"{self._filename}:{first}: empty continuation line")
        return "".join(parts) + line

    def _heredoc(self, marker: Marker) -> Heredoc:
        lines: list[str] = []
        for line in self._lines:
            if (line.lstrip("\t") if marker.strips_tabs else line) == marker.name:
                return Heredoc(marker, _checked("".join(lines)))
            lines.append(f"{line}\n")
        has_blanks = any(line.strip() == marker.name for line in lines)
        hint = "; remove the blanks around it" if has_blanks else ""
        raise InvalidError(f"unterminated heredoc: no line is {quoted(marker.name)}{hint}")


def _is_blank_or_comment(line: str) -> bool:
    return line.lstrip(WHITE_SPACE)[:1] in {"", "#"}


def _checked(text: str) -> str:
    if "\0" in text:
        raise InvalidError("the instruction contains a NUL character")
    try:
        text.encode()
    except UnicodeEncodeError:
        raise InvalidError("the instruction is not valid UTF-8; save the file as UTF-8") from None
    return text
