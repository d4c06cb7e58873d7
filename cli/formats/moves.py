"""Turns the moves of a rebalancing into the rows of a table, and says how it ended. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from cli.output.views import Listing, Row

VIEW = Listing(
    headers={"ID": "SERVICE ID", "Name": "TASK", "From": "FROM", "To": "TO"},
    columns=("Name", "From", "To"),
)


def move_rows(moves: Iterable[Mapping[str, Any]]) -> list[Row]:
    """Return a row for each move, in their order."""
    return [
        {"ID": one["ServiceID"], "Name": one["Name"], "From": one["From"], "To": one["To"]}
        for one in moves
    ]


def outcome_of(service: Mapping[str, Any]) -> str | None:
    """Return how the rebalancing of a service ended; None while it is under way."""
    rebalance = service.get("Rebalance") or {}
    outcome, count = rebalance.get("Outcome", ""), rebalance.get("Moves", 0)
    if not outcome:
        return None
    text = f"{service['Spec']['Name']}: {count} task{'' if count == 1 else 's'} moved"
    return text if outcome == "done" else f"{text}; stopped because {outcome}"
