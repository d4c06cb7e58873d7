"""Converts the stored database and dismissals to their JSON. Pure."""

from __future__ import annotations

from collections.abc import Collection
from functools import lru_cache

from gotext.timestamps import elapsed_seconds, rfc3339
from manager.scanning.state import DEFAULT_URLS, database_of, next_update_at
from manager.scanning.verdict import applicable
from manager.store import View
from manager.store.images.repositories import split_name
from proto.errors import InvalidError
from proto.images.references import parse_reference
from proto.images.scanning import DatabaseStatus, WireDismissal
from proto.objects import Dismissal


def _time(seconds: float | None) -> str:
    return rfc3339(int(seconds)) if seconds else ""


def database_status(view: View, now: float) -> DatabaseStatus:
    """Describe the database. Importing an old archive does not make it young."""
    row = database_of(view)
    since = min(row.imported_at, row.newest_at or row.imported_at, *row.newest_by_family.values())
    return DatabaseStatus(
        updated_at=_time(row.imported_at),
        newest_advisory_at=_time(row.newest_at),
        age_seconds=elapsed_seconds(since, now) if row.images else None,
        advisories=row.advisories,
        ecosystems=dict(sorted(row.ecosystems.items())),
        size=sum(file.size_bytes for file in filter(None, map(view.images.get, row.images))),
        urls=row.urls or DEFAULT_URLS,
        interval_seconds=int(row.interval_seconds),
        next_update_at=_time(next_update_at(row)),
        error=row.error,
        ecosystem_age_seconds={
            name: elapsed_seconds(min(time, row.imported_at), now)
            for name, time in sorted(row.newest_by_family.items())
        },
        malformed=row.malformed,
    )


@lru_cache(4096)
def wire_dismissal(row: Dismissal) -> WireDismissal:
    """Return a dismissal as the API shows it."""
    return WireDismissal(
        id=row.id,
        vulnerability=row.vulnerability,
        collection=row.collection,
        repository=row.repository,
        package=row.package,
        reason=row.reason,
        author=row.author,
        expires_at=_time(row.expires_at),
    )


def dismissals_for(
    view: View, collections: Collection[str], repository: str, now: float, authority: str = ""
) -> tuple[WireDismissal, ...]:
    """Return the dismissals that hold for a repository in any of some collections."""
    rows = applicable(view.table(Dismissal), collections, repository, now, authority)
    return tuple(map(wire_dismissal, sorted(rows, key=lambda row: (-row.expires_at, row.id))))


def repository_of(view: View, name: str) -> str:
    """Return a name without tag, digest and the cluster's own host; "" if it is invalid."""
    parts = split_name(view, name)
    if parts is not None:
        return parts[0]
    try:
        return parse_reference(name).familiar_name
    except InvalidError:
        return ""
