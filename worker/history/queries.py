"""Reads the history's file. Loaded at the first request.

SQLite does not notice a damaged value, so each is cast to the type that it must have.
"""

from __future__ import annotations

# ruff: noqa: S608 -- Only constants are put into the statements.
import sqlite3

import msgspec

from proto.history import TIERS, Deployment, History, Point, ServiceUsage, choose_tier
from worker.history.samples import Totals, average
from worker.history.schema import NODE_SERIES

_COLUMNS = ", ".join(f"max(ifnull(CAST({field} AS INTEGER), 0), 0)" for field in Totals._fields)
_SUMS = ", ".join(
    f"max(ifnull(CAST({'max' if field == 'peak_memory_kib' else 'total'}({field}) AS INTEGER), 0), 0)"
    for field in Totals._fields
)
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
    found = []
    # One service at a time: grouping would sort all rows in a temporary file.
    for series, service_id, name in db.execute(
        "SELECT id, ifnull(CAST(service_id AS TEXT), ''), ifnull(CAST(name AS TEXT), '') FROM series"
    ).fetchall():
        count, *totals = db.execute(
            f"SELECT count(*), {_SUMS} FROM {_ROWS} WHERE {condition} AND series = :series",
            {**bounds, "series": series},
        ).fetchone()
        if count and seconds:
            usage = msgspec.structs.asdict(average(Totals(*totals), seconds))
            found.append(ServiceUsage(id=service_id, name=name, **usage))
    return sorted(found, key=lambda row: (-row.memory_bytes, row.name))


def _read_deployments(db: sqlite3.Connection, service_id: str) -> list[Deployment]:
    texts = (f"ifnull(CAST({name} AS TEXT), '')" for name in ("service_id", "name", "image"))
    numbers = (f"ifnull(CAST({name} AS INTEGER), 0)" for name in ("version", "time", "fingerprint"))
    rows = db.execute(
        f"SELECT {', '.join((*texts, *numbers))} FROM deployments "
        "WHERE ?1 IN ('', service_id) ORDER BY time, version",
        (service_id,),
    )
    return [
        Deployment(
            service_id=key,
            service_name=name,
            image=image,
            version=version,
            time=time,
            fingerprint=fingerprint,
        )
        for key, name, image, version, time, fingerprint in rows
    ]
