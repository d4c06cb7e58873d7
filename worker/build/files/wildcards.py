"""Matches one name of a path against a wildcard of `COPY`. Pure.

Source: the documentation of Go's `path/filepath.Match`.
"""

from __future__ import annotations

import re

from proto.errors import InvalidError
from proto.text import quoted

_TOKEN = re.compile(r"\\(.)|\[(\^?)((?:\\.|[^\]\\])+)\]|(.)", re.DOTALL)
_RANGE = re.compile(r"\\?(.)(?:-\\?(.))?", re.DOTALL)


def has_wildcards(path: str) -> bool:
    """Tell whether a path has a `*`, `?` or `[` that is not escaped."""
    return any(letter in "*?[" for letter in re.sub(r"\\.", "", path))


def matcher(pattern: str) -> re.Pattern[str]:
    """Return an expression whose `fullmatch` accepts the names that a pattern matches.

    Raises:
        InvalidError: the pattern is malformed.
    """
    runs = [""]
    for escaped, negation, members, plain in _TOKEN.findall(pattern):
        if plain == "[":
            raise InvalidError(f"syntax error in pattern {quoted(pattern)}: write [ as [[]")
        if plain == "*":
            runs.append("")
        elif members:
            ranges = [(low, high or low) for low, high in _RANGE.findall(members)]
            inside = "".join(f"{re.escape(a)}-{re.escape(b)}" for a, b in ranges if a <= b)
            runs[-1] += f"[{negation}{inside}]" if inside else "." if negation else "(?!)"
        else:
            runs[-1] += "." if plain == "?" else re.escape(escaped or plain)
    # The first place where a run between two stars fits is as good as any, so nothing backtracks.
    middle = "".join(f"(?>.*?{run})" for run in runs[1:-1])
    return re.compile(runs[0] + middle + (f".*{runs[-1]}" if runs[1:] else ""), re.DOTALL)
