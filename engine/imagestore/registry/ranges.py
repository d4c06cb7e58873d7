"""Reads the byte ranges of requests. Pure."""

from __future__ import annotations

import re

_RANGE = re.compile(r"bytes=([0-9]{0,19})-([0-9]{0,19})", re.IGNORECASE)
_CONTENT_RANGE = re.compile(r"(?:bytes[ =])?([0-9]{1,19})-([0-9]{1,19})(?:/(?:\*|[0-9]+))?")


def asked_range(header: str, size: int) -> range | None:
    """Return the bytes that a header `Range` asks for; they are none if it cannot be satisfied.

    The result is None for a malformed header and for several ranges, which RFC 9110 lets a server
    ignore.
    """
    match = _RANGE.fullmatch(header.strip())
    if match is None or not (match[1] or match[2]):
        return None
    if not match[1]:
        return range(max(0, size - int(match[2])), size)
    return range(int(match[1]), min(size, int(match[2]) + 1) if match[2] else size)


def chunk_range(header: str) -> range | None:
    """Return the bytes of a blob that a header `Content-Range` names; None if it is malformed."""
    match = _CONTENT_RANGE.fullmatch(header.strip())
    if match is None or int(match[2]) + 1 < int(match[1]):
        return None
    return range(int(match[1]), int(match[2]) + 1)
