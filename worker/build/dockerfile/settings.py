"""An image's configuration during planning, and the instructions that need parsing for it. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable

import msgspec

from gotext.durations import format_duration
from gotext.format import quote
from proto.errors import InvalidError
from proto.objects import HEALTH_NS_MIN
from proto.parsing.address import PORT_MAX
from proto.parsing.json_text import JsonError
from proto.parsing.units.durations import parse_duration
from proto.text import quoted
from worker.build.dockerfile.instructions import Instruction
from worker.images.formats.config import RawConfig, RawHealth
from worker.images.formats.gojson import decode_like_go

# A host address and port before the container's are accepted and ignored, as by Docker.
_PORTS = re.compile(r"(?:.*:)?([0-9]{1,5})(?:-([0-9]{1,5}))?(?:/(tcp|udp|sctp)?)?", re.IGNORECASE)
_RETRIES_MAX = 2**31 - 1


class Settings(RawConfig, rename="pascal", omit_defaults=True):
    """The member `config` of an image, with the fields that only builders use."""

    args_escaped: bool = False
    shell: list[str] | None = None


class BaseImage(msgspec.Struct):
    """What a stage inherits from the configuration blob of an image."""

    os: str = ""
    architecture: str = ""
    variant: str = ""
    author: str = ""
    config: Settings = msgspec.field(default_factory=Settings)


def read_base_image(data: bytes, reference: str) -> BaseImage:
    """Read a configuration blob.

    Raises:
        InvalidError: it has a member of a wrong type.
    """
    try:
        return decode_like_go(data, BaseImage, lists_from_text=("Cmd", "Entrypoint"))
    except JsonError as error:
        raise InvalidError(
            f"the configuration of {reference} cannot be read: it {error}"
        ) from error


def go_strings(strings: Iterable[str]) -> str:
    """Write a list as Docker's history shows commands."""
    return f"[{' '.join(map(quote, strings))}]"


def exposed_ports(specs: Iterable[str]) -> list[str]:
    """Return the single ports of `EXPOSE`, as `80/tcp`, sorted as text.

    Raises:
        InvalidError: a word is no port or range.
    """
    ranges = []
    for spec in specs:
        match = _PORTS.fullmatch(spec)
        if match is None or not int(match[1]) <= int(match[2] or match[1]) <= PORT_MAX:
            raise InvalidError(f"invalid containerPort: {quoted(spec)}")
        ranges.append(((match[3] or "tcp").lower(), int(match[1]), int(match[2] or match[1])))
    ports: list[str] = []
    next_port: dict[str, int] = {}
    for protocol, first, last in sorted(ranges):
        start = max(first, next_port.get(protocol, 0))
        ports += (f"{port}/{protocol}" for port in range(start, last + 1))
        next_port[protocol] = max(start, last + 1)
    return sorted(ports)


def health_check(instruction: Instruction) -> tuple[RawHealth, str]:
    """Return the check of a `HEALTHCHECK`, and its entry in the history.

    Raises:
        InvalidError: a flag has an invalid value.
    """
    kind, *command = instruction.arguments
    test = ["CMD-SHELL" if command and not instruction.is_json else kind, *command]
    names = ("interval", "timeout", "start-period", "start-interval")
    durations = [_duration(instruction, name) if command else 0 for name in names]
    text = instruction.flag("retries") or "0"
    if not re.fullmatch(r"[0-9]{1,10}", text) or int(text) > _RETRIES_MAX:
        raise InvalidError(f"--retries must be a number that is not negative, not {quoted(text)}")
    retries = int(text) if command else 0
    interval, timeout, start_period, start_interval = durations
    shown = " ".join(quote(format_duration(duration)) for duration in durations)
    health = RawHealth(test, interval, timeout, start_period, start_interval, retries)
    return health, f"HEALTHCHECK &{{{go_strings(test)} {shown} {_go_character(retries)}}}"


def _duration(instruction: Instruction, name: str) -> int:
    duration = parse_duration(instruction.flag(name) or "0")
    if duration and duration < HEALTH_NS_MIN:
        raise InvalidError(f"--{name} cannot be less than {format_duration(HEALTH_NS_MIN)}")
    return duration


def _go_character(code: int) -> str:
    """Write a number as a quoted character: Docker's history has the retries in that form."""
    character = chr(code) if code in range(0xD800) else "\ufffd"
    return {"'": r"'\''", '"': "'\"'"}.get(character) or f"'{quote(character)[1:-1]}'"
