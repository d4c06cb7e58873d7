"""Decides the changes to the A or AAAA record of one name. Pure."""

from __future__ import annotations

from collections.abc import Collection


def find_type(address: str) -> str:
    """Return the type of the records for an IP address."""
    return "AAAA" if ":" in address else "A"


def list_additions(kind: str, listed: Collection[str], serving: Collection[str]) -> list[str]:
    """Return the values that a record lacks."""
    return sorted(value for value in serving if find_type(value) == kind and value not in listed)


def list_removals(listed: Collection[str], gone: Collection[str]) -> list[str]:
    """Return the values to remove; none if the record would then be empty."""
    found = sorted(value for value in listed if value in gone)
    return found if len(found) < len(listed) else []
