"""Turns what would happen into the output of `swarm simulate`. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from cli.output.views import Listing, Row

VIEW = Listing(
    headers={"ID": "TASK", "Name": "TASK", "From": "FROM", "To": "TO", "RunsAfter": "RUNS AFTER"},
    columns=("Name", "From", "To", "RunsAfter"),
)


def arrival_rows(tasks: Iterable[Mapping[str, Any]]) -> list[Row]:
    """Return a row for each task that a node would be given, in the order of the decisions."""
    return [
        {
            "ID": one["Name"],
            "Name": one["Name"],
            "From": one["From"] or "-",
            "To": one["To"],
            "RunsAfter": "never" if one["Seconds"] is None else f"{one['Seconds']:.1f}s",
        }
        for one in tasks
    ]


def summary(forecast: Mapping[str, Any]) -> str:
    """Say what would find no place, and when the cluster would be at rest."""
    lines = [
        f"{one['Service']}: {one['Tasks']} task{'' if one['Tasks'] == 1 else 's'} would be "
        f"pending: {one['Reason']}"
        for one in forecast["Waiting"]
    ]
    lines += (
        f"{one['Name']} would fail over, and lose up to {one['LossSeconds']:g}s of writes."
        for one in forecast["Tasks"]
        if one.get("LossSeconds")
    )
    if not forecast["IsSettled"]:
        lines.append("The cluster would not converge within an hour.")
    elif forecast["Tasks"] or forecast["Seconds"]:
        lines.append(f"The cluster would converge after {forecast['Seconds']:.1f}s.")
    else:
        lines.append("No task would start or move.")
    return "\n".join(lines)
