"""Turns what would happen into the output of `swarm simulate`. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

import msgspec

from cli.output.views import Listing, Row
from proto.services.survival import Fate, describe_fate, list_remedies

VIEW = Listing(
    headers={"ID": "TASK", "Name": "TASK", "From": "FROM", "To": "TO", "RunsAfter": "RUNS AFTER"},
    columns=("Name", "From", "To", "RunsAfter"),
)


def arrival_rows(tasks: Iterable[Mapping[str, Any]]) -> list[Row]:
    """Return a row for each task that a node would be given, in the order of the decisions."""
    return [
        {
            "ID": task["Name"],
            "Name": task["Name"],
            "From": task["From"] or "-",
            "To": task["To"],
            "RunsAfter": "never" if task["Seconds"] is None else f"{task['Seconds']:.1f}s",
        }
        for task in tasks
    ]


def summary(forecast: Mapping[str, Any]) -> str:
    """Say what would find no place, what becomes of each application, and when all is at rest."""
    lines = [
        f"{short['Service']}: {short['Tasks']} task{'' if short['Tasks'] == 1 else 's'} would be "
        f"pending: {short['Reason']}"
        for short in forecast["Waiting"]
    ]
    fates = msgspec.convert(forecast.get("Applications", ()), list[Fate])
    lines += (f"{describe_fate(fate)}." for fate in fates)
    lines += (f"Remedy: {remedy}." for remedy in list_remedies(fates))
    if not forecast.get("HasQuorum", True):
        lines.append("Without a quorum, no task would start or move. Those on other nodes run on.")
    elif not forecast["IsSettled"]:
        lines.append("The cluster would not converge within an hour.")
    elif forecast["Tasks"] or forecast["Seconds"]:
        lines.append(f"The cluster would converge after {forecast['Seconds']:.1f}s.")
    else:
        lines.append("No task would start or move.")
    return "\n".join(lines)
