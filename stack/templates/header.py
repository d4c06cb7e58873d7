"""Reads the comments at the top of a template. Pure."""

from __future__ import annotations

import re
from itertools import takewhile

_FIELD = re.compile(r"#\s*(\w+):\s*(.*?)\s*")


def read_header(text: str) -> dict[str, str]:
    """Return fields such as `slogan`, `tags` and `port`."""
    lines = takewhile(lambda line: line.startswith("#") or not line.strip(), text.splitlines())
    return {found[1]: found[2] for found in map(_FIELD.fullmatch, lines) if found}


def is_hidden(header: dict[str, str]) -> bool:
    """Tell whether the catalog's own product does not offer a template."""
    return header.get("ignore") == "true"
