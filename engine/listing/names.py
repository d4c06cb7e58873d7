"""Applies the filter `name` where it takes regular expressions: containers, networks, volumes."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

from aiohttp import web

from engine.listing.filters import Filters


async def select_by_name[T](
    request: web.Request,
    filters: Filters,
    rows: Iterable[T],
    names_of: Callable[[T], Sequence[str]],
) -> Iterable[T]:
    """Return the rows of which a name contains a match.

    Raises:
        SwarmError: the patterns take too long, or their process has failed.
    """
    if "name" not in filters:
        return rows
    from engine.fairness.matching import match_names  # noqa: PLC0415 -- only with this filter

    named = [(row, names_of(row)) for row in rows]
    found = await match_names(request, filters["name"], [n for _, names in named for n in names])
    return [row for row, names in named if not found.isdisjoint(names)]
