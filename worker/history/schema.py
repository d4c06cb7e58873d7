"""The tables of the history's SQLite file, and how it is opened.

A *step* is a minute, ten minutes or an hour. Steps are numbered in the order in which they were
first written, and their rows are sorted by that number. So a sample changes only a few adjacent
pages, and expiry does not depend on the clock.
"""

from __future__ import annotations

import os
import sqlite3
from pathlib import Path

from worker.history.samples import Totals

PAGE_BYTES = 4096
NODE_SERIES = 0
"""The series of the machine itself; those of services count from 1."""
ADD_TOTALS = ", ".join(
    f"{field} = max({field}, excluded.{field})"
    if field == "peak_memory_kib"
    else f"{field} = {field} + excluded.{field}"
    for field in Totals._fields
)
"""The assignments of an upsert that adds new totals to a row."""

_CACHE_KIB = 128
_JOURNAL_BYTES_MAX = 2 << 20
_PRIMARY_CODE = 0xFF
_DAMAGE = frozenset(
    {
        *(sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB, sqlite3.SQLITE_ERROR),
        *(sqlite3.SQLITE_CONSTRAINT, sqlite3.SQLITE_MISMATCH, sqlite3.SQLITE_TOOBIG),
    }
)
_TABLES = f"""
CREATE TABLE IF NOT EXISTS steps (
    tier INTEGER, number INTEGER, time INTEGER, node_seconds REAL, service_seconds REAL,
    PRIMARY KEY (tier, number)
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS series (
    id INTEGER PRIMARY KEY AUTOINCREMENT, service_id TEXT UNIQUE, name TEXT, last_step INTEGER
);
CREATE TABLE IF NOT EXISTS totals (
    tier INTEGER, number INTEGER, series INTEGER,
    {", ".join(f"{field} INTEGER" for field in Totals._fields)},
    PRIMARY KEY (tier, number, series)
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS requests (
    tier INTEGER, number INTEGER, route TEXT, requests INTEGER, errors INTEGER,
    PRIMARY KEY (tier, number, route)
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS deployments (
    id INTEGER PRIMARY KEY, service_id TEXT, name TEXT, version INTEGER, time REAL, image TEXT,
    fingerprint INTEGER, UNIQUE (service_id, time)
);
"""


def connect(path: Path, bytes_max: int) -> sqlite3.Connection:
    """Open the file, and create it if it is missing.

    Raises:
        sqlite3.Error, OSError: it is damaged, or the disk fails or is full.
    """
    if not path.exists():
        path.touch(mode=0o600)
    db = sqlite3.connect(path, isolation_level=None)
    try:
        db.text_factory = lambda data: data.decode(errors="replace")
        # The journal keeps its blocks, so a file that no longer grows is writable on a full disk.
        db.executescript(
            f"""
            PRAGMA page_size = {PAGE_BYTES};
            PRAGMA journal_mode = PERSIST;
            PRAGMA journal_size_limit = {_JOURNAL_BYTES_MAX};
            PRAGMA cache_size = -{_CACHE_KIB};
            PRAGMA cell_size_check = ON;
            PRAGMA secure_delete = OFF;
            PRAGMA max_page_count = {bytes_max // PAGE_BYTES};
            BEGIN; {_TABLES} COMMIT;
            """
        )
    except BaseException:
        db.close()
        raise
    return db


def is_damage(error: sqlite3.Error | UnicodeDecodeError, path: Path) -> bool:
    """Tell whether the file's content has caused an error, and not its disk."""
    if isinstance(error, UnicodeDecodeError):  # SQLite's message quotes a damaged schema.
        return True
    code = getattr(error, "sqlite_errorcode", 0) & _PRIMARY_CODE
    return code in _DAMAGE or (code == sqlite3.SQLITE_READONLY and os.access(path, os.W_OK))
