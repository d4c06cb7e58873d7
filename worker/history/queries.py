"""Reads the history's file. Loaded at the first request.

SQLite does not notice a damaged value, so each is cast to the type that it must have.
"""

from __future__ import annotations

# ruff: noqa: S608 -- Only constants are put into the statements.
import sqlite3
from collections.abc import Sequence

import msgspec

from proto.monitoring.history import (
    TIERS,
    DeploymentMark,
    History,
    Point,
    RequestPoint,
    ServiceUsage,
    choose_tier,
)
from worker.history.samples import Totals, average
from worker.history.schema import ADD_TOTALS, NODE_SERIES

_NUMBER = "max(ifnull(CAST({} AS INTEGER), 0), 0)"
_TEXT = "ifnull(CAST({} AS TEXT), '')"
_COLUMNS = ", ".join(map(_NUMBER.format, Totals._fields))
# The order of a cross join is fixed: steps first, and then the rows of each by their key.
_ROWS = "steps CROSS JOIN totals USING (tier, number)"
_IN_RANGE = "tier = :tier AND time BETWEEN :first AND :until"
_IS_MEASURED = "BETWEEN 1e-6 AND 1e9"


def read_history(
    db: sqlite3.Connection, until: int, span_seconds: int, service_id: str, *, with_services: bool
) -> History:
    """Return the history of a service on this node, or with an empty ID that of the machine.

    A service's deployments are complete whatever the time: another node may have seen them earlier.
    """
    tier, since = choose_tier(span_seconds), until - span_seconds
    step_seconds = TIERS[tier].step_seconds
    bounds = {"tier": tier, "first": since - step_seconds + 1, "until": until}
    return History(
        since=since,
        until=until,
        step_seconds=step_seconds,
        points=_read_points(db, bounds, service_id),
        deployments=[
            row for row in _read_deployments(db, service_id) if service_id or row.time >= since
        ],
        services=_read_services(db, bounds) if with_services else [],
    )


def read_requests(
    db: sqlite3.Connection, until: int, span_seconds: int, routes: Sequence[str]
) -> History:
    """Return the sum of some routes' requests through this node; 0 in a step that had none."""
    tier, since = choose_tier(span_seconds), until - span_seconds
    step_seconds = TIERS[tier].step_seconds
    sums = ", ".join(f"sum({_NUMBER.format(name)})" for name in ("requests", "errors"))
    rows = db.execute(
        f"SELECT CAST(time AS INTEGER), {sums} FROM steps LEFT JOIN requests "
        "ON (requests.tier, requests.number) = (steps.tier, steps.number) "
        f"AND route IN ({','.join('?' * len(routes))}) "
        "WHERE steps.tier = ? AND time BETWEEN ? AND ? GROUP BY steps.number",
        (*routes, tier, since - step_seconds + 1, until),
    )
    points = [
        RequestPoint(time=time, requests=count, errors=errors) for time, count, errors in rows
    ]
    return History(since=since, until=until, step_seconds=step_seconds, requests=points)


def _read_points(db: sqlite3.Connection, bounds: dict[str, int], service_id: str) -> list[Point]:
    seconds = "service_seconds" if service_id else "node_seconds"
    series = "(SELECT id FROM series WHERE service_id = :service)" if service_id else NODE_SERIES
    rows = db.execute(
        f"SELECT CAST(time AS INTEGER), {seconds}, {_COLUMNS} FROM {_ROWS} "
        f"WHERE {_IN_RANGE} AND series = {series} AND {seconds} {_IS_MEASURED} ORDER BY time",
        {**bounds, "service": service_id},
    )
    return [
        Point(
            time=time,
            seconds=round(measured, 6),
            **msgspec.structs.asdict(average(Totals(*totals), measured)),
        )
        for time, measured, *totals in rows
    ]


def _read_services(db: sqlite3.Connection, bounds: dict[str, int]) -> list[ServiceUsage]:
    condition = f"{_IN_RANGE} AND service_seconds {_IS_MEASURED}"
    (seconds,) = db.execute(
        f"SELECT total(service_seconds) FROM steps WHERE {condition}", bounds
    ).fetchone()
    if not seconds:
        return []
    # GROUP BY would sort all rows in a temporary file, but this keeps only one for each service.
    db.executescript(
        "PRAGMA temp_store = MEMORY; "
        f"CREATE TEMP TABLE sums (series UNIQUE, {', '.join(Totals._fields)})"
    )
    db.execute(
        f"INSERT INTO sums SELECT series, {', '.join(Totals._fields)} FROM {_ROWS} "
        f"WHERE {condition} ON CONFLICT (series) DO UPDATE SET {ADD_TOTALS}",
        bounds,
    )
    rows = db.execute(
        f"SELECT {_TEXT.format('service_id')}, {_TEXT.format('name')}, {_COLUMNS} "
        "FROM sums JOIN series ON series.id = sums.series"
    )
    found = (
        ServiceUsage(id=key, name=name, **msgspec.structs.asdict(average(Totals(*sums), seconds)))
        for key, name, *sums in rows
    )
    return sorted(found, key=lambda row: (-row.memory_bytes, row.name))


def _read_deployments(db: sqlite3.Connection, service_id: str) -> list[DeploymentMark]:
    texts = map(_TEXT.format, ("service_id", "name", "image"))
    numbers = map(_NUMBER.format, ("version", "fingerprint"))
    rows = db.execute(
        f"SELECT {', '.join((*texts, *numbers))}, time FROM deployments "
        "WHERE ?1 IN ('', service_id) AND time BETWEEN 0 AND 1e11 ORDER BY time",
        (service_id,),
    )
    return [
        DeploymentMark(
            service_id=key,
            service_name=name,
            image=image,
            version=version,
            time=time,
            fingerprint=fingerprint,
        )
        for key, name, image, version, fingerprint, time in rows
    ]
