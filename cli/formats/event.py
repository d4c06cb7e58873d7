"""Writes the daemon's events as lines of text, as `docker events` does. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Any

_NANOSECONDS = 10**9


def event_line(event: Mapping[str, Any]) -> str:
    """Write an event, with its time in this machine's time zone."""
    seconds, fraction = divmod(event["timeNano"], _NANOSECONDS)
    local = datetime.fromtimestamp(seconds).astimezone()
    zone = local.strftime("%z")
    offset = "Z" if zone == "+0000" else f"{zone[:3]}:{zone[3:]}"
    when = f"{local:%Y-%m-%dT%H:%M:%S}.{fraction:09}{offset}"
    actor = event["Actor"]
    line = f"{when} {event['Type']} {event['Action']} {actor['ID']}"
    attributes = actor.get("Attributes") or {}
    if attributes:
        line += f" ({', '.join(f'{key}={attributes[key]}' for key in sorted(attributes))})"
    return line
