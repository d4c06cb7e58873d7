"""Reads the values of flags: pairs, CSV records, addresses, ulimits, command lines and others.

Pure, except for `read_env_file`, which reads a file, and `environment`, which reads a variable.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Sequence
from ipaddress import ip_address, ip_network
from typing import NamedTuple

from cli.files.contentfile import given_text
from proto.containers.ulimits import ULIMITS
from proto.errors import InvalidError
from proto.networking.fixed_addresses import IPV4_OPTION, IPV6_OPTION
from proto.parsing.address import join_port, split_port
from proto.text import whole_number
from stack.variables.envfile import env_lines

_DOMAIN = re.compile(
    r"(:?(?:[a-zA-Z0-9]|[a-zA-Z0-9][a-zA-Z0-9\-]*[a-zA-Z0-9])"
    r"(:?\.(?:[a-zA-Z0-9]|[a-zA-Z0-9][a-zA-Z0-9\-]*[a-zA-Z0-9]))*)\.?"
)


def csv_fields(text: str) -> list[str]:
    """Split a CSV record into its fields."""
    import csv  # noqa: PLC0415 -- rare among commands, and costs time

    try:
        return next(csv.reader([text], strict=True), [])
    except csv.Error as error:
        raise InvalidError(f"parse error: {error}") from None


def csv_pairs(text: str) -> list[tuple[str, str]]:
    """Split a CSV record into pairs of a key, in lower case, and a value.

    Raises:
        InvalidError: a field does not have the form `key=value`.
    """
    pairs = []
    for field in csv_fields(text):
        key, separator, value = field.partition("=")
        if not separator or not key:
            raise InvalidError(f"invalid field '{field}' must be a key=value pair")
        pairs.append((key.lower(), value))
    return pairs


def environment(text: str) -> str:
    """Read the value of --env. A name alone gets the value of this process's variable."""
    name, separator, _ = text.partition("=")
    if not name:
        raise InvalidError(f"invalid environment variable: {text}")
    if separator or name not in os.environ:
        return text
    return f"{name}={os.environ[name]}"


def merged_environment(*lists: Sequence[str]) -> list[str]:
    """Join lists of variables. If a name occurs more than once, its last value counts."""
    merged: dict[str, str] = {}
    for variable in (variable for variables in lists for variable in variables):
        name = variable.partition("=")[0]
        merged.pop(name, None)
        merged[name] = variable
    return list(merged.values())


def read_env_file(path: str) -> list[str]:
    """Read the file that `--env-file` names: one variable in each line, and comments after `#`.

    Raises:
        CommandError: the file cannot be read.
    """
    return env_lines(given_text(path), os.environ, path)


def address(text: str) -> str:
    """Check an IP address."""
    try:
        return str(ip_address(text.strip()))
    except ValueError:
        raise InvalidError(f"IP address is not correctly formatted: {text}") from None


def subnet(text: str) -> str:
    """Check a subnet in CIDR form."""
    try:
        return str(ip_network(text.strip(), strict=False))
    except ValueError:
        raise InvalidError(f"invalid string being converted to CIDR: {text}") from None


def domain(text: str) -> str:
    """Check a DNS search domain. A single "." stands for no search domain at all."""
    trimmed = text.strip(" ")
    if trimmed == ".":
        return trimmed
    if not _DOMAIN.fullmatch(trimmed) or len(trimmed) > 255:  # noqa: PLR2004 -- RFC 1035
        raise InvalidError(f"{text} is not a valid domain")
    return trimmed


def extra_host(text: str) -> str:
    """Check the value of --host, `NAME:ADDRESS` or `NAME=ADDRESS`, and return it with a colon."""
    name, separator, where = text.partition("=" if "=" in text else ":")
    if not separator or not name:
        raise InvalidError(f'bad format for add-host: "{text}"')
    bare = where.removeprefix("[").removesuffix("]")
    try:
        ip_address(bare)
    except ValueError:
        if where != "host-gateway":
            raise InvalidError(f'invalid IP address in add-host: "{where}"') from None
    return f"{name}:{bare}"


def hosts_line(text: str) -> str:
    """Return the line of /etc/hosts for `NAME:ADDRESS`. A service's spec holds such lines."""
    name, _, where = text.partition(":")
    return f"{where} {name}"


def listen_address(text: str) -> str:
    """Check the address on which a manager listens, `ADDRESS[:PORT]`, and add the default port."""
    bare = text.removeprefix("tcp://")
    return join_port(*split_port(bare, "address"))


class Ulimit(NamedTuple):
    """A resource limit of setrlimit(2), where -1 means unlimited."""

    name: str
    soft: int
    hard: int

    def engine(self) -> dict[str, object]:
        """Return the Engine's JSON."""
        return {"Name": self.name, "Hard": self.hard, "Soft": self.soft}


