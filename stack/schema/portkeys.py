"""Reads the key `ports` of a service, in its short and long forms. Pure."""

from __future__ import annotations

from typing import Any

from proto.errors import InvalidError
from stack.report import LimitError
from stack.schema.ports import parse_short, split_host
from stack.schema.values import Spot, fields, ignored, items, port, text

PORTS_MAX = 10_000
"""How many ports a service may publish."""
_VALUES_PER_PORT = 4

_LONG_PORT = fields(
    {
        "mode": text,
        "target": port,
        "published": port,
        "protocol": text,
        "host_ip": text,
        "name": text,
        "app_protocol": ignored(text, "it is only a hint for tools"),
    }
)


def ports(value: Any, spot: Spot) -> list[dict[str, Any]]:
    """Read a list of ports; a range becomes an item for each of its numbers."""
    found: list[dict[str, Any]] = []

    def read(item: Any, here: Spot) -> None:
        expanded = _port(item, here)
        found.extend(expanded)
        if len(found) > PORTS_MAX:
            raise LimitError(spot.wrong(f"has more than {PORTS_MAX} ports").message)
        here.add_values(_VALUES_PER_PORT * (len(expanded) - 1))

    items(read, is_unique=True)(value, spot)
    return found


def _port(value: Any, spot: Spot) -> list[dict[str, Any]]:
    if isinstance(value, bool) or not isinstance(value, dict | str | int | float):
        raise spot.wrong("must be a port such as 8080:80, or a mapping")
    try:
        return _long_port(value, spot) if isinstance(value, dict) else _short_port(str(value))
    except _NotAPortError as error:
        raise spot.wrong(f"is not a valid port: {error.message}") from None


class _NotAPortError(InvalidError):
    """The short form of a port is invalid; the message has no position yet."""


def _long_port(value: dict[str, Any], spot: Spot) -> list[dict[str, Any]]:
    published = value.get("published")
    if not isinstance(published, str) or (published and "-" not in published[1:]):
        return [_LONG_PORT(value, spot)]
    found = _LONG_PORT({key: item for key, item in value.items() if key != "published"}, spot)
    if not published:
        return [found]
    return [found | {"published": item["published"]} for item in _short_port(f"{published}:1")]


def _short_port(value: str) -> list[dict[str, Any]]:
    address, *numbers = value.rsplit(":", 2)
    if ":" in address and not address.startswith("["):
        value = ":".join([f"[{address}]", *numbers])  # Compose takes IPv6 without brackets.
    try:
        address, rest = split_host(value)
        found = parse_short(rest)
    except InvalidError as error:
        raise _NotAPortError(error.message) from None
    return [
        {
            "mode": item.mode,
            "target": item.target,
            **({"published": item.published} if item.published else {}),
            "protocol": item.protocol,
            **({"host_ip": address} if address else {}),
        }
        for item in found
    ]
