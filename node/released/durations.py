"""A released helper that the grammar of durations has made unnecessary. Pure."""

from __future__ import annotations

import re

_DAYS = re.compile(r"(?<![0-9.])([0-9]{1,6}(?:\.[0-9]{1,9})?)([dw])")


def expand_days(text: str) -> str:
    """Write the days and weeks of a duration, which Go's form lacks, as hours."""
    return _DAYS.sub(lambda part: f"{float(part[1]) * (24 if part[2] == 'd' else 168):f}h", text)
