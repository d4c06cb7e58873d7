"""The one filter for everything that lists, streams and reports show."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from aiohttp import web

from engine.gate.call import CALL, policy_of
from engine.gate.policy import Policy, Resource
from engine.interfaces.principal import Principal


class Visibility:
    """Tells which objects the caller of a request may see."""

    def __init__(self, policy: Policy, principal: Principal, *, is_complete: bool) -> None:
        """Ask `policy` about `principal`, unless that sees everything."""
        self._policy = policy
        self._principal = principal
        self.is_complete = is_complete

    def shows(self, *resources: Resource) -> bool:
        """Tell whether the caller may see all of these objects."""
        return self.is_complete or all(
            self._policy.shows(self._principal, resource) for resource in resources
        )

    def rows[T](self, rows: Iterable[T], describe: Callable[[T], Resource]) -> Iterable[T]:
        """Return the objects that the caller may see.

        Call this before applying the request's own filters and limits, whose results would
        otherwise depend on hidden objects.
        """
        if self.is_complete:
            return rows
        return [row for row in rows if self._policy.shows(self._principal, describe(row))]

    def rows_in[T](
        self,
        rows: Iterable[T],
        describe: Callable[[T], Resource],
        collection_of: Callable[[T], str],
    ) -> Iterable[T]:
        """Do what `rows` does for objects of one kind, with one decision for each collection."""
        if self.is_complete or self._principal.kind != "user":
            return self.rows(rows, describe)
        decided: dict[str, bool] = {}
        shown = []
        for row in rows:
            collection = collection_of(row)
            is_shown = decided.get(collection)
            if is_shown is None:
                is_shown = decided[collection] = self.shows(describe(row))
            if is_shown:
                shown.append(row)
        return shown

    def reports[T](
        self, rows: Iterable[T], mentioned: Callable[[T], Iterable[Resource]]
    ) -> list[T]:
        """Return the rows of a report that mention only objects that the caller may see."""
        return [row for row in rows if self.is_complete or self.shows(*mentioned(row))]


def visibility_of(request: web.Request) -> Visibility:
    """Return the filter for a request. The gate sends no list whose handler has not taken it."""
    call = request[CALL]
    call.is_filtered = True
    return Visibility(policy_of(request), call.principal, is_complete=not call.is_restricted)
