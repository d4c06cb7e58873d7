"""Reads MAC addresses as users write them. Pure."""

from __future__ import annotations

import re

from proto.errors import InvalidError
from proto.text import quoted

_FORMS = re.compile(
    r"([0-9a-f]{2}([:-])[0-9a-f]{2}(\2[0-9a-f]{2}){4})|[0-9a-f]{4}(\.[0-9a-f]{4}){2}"
)
_MULTICAST = 1


def parse_mac(text: str) -> str:
    """Return the MAC address of a network interface in the form `02:42:ac:11:00:02`.

    Raises:
        InvalidError: the text is malformed, or no single interface can have the address.
    """
    lower = text.lower()
    if not _FORMS.fullmatch(lower):
        raise InvalidError(
            f"{quoted(text)} is not a valid mac address: use six bytes, such as 02:42:ac:11:00:02"
        )
    packed = bytes.fromhex(re.sub("[:.-]", "", lower))
    if packed[0] & _MULTICAST:
        raise InvalidError(
            f"{quoted(text)} is a multicast address and cannot be assigned to a container: use "
            "one whose first byte is even, such as 02"
        )
    if not any(packed):
        raise InvalidError(f"{quoted(text)} is not a usable MAC address: it must not be all zeros")
    return packed.hex(":")