def ulimit(text: str) -> Ulimit:
    """Read `name=soft[:hard]`."""
    name, separator, values = text.partition("=")
    if not separator:
        raise InvalidError(f"invalid ulimit argument: {text}")
    if name not in ULIMITS:
        raise InvalidError(f"invalid ulimit type: {name}")
    parts = values.split(":")
    if len(parts) > 2:  # noqa: PLR2004 -- soft and hard
        raise InvalidError(f"too many limit value arguments - {values}, can only have up to two")
    try:
        numbers = [int(part) for part in parts]
    except ValueError:
        raise InvalidError(f"invalid ulimit value: {values}") from None
    soft, hard = numbers[0], numbers[-1]
    if hard != -1 and (soft > hard or soft == -1):
        raise InvalidError(
            f"ulimit soft limit must be less than or equal to hard limit: {soft} > {hard}"
        )
    return Ulimit(name, soft, hard)


def placement_preference(text: str) -> str:
    """Read the value of --placement-pref, `spread=LABEL`, and return the label."""
    strategy, separator, argument = text.partition("=")
    if not separator or not strategy:
        raise InvalidError('placement preference must be of the format "<strategy>=<arg>"')
    if strategy != "spread":
        raise InvalidError(
            f"unsupported placement preference {strategy} (only spread is supported)"
        )
    return argument


def generic_resources(values: Iterable[str]) -> list[dict[str, object]]:
    """Turn generic resources of the form `KIND=COUNT` into the Engine's JSON.

    Raises:
        InvalidError: a value is malformed, or names a single resource instead of a count.
    """
    found: list[dict[str, object]] = []
    for value in values:
        kind, separator, count = value.partition("=")
        if not separator or not kind or not count or "=" in count:
            raise InvalidError(
                "invalid generic resource specification: could not parse GenericResource: "
                f"incorrect term {value}, missing '=' or malformed expression"
            )
        number = whole_number(count)
        if number is None:
            raise InvalidError(
                "invalid generic-resource request "
                f"`{kind}={count}`, Named Generic Resources is not supported for service create "
                "or update"
            )
        found.append({"DiscreteResourceSpec": {"Kind": kind, "Value": number}})
    return found


class NetworkAttachment(NamedTuple):
    """A network that a service is to join. `target` is the name or ID that the user typed."""

    target: str
    aliases: tuple[str, ...] = ()
    driver_options: tuple[tuple[str, str], ...] = ()


def network(text: str) -> NetworkAttachment:
    """Read a network's name, or `name=…,alias=…,driver-opt=key=value,ip=…,ip6=…`."""
    if not re.search(r"\w=\w", text):
        return NetworkAttachment(text)
    target, aliases, options = "", [], []
    for key, value in csv_pairs(text):
        match key.strip():
            case "name":
                target = value.strip()
            case "alias":
                aliases.append(value.strip())
            case "driver-opt":
                option, separator, setting = value.partition("=")
                if not separator or not option:
                    raise InvalidError("invalid key value pair format in driver options")
                options.append((option.strip().lower(), setting.strip()))
            case "ip":
                options.append((IPV4_OPTION, value.strip()))
            case "ip6":
                options.append((IPV6_OPTION, value.strip()))
            case other:
                raise InvalidError(f"invalid field key {other}")
    if not target:
        raise InvalidError("network name/id is not specified")
    return NetworkAttachment(target, tuple(aliases), tuple(options))


class FileReference(NamedTuple):
    """A secret or config that a service is to use, identified by its name."""

    source: str
    target: str
    uid: str = "0"
    gid: str = "0"
    mode: int = 0o444

    def engine(self, kind: str, identifier: str) -> dict[str, object]:
        """Return the Engine's JSON; `kind` is "Secret" or "Config"."""
        return {
            "File": {"Name": self.target, "UID": self.uid, "GID": self.gid, "Mode": self.mode},
            f"{kind}ID": identifier,
            f"{kind}Name": self.source,
        }


def secret(text: str) -> FileReference:
    """Read a secret's name, or `source=…,target=…,uid=…,gid=…,mode=…`."""
    return _file_reference(text, "secret")


def config(text: str) -> FileReference:
    """Read a config's name, or `source=…,target=…,uid=…,gid=…,mode=…`."""
    return _file_reference(text, "config")


def _file_reference(text: str, kind: str) -> FileReference:
    fields = csv_fields(text)
    if len(fields) == 1 and "=" not in fields[0]:
        return FileReference(fields[0], fields[0])
    found = {"uid": "0", "gid": "0", "mode": "0444"}
    for key, value in csv_pairs(text):
        name = "source" if key == "src" else key
        if name not in {"source", "target", "uid", "gid", "mode"}:
            raise InvalidError(f"invalid field in {kind} request: {key}")
        found[name] = value
    if not found.get("source"):
        raise InvalidError("source is required")
    mode_text = found["mode"]
    octal = mode_text.startswith("0") and mode_text.isdigit()
    try:
        mode = int(mode_text, 8) if octal else int(mode_text, 0)
    except ValueError:
        raise InvalidError(f"invalid mode {mode_text!r}: must be a number, such as 0444") from None
    target = found.get("target") or found["source"]
    return FileReference(found["source"], target, found["uid"], found["gid"], mode)
