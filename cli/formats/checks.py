"""Writes what `swarm doctor` has found, with the worst last, where it stays in sight. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any, get_args

from cli.output.views import Listing, Row
from proto.monitoring.checks import Grade, Topic, some_of

CHECKS_VIEW = Listing(
    headers={name: name.upper() for name in ("Grade", "Topic", "Nodes", "What", "Remedy")},
    columns=("Grade", "Topic", "Nodes", "What", "Remedy"),
)
_ORDER = {word: place for place, word in enumerate((*get_args(Grade), *get_args(Topic)))}
_INDENT = 23


def check_rows(checks: Sequence[Mapping[str, Any]]) -> list[Row]:
    """Return a row for each check, for --format."""
    return [{**one, "Nodes": ",".join(one["Nodes"])} for one in checks]


def checks_text(checks: Sequence[Mapping[str, Any]]) -> str:
    """Return a line for each check, one for its remedy, and a summary."""
    lines = []
    for one in sorted(
        checks, key=lambda one: [_ORDER.get(one[by], 0) for by in ("Grade", "Topic")]
    ):
        where = f"{some_of(one['Nodes'])}: " if one["Nodes"] else ""
        lines.append(f"{one['Grade']:<9}{one['Topic']}".ljust(_INDENT) + where + one["What"])
        if one["Remedy"]:
            lines.append(" " * _INDENT + one["Remedy"])
    counts = Counter(one["Grade"] for one in checks)
    summary = ", ".join(f"{grade}: {counts[grade]}" for grade in get_args(Grade))
    return "\n".join((*lines, "", summary, ""))
