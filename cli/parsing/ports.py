"""Reads the values of `--publish`: `8080:80/udp`, ranges, and `published=…,target=…,mode=…`. Pure.

The result is one `Port` for each published port, since a value with a range has several.
"""

from __future__ import annotations

import re

from cli.parsing.values import csv_pairs
from proto.errors import InvalidError
from proto.parsing.address import PORT_MAX
from proto.text import whole_number
from stack.schema.ports import MODES, PROTOCOLS, Port, parse_short, split_host


def parse_publish(text: str) -> list[Port]:
    """Read one value of `--publish`.

    Raises:
        InvalidError: the value is not valid. The message is that of Docker's client.
    """
    return [_long(text)] if re.search(r"\w=\w", text) else _short(text)


def parse_unpublish(text: str) -> list[Port]:
    """Read one value of `--publish-rm`; the mode is "" if the value names none."""
    named = re.search(r"\bmode=", text, re.IGNORECASE)
    return [port if named else port._replace(mode="") for port in parse_publish(text)]


def parse_forwarded(text: str) -> tuple[int, int]:
    """Read a port of this machine and one of a container, `8080:80`; a single port stands for both.

    The port of this machine may be missing or 0, as in `:80`: then the kernel chooses it.

    Raises:
        InvalidError: the value is not valid.
    """
    local, colon, inner = text.rpartition(":")
    target = _number("container", inner)
    if not target:
        raise InvalidError("invalid container port (0): must be between 1 and 65535")
    return (_number("local", local or "0") if colon else target), target


def _number(name: str, text: str) -> int:
    if not (text.isascii() and text.isdigit()):
        raise InvalidError(
            f"invalid {name} port ({text}): value must be an integer: invalid syntax"
        )
    number = whole_number(text)
    if number is None or number > PORT_MAX:
        raise InvalidError(
            f"invalid {name} port ({text}): value must be an integer: value out of range"
        )
    return number


def _long(text: str) -> Port:
    port = Port(0)
    for key, value_text in csv_pairs(text):
        value = value_text.lower()
        match key:
            case "target":
                port = port._replace(target=_number("target", value))
            case "published":
                port = port._replace(published=_number("published", value))
            case "protocol":
                if value not in PROTOCOLS:
                    raise InvalidError(f"invalid protocol value '{value}'")
                port = port._replace(protocol=value)
            case "mode":
                if value not in MODES:
                    raise InvalidError(
                        f"invalid publish mode value ({value}): must be either 'ingress' or 'host'"
                    )
                port = port._replace(mode=value)
            case _:
                raise InvalidError(f"invalid field key: {key}")
    if not port.target:
        raise InvalidError("missing mandatory field 'target'")
    return port


def _short(text: str) -> list[Port]:
    address, rest = split_host(text)
    return [port._replace(address=address) for port in parse_short(rest)]
