"""Applies Dockerfile instructions to an image's configuration, for `docker import --change`. Pure.

Variables (`$NAME`, `${NAME:-default}`) are expanded with the environment that earlier instructions
have set. In CMD, ENTRYPOINT and HEALTHCHECK they are not, as the shell in the container does that.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

import msgspec

from proto.errors import InvalidError
from proto.objects import HEALTH_NS_MIN
from proto.parsing.address import PORT_MAX
from proto.parsing.json_text import JsonError, decode_json
from proto.parsing.units.durations import parse_positive_duration
from proto.text import WHITE_SPACE, lines_of, whole_number
from worker.images.formats.config import RawConfig, RawHealth

_SHELL = ["/bin/sh", "-c"]
_PORT = re.compile(r"(\d{1,5})(?:-(\d{1,5}))?(?:/(tcp|udp|sctp))?", re.IGNORECASE | re.ASCII)
_VARIABLE = re.compile(
    r"\\\$|\$(?:(?P<plain>[A-Za-z_][A-Za-z0-9_]*)"
    r"|\{(?P<braced>[A-Za-z_][A-Za-z0-9_]*)(?::(?P<operator>[-+])(?P<word>[^}]*))?\})"
)

# Two backslashes at the end are text and do not continue the line.
_CONTINUED = re.compile(r"(?<!\\)\\[ \t]*$")
_WORD = re.compile(r"[^\t\v\f\r ]+")


def apply_changes(changes: Sequence[str], config: RawConfig | None = None) -> RawConfig:
    """Apply instructions in order to a configuration and return the new one.

    Raises:
        InvalidError: an instruction is not valid; the message names it.
    """
    result = msgspec.structs.replace(config) if config is not None else RawConfig()
    for line in _joined(line for change in changes for line in lines_of(change)):
        _apply(result, line.strip(WHITE_SPACE))
    return result


def _joined(lines: Iterable[str]) -> Iterator[str]:
    """Join the lines that end in a backslash with the next; leave out comments and empty lines.

    As in a Dockerfile, a comment or an empty line does not end such a line.
    Source: buildkit frontend/dockerfile/parser.
    """
    begun = ""
    for line in lines:
        text = line.strip(WHITE_SPACE)
        if not text or text.startswith("#"):
            continue
        begun += _CONTINUED.sub("", line)
        if _CONTINUED.search(line) is None:
            yield begun
            begun = ""
    if begun.strip(WHITE_SPACE):
        yield begun


def _apply(config: RawConfig, line: str) -> None:
    word = _split(line)[0]
    instruction, rest = word.upper(), line.removeprefix(word).strip(WHITE_SPACE)
    handler = _HANDLERS.get(instruction)
    if handler is None:
        raise InvalidError(f"{word.lower()} is not a valid change command")
    if not rest and instruction not in {"CMD", "ENTRYPOINT"}:
        raise InvalidError(f"{instruction} requires at least one argument")
    handler(config, rest)


def _cmd(config: RawConfig, rest: str) -> None:
    config.cmd = _command(rest)


def _entrypoint(config: RawConfig, rest: str) -> None:
    config.entrypoint = _command(rest)


def _env(config: RawConfig, rest: str) -> None:
    environment = _environment(config)
    for name, value in _pairs("ENV", rest, environment).items():
        environment[name] = value
    config.env = [f"{name}={value}" for name, value in environment.items()]


def _label(config: RawConfig, rest: str) -> None:
    config.labels = {**(config.labels or {}), **_pairs("LABEL", rest, _environment(config))}


def _expose(config: RawConfig, rest: str) -> None:
    ports = dict(config.exposed_ports or {})
    for word in _split(_expand(rest, _environment(config))):
        match = _PORT.fullmatch(word)
        if match is None:
            raise InvalidError(f"invalid containerPort: {word}")
        first, protocol = int(match[1]), (match[3] or "tcp").lower()
        last = int(match[2] or first)
        if not 0 < first <= last <= PORT_MAX:
            raise InvalidError(f"invalid containerPort: {word}")
        for port in range(first, last + 1):
            ports[f"{port}/{protocol}"] = {}
    config.exposed_ports = ports


def _user(config: RawConfig, rest: str) -> None:
    user = _expand(rest, _environment(config))
    if len(_split(user)) != 1:
        raise InvalidError("USER requires exactly one argument")
    config.user = user


def _volume(config: RawConfig, rest: str) -> None:
    names = _json_list(rest)
    if names is None:
        names = _split(_expand(rest, _environment(config)))
    if not names or not all(name.strip() for name in names):
        raise InvalidError("VOLUME specified can not be an empty string")
    config.volumes = {**(config.volumes or {}), **{name.strip(): {} for name in names}}


def _workdir(config: RawConfig, rest: str) -> None:
    path = _expand(_unquoted(rest), _environment(config))
    # A relative path is appended to the former working directory.
    joined = posixpath.normpath(posixpath.join("/", config.working_dir or "/", path))
    config.working_dir = "/" + joined.lstrip("/")


def _stopsignal(config: RawConfig, rest: str) -> None:
    signal = _expand(rest, _environment(config))
    if not re.fullmatch(r"\d{1,2}|(SIG)?[A-Z][A-Z0-9+-]*", signal, re.IGNORECASE):
        raise InvalidError(f"invalid signal: {signal}")
    config.stop_signal = signal


def _onbuild(config: RawConfig, rest: str) -> None:
    word = rest.split(maxsplit=1)[0].upper()
    if word in {"ONBUILD", "FROM", "MAINTAINER"}:
        raise InvalidError(f"{word} isn't allowed as an ONBUILD trigger")
    config.on_build = [*(config.on_build or ()), rest]


def _healthcheck(config: RawConfig, rest: str) -> None:
    health = RawHealth()
    while rest.startswith("--"):
        option, _, rest = rest.partition(" ")
        rest = rest.strip()
        _health_option(health, option)
    kind, _, command = rest.partition(" ")
    command = command.strip()
    if kind.upper() == "NONE":
        if command:
            raise InvalidError("HEALTHCHECK NONE takes no arguments")
        config.healthcheck = RawHealth(test=["NONE"])
        return
    if kind.upper() != "CMD":
        raise InvalidError(f'Unknown type "{kind}" in HEALTHCHECK (try CMD)')
    if not command:
        raise InvalidError("Missing command after HEALTHCHECK CMD")
    words = _json_list(command)
    health.test = ["CMD", *words] if words is not None else ["CMD-SHELL", command]
    config.healthcheck = health


def _health_option(health: RawHealth, option: str) -> None:
    name, equals, value = option.removeprefix("--").partition("=")
    if not equals:
        raise InvalidError(f"HEALTHCHECK option --{name} needs a value")
    if name == "retries":
        retries = whole_number(value)
        if not retries:
            raise InvalidError(f"--retries must be at least 1 (not {value})")
        health.retries = retries
        return
    fields = {
        "interval": "interval",
        "timeout": "timeout",
        "start-period": "start_period",
        "start-interval": "start_interval",
    }
    if name not in fields:
        raise InvalidError(f"unknown flag: {name}")
    duration = parse_positive_duration(value)
    if 0 < duration < HEALTH_NS_MIN:
        raise InvalidError(f"Interval {name!r} cannot be less than 1ms")
    setattr(health, fields[name], duration)


_HANDLERS: Mapping[str, Callable[[RawConfig, str], None]] = {
    "CMD": _cmd,
    "ENTRYPOINT": _entrypoint,
    "ENV": _env,
    "EXPOSE": _expose,
    "HEALTHCHECK": _healthcheck,
    "LABEL": _label,
    "ONBUILD": _onbuild,
    "STOPSIGNAL": _stopsignal,
    "USER": _user,
    "VOLUME": _volume,
    "WORKDIR": _workdir,
}


def _split(text: str) -> list[str]:
    """Split a text at white space by the rules of Dockerfiles: a no-break space does not count."""
    return _WORD.findall(text)


def _command(rest: str) -> list[str] | None:
    """Read a command in JSON form, or else as a line for the shell; an empty text clears it."""
    words = _json_list(rest)
    if words is not None:
        return words
    return [*_SHELL, rest] if rest else None


def _json_list(text: str) -> list[str] | None:
    """Read a JSON list of strings; None if the text is not one."""
    if not text.startswith("["):
        return None
    try:
        return decode_json(text, list[str])
    except JsonError:
        return None


def _environment(config: RawConfig) -> dict[str, str]:
    pairs = (entry.partition("=") for entry in config.env or ())
    return {name: value for name, _, value in pairs}


def _pairs(instruction: str, rest: str, environment: Mapping[str, str]) -> dict[str, str]:
    """Read pairs as `name=value name="other value"`, or one in the old form `name value`."""
    words = _words(rest)
    if "=" not in words[0]:
        name, _, value = rest.partition(" ")
        if not value.strip():
            raise InvalidError(f"{instruction} must have two arguments")
        return {name: _expand(value.strip(), environment)}
    pairs: dict[str, str] = {}
    for word in words:
        name, equals, value = word.partition("=")
        if not equals:
            raise InvalidError(
                f"Syntax error - can't find = in {word!r}. Must be of the form: name=value"
            )
        name = _unquoted(name)
        if not name:
            raise InvalidError(f"{instruction} names can not be blank")
        pairs[name] = _value(value, environment)
    return pairs


def _words(text: str) -> list[str]:
    """Split a text at white space outside of quotes; quotes and backslashes are kept."""
    pieces = re.findall(r"""(?:\\.|"(?:\\.|[^"\\])*"|'[^']*'|[^\s\\"'])+""", text)
    if not pieces or _is_unbalanced(text):
        raise InvalidError(f"unexpected end of statement while looking for matching quote: {text}")
    return pieces


