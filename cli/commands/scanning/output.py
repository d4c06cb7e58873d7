"""What the reports on vulnerabilities have in common."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any

from cli.parsing.flags import Flag
from cli.program import Console
from gotext.durations import human_duration
from proto.errors import InvalidError
from proto.images.scanning import SEVERITIES
from proto.text import printable_json

Json = Mapping[str, Any]

STALE_DAYS = 7
"""Reports warn of advisories that are older."""

APPROXIMATE_NOTE = "* The match is approximate: see what is not covered."
_NAMES_SHOWN_MAX = 3


def _severity(text: str) -> str:
    if text.lower() not in SEVERITIES:
        raise InvalidError(f"must be one of {', '.join(SEVERITIES)}")
    return text.lower()


def _form(text: str) -> str:
    if text not in {"table", "json"}:
        raise InvalidError("must be table or json")
    return text


def severity_flag(name: str, description: str) -> Flag:
    """Return a flag whose value is a severity."""
    return Flag(name, "severity", description, parse=_severity)


FORMAT = Flag("format", "string", "Format output: 'table' or 'json'", parse=_form)


def write_json(console: Console, value: object) -> None:
    """Write one JSON document."""
    console.line(printable_json(json.dumps(value, indent=4, ensure_ascii=False)))


def finding_cells(finding: Json) -> dict[str, str]:
    """Return the cells of a finding that all tables have."""
    return {
        "VULNERABILITY": finding["ID"] + ("*" if finding["Approximate"] else ""),
        "SEVERITY": finding["Severity"],
        "PACKAGE": finding["Package"],
        "VERSION": finding["Version"],
        "FIXED IN": finding["FixedVersion"] or "no fix",
    }


def some_names(names: Sequence[str], *, truncate: bool) -> str:
    """Join names; with `truncate`, only the first few."""
    more = len(names) - _NAMES_SHOWN_MAX
    if not truncate or more <= 0:
        return ", ".join(names)
    return f"{', '.join(names[:_NAMES_SHOWN_MAX])} and {more} more"


def counted(count: int, noun: str) -> str:
    """Return a number with its noun."""
    return f"{count} {noun}{'' if count == 1 else 's'}"


def summary(severities: Sequence[str], *, is_covered: bool) -> str:
    """Count findings by severity. Without any, do not call an image clean that is not covered."""
    if not severities:
        return "No findings" if is_covered else "No findings in what is covered"
    counts = (f"{severities.count(word)} {word}" for word in SEVERITIES[::-1] if word in severities)
    return f"{counted(len(severities), 'finding')}: {', '.join(counts)}"


def age_line(database: Json) -> str:
    """Say how old the advisories are."""
    if database["AgeSeconds"] is None:
        return "Advisories: none"
    age = human_duration(database["AgeSeconds"]).lower()
    return f"Advisories: {database['Advisories']}, {age} old (imported {database['UpdatedAt']})"


def warn_of_database(console: Console, database: Json) -> None:
    """Warn of advisories that are missing or old, or whose download has failed."""
    age = database["AgeSeconds"]
    ages = database.get("EcosystemAgeSeconds", {})
    stale = [name for name, seconds in ages.items() if seconds > STALE_DAYS * 86_400]
    if age is None:
        console.warn("WARNING: there are no advisories yet: run swarm vulndb update")
    elif 0 < len(stale) < len(ages):
        named = ", ".join(f"for {name} are {ages[name] // 86_400} days old" for name in stale)
        console.warn(f"WARNING: the advisories {named}: run swarm vulndb update")
    elif age > STALE_DAYS * 86_400:
        console.warn(
            f"WARNING: the advisories are {age // 86_400} days old: run swarm vulndb update"
        )
    if database["Error"]:
        console.warn(f"WARNING: the last download of advisories failed: {database['Error']}")
