"""Adds samples to the history's file, and removes what is too old or does not fit."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable

from proto.monitoring.history import TIERS, DeploymentMark
from worker.history.samples import Sample, Totals
from worker.history.schema import ADD_TOTALS, NODE_SERIES, PAGE_BYTES

DEPLOYMENTS_MAX = 5_000
"""How many deployments a node remembers."""
_USED_PERCENT_MAX = 90
"""The rest of the file is room for the next sample."""

_COARSEST = len(TIERS) - 1
_VALUES = ", ".join("?" * len(Totals._fields))
_MERGE = f"ON CONFLICT (tier, number, series) DO UPDATE SET {ADD_TOTALS}"
_ADD_NODE = f"INSERT INTO totals VALUES (?, ?, {NODE_SERIES}, {_VALUES}) {_MERGE}"  # noqa: S608 -- constants
_ADD_SERVICE = (
    f"INSERT INTO totals SELECT ?, ?, id, {_VALUES} FROM series WHERE service_id = ? {_MERGE}"  # noqa: S608 -- constants
)
_ADD_REQUESTS = (
    "INSERT INTO requests VALUES (?, ?, ?, ?, ?) ON CONFLICT (tier, number, route) "
    "DO UPDATE SET requests = requests + excluded.requests, errors = errors + excluded.errors"
)


def write_samples(
    db: sqlite3.Connection,
    samples: Iterable[Sample],
    deployments: Iterable[DeploymentMark],
    bytes_max: int,
) -> None:
    """Store all of it, or nothing."""
    with db:
        db.execute("BEGIN IMMEDIATE")
        _make_room(db, bytes_max)
        for sample in samples:
            _add_sample(db, sample)
        _add_deployments(db, deployments)


def _add_sample(db: sqlite3.Connection, sample: Sample) -> None:
    numbers = [_find_or_add_step(db, tier, sample) for tier in range(len(TIERS))]
    services = sample.services or {}
    db.executemany(
        "INSERT INTO series (service_id, name, last_step) SELECT ?1, ?2, ?3 "
        "WHERE NOT EXISTS (SELECT 1 FROM series WHERE service_id = ?1)",
        ((key, name, numbers[_COARSEST]) for key, (name, _) in services.items()),
    )
    db.executemany(
        "UPDATE series SET last_step = ?2 WHERE service_id = ?1 AND last_step < ?2",
        ((key, numbers[_COARSEST]) for key in services),
    )
    for tier, number in enumerate(numbers):
        db.execute(
            "UPDATE steps SET node_seconds = node_seconds + ?, "
            "service_seconds = service_seconds + ? WHERE tier = ? AND number = ?",
            (sample.seconds, 0 if sample.services is None else sample.seconds, tier, number),
        )
        db.execute(_ADD_NODE, (tier, number, *sample.node))
        db.executemany(
            _ADD_SERVICE, ((tier, number, *totals, key) for key, (_, totals) in services.items())
        )
        db.executemany(
            _ADD_REQUESTS, ((tier, number, route, *sums) for route, sums in sample.requests.items())
        )


def _find_or_add_step(db: sqlite3.Connection, tier: int, sample: Sample) -> int:
    """Return the number of a sample's step. A new step replaces the one that was written first."""
    step_seconds, span_seconds = TIERS[tier]
    time = sample.start_of_step(step_seconds)
    found, newest = db.execute(
        "SELECT CAST(max(CASE time WHEN ? THEN number END) AS INTEGER), "
        "CAST(max(number) AS INTEGER) FROM steps WHERE tier = ?",
        (time, tier),
    ).fetchone()
    if found is not None:
        return int(found)
    number = int(newest or 0) + 1
    oldest = number - span_seconds // step_seconds
    db.execute("DELETE FROM totals WHERE tier = ? AND number < ?", (tier, oldest))
    db.execute("DELETE FROM requests WHERE tier = ? AND number < ?", (tier, oldest))
    db.execute("DELETE FROM steps WHERE tier = ? AND number < ?", (tier, oldest))
    if tier == _COARSEST:
        db.execute("DELETE FROM series WHERE last_step < ?", (oldest,))
    db.execute("INSERT INTO steps VALUES (?, ?, ?, 0, 0)", (tier, number, time))
    return number


def _add_deployments(db: sqlite3.Connection, deployments: Iterable[DeploymentMark]) -> None:
    """Add those that differ from the service's one before, unlike the tasks of scaling."""
    db.executemany(
        "INSERT OR IGNORE INTO deployments (service_id, time, fingerprint, name, version, image) "
        "SELECT ?1, ?2, ?3, ?4, ?5, ?6 WHERE ?3 IS NOT (SELECT fingerprint FROM deployments "
        "WHERE service_id = ?1 AND time < ?2 ORDER BY time DESC LIMIT 1)",
        sorted(
            (row.service_id, row.time, row.fingerprint, row.service_name, row.version, row.image)
            for row in deployments
        ),
    )
    db.execute(
        "DELETE FROM deployments WHERE id <= (SELECT max(id) FROM deployments) - ?",
        (DEPLOYMENTS_MAX,),
    )


def _make_room(db: sqlite3.Connection, bytes_max: int) -> None:
    """While the file is nearly full, drop the services' oldest step of the tier that has most."""
    while _count_used_pages(db) * PAGE_BYTES > bytes_max * _USED_PERCENT_MAX // 100:
        step = db.execute(
            "SELECT tier, min(number) FROM steps WHERE service_seconds > 0 "
            "GROUP BY tier ORDER BY count(*) DESC LIMIT 1"
        ).fetchone()
        if step is None:
            return
        db.execute(
            "DELETE FROM totals WHERE tier = ? AND number = ? AND series > ?", (*step, NODE_SERIES)
        )
        db.execute("DELETE FROM requests WHERE tier = ? AND number = ?", step)
        marked = db.execute(
            "UPDATE steps SET service_seconds = 0 WHERE tier = ? AND number = ?", step
        )
        if not marked.rowcount:  # Only in a damaged file, which must not cause an endless loop.
            return


def _count_used_pages(db: sqlite3.Connection) -> int:
    (pages,) = db.execute("PRAGMA page_count").fetchone()
    (free,) = db.execute("PRAGMA freelist_count").fetchone()
    return int(pages - free)