def _is_unbalanced(text: str) -> bool:
    rest = re.sub(r"""\\.|"(?:\\.|[^"\\])*"|'[^']*'""", "", text)
    return '"' in rest or "'" in rest


def _value(text: str, environment: Mapping[str, str]) -> str:
    """Remove the quotes of a value, and expand variables except inside single quotes."""
    out: list[str] = []
    for piece in re.findall(r"""'[^']*'|"(?:\\.|[^"\\])*"|(?:\\.|[^"'\\])+""", text):
        if piece.startswith("'"):
            out.append(piece[1:-1])
        elif piece.startswith('"'):
            out.append(re.sub(r'\\(["\\])', r"\1", _expand(piece[1:-1], environment)))
        else:
            out.append(re.sub(r"\\(.)", r"\1", _expand(piece, environment)))
    return "".join(out)


def _unquoted(text: str) -> str:
    is_quoted = len(text) > 1 and text[0] == text[-1] and text[0] in "\"'"
    return text[1:-1] if is_quoted else text


def _expand(text: str, environment: Mapping[str, str]) -> str:
    def replacement(match: re.Match[str]) -> str:
        if match[0] == r"\$":
            return "$"
        value = environment.get(match["plain"] or match["braced"], "")
        if match["operator"] == "-":
            return value or match["word"]
        if match["operator"] == "+":
            return match["word"] if value else ""
        return value

    return _VARIABLE.sub(replacement, text)
