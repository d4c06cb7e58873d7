"""Finds the keys by which a user leaves a container's terminal without ending it. Pure.

They are written as in Docker: letters, and `ctrl-` before a letter or a sign, with commas between.

Source: Docker's reference of `--detach-keys`.
"""

from __future__ import annotations

import re

from proto.errors import InvalidError
from proto.text import quoted

DEFAULT_KEYS = b"\x10\x11"

_CONTROL = re.compile(r"ctrl-([a-zA-Z@\[\\\]^_])")
_CONTROL_MASK = 0x1F


def parse_keys(text: str) -> bytes:
    """Return the bytes that the keys send; "" means the default.

    Raises:
        InvalidError: the text names no keys.
    """
    if not text:
        return DEFAULT_KEYS
    keys = bytearray()
    for part in text.split(","):
        match = _CONTROL.fullmatch(part)
        if match is not None:
            keys.append(ord(match[1].upper()) & _CONTROL_MASK)
        elif len(part) == 1 and part.isascii():
            keys.append(ord(part))
        else:
            raise InvalidError(f"Invalid detach keys ({quoted(text)}) provided: {quoted(part)}")
    return bytes(keys)


class KeyScanner:
    """Passes input on until the keys occur in it, however it is cut into pieces."""

    def __init__(self, keys: bytes) -> None:
        """Begin before the first key."""
        self._keys = keys
        self._held = b""

    def take(self, data: bytes) -> tuple[bytes, bool]:
        """Return the input that can be passed on, and whether the keys were pressed.

        What may be the beginning of the keys is held back until it is known.
        """
        data = self._held + data
        place = data.find(self._keys)
        if place >= 0:
            return data[:place], True
        held = next(
            (
                length
                for length in range(min(len(self._keys) - 1, len(data)), 0, -1)
                if data.endswith(self._keys[:length])
            ),
            0,
        )
        self._held = data[len(data) - held :]
        return data[: len(data) - held], False
