"""Reads the progress of pulls, pushes and loads, a stream of JSON objects. Pure.

`MessageReader` reads the objects from the parts in which the stream arrives; `message_line` decides
how to show one.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from cli.output.convergence import Line
from gotext.units import human_size
from proto.errors import InvalidError

MESSAGE_BYTES_MAX = 8 << 20
_BAR_WIDTH = 50


class MessageReader:
    """Joins the parts of a stream, and returns the objects that are complete."""

    def __init__(self) -> None:
        """Begin at the start of a stream."""
        self._text = b""

    def feed(self, data: bytes) -> list[dict[str, Any]]:
        """Add a part of the stream; return the objects in the lines that are complete now.

        Raises:
            InvalidError: a line is not JSON, or too long.
        """
        *lines, self._text = (self._text + data).split(b"\n")
        if len(self._text) > MESSAGE_BYTES_MAX:
            raise InvalidError("the daemon's progress stream has an unterminated line")
        return [message for line in lines for message in _objects(line)]

    def finish(self) -> list[dict[str, Any]]:
        """Return the objects in the last line, which may end without a line break."""
        rest, self._text = self._text, b""
        return _objects(rest)


def _objects(line: bytes) -> list[dict[str, Any]]:
    """Decode the objects in a line. A daemon may write several objects without a line break."""
    found, decoder = [], json.JSONDecoder()
    try:
        text = line.decode()
        at = len(text) - len(text.lstrip())
        while at < len(text):
            message, at = decoder.raw_decode(text, at)
            found.append(message)
            at += len(text[at:]) - len(text[at:].lstrip())
    except ValueError as error:
        raise InvalidError(f"the daemon's progress stream is not JSON: {line[:100]!r}") from error
    return [message for message in found if isinstance(message, dict)]


def message_error(message: Mapping[str, Any]) -> str:
    """Return the error in a progress message; "" if it has none."""
    detail = (message.get("errorDetail") or {}).get("message")
    return str(detail or message.get("error") or "")


def message_line(message: Mapping[str, Any]) -> Line | str | None:
    """Return what to show for a progress message: a line that may change, a text, or nothing."""
    if "stream" in message:
        return str(message["stream"])
    status = message.get("status", "")
    if not status:
        return None
    name = message.get("id", "")
    detail = message.get("progressDetail") or {}
    current, total = detail.get("current", 0), detail.get("total", 0)
    if not current:
        return Line(name, status) if name else f"{status}\n"
    if not total:
        return Line(name, f"{status} {human_size(current)}", is_bar=True)
    filled = min(_BAR_WIDTH, round(current / total * _BAR_WIDTH))
    bar = ("=" * max(0, filled - 1) + ">").ljust(_BAR_WIDTH)
    sizes = f"{human_size(current)}/{human_size(total)}"
    return Line(name, f"{status} [{bar}] {sizes:>17}", is_bar=True)
