"""Replaces a damaged file by a new one with all that can still be read. Loaded only then."""

from __future__ import annotations

# ruff: noqa: S608 -- Only constants are put into the statements.
import contextlib
import sqlite3
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from worker.history.schema import NODE_SERIES, connect, is_damage


def salvage(path: Path, bytes_max: int) -> int:
    """Rebuild the file, keep the old one as `NAME.damaged`, and return how many rows were saved.

    Raises:
        sqlite3.Error, OSError: the disk fails or is full; the damaged file then stays in place.
    """
    new = path.with_name(f"{path.name}.new")
    try:
        _remove(new)
        with (
            contextlib.closing(sqlite3.connect(path)) as source,
            contextlib.closing(connect(new, bytes_max)) as target,
            target,
        ):
            source.text_factory = target.text_factory
            target.execute("BEGIN")
            _copy(source, target, path)
            saved = target.total_changes
        path.replace(path.with_name(f"{path.name}.damaged"))
        _remove(path)
        new.replace(path)
    finally:
        _remove(new)
    return saved


def _remove(path: Path) -> None:
    path.with_name(f"{path.name}-journal").unlink(missing_ok=True)
    path.unlink(missing_ok=True)


def _read_rows(
    source: sqlite3.Connection, path: Path, query: str, order: str, *values: int
) -> Iterator[Sequence[Any]]:
    """Yield the rows before the first damaged page, and those after the last one."""
    for direction in ("ASC", "DESC"):
        try:
            yield from source.execute(f"{query} ORDER BY {order.format(direction)}", values)
        except (sqlite3.Error, UnicodeDecodeError) as error:
            if not is_damage(error, path):
                raise
        else:
            return


def _insert_rows(
    target: sqlite3.Connection, table: str, keys: int, rows: Iterable[Sequence[Any]]
) -> None:
    """Insert the rows that fit the table, and whose first `keys` columns are valid numbers."""
    width = len(target.execute(f"SELECT * FROM {table} LIMIT 0").description)
    target.executemany(
        f"INSERT OR IGNORE INTO {table} VALUES ({','.join('?' * width)})",
        (row for row in rows if len(row) == width and all(map(_is_key, row[:keys]))),
    )


def _is_key(value: object) -> bool:
    return isinstance(value, int) and 0 <= value < 1 << 48


def _copy(source: sqlite3.Connection, target: sqlite3.Connection, path: Path) -> None:
    read = partial(_read_rows, source, path)
    for table in ("series", "deployments"):
        _insert_rows(target, table, 1, read(f"SELECT * FROM {table}", "rowid {}"))
    _insert_rows(target, "steps", 2, read("SELECT * FROM steps", "tier {0}, number {0}"))
    known = {NODE_SERIES, *(key for (key,) in target.execute("SELECT id FROM series"))}
    for step in target.execute("SELECT tier, number FROM steps").fetchall():
        rows = read("SELECT * FROM totals WHERE tier = ? AND number = ?", "series {}", *step)
        _insert_rows(target, "totals", 3, (r for r in rows if r[:2] == step and r[2] in known))
        rows = read("SELECT * FROM requests WHERE tier = ? AND number = ?", "route {}", *step)
        _insert_rows(target, "requests", 2, (row for row in rows if row[:2] == step))
