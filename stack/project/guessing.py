"""Tells a project's data from its other files, by names. Pure.

A wrong guess loses nothing: what a task writes is kept either way.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Collection, Iterable

PLACEHOLDERS = frozenset({".gitkeep", ".gitignore", ".keep", ".DS_Store"})
"""A folder with only these counts as empty."""

SQLITE_MAGIC = b"SQLite format 3\0"

_DATA_FOLDER = re.compile(
    r".*data|(.*[-_.])?(data|uploads?|storage|media|logs?|cache|backups?|state|letsencrypt)"
    r"([-_.].*|\d*)"
)
_DATA_FILE = re.compile(r".*\.(rdb|aof|log)|acme\.json")
_SERVER_FILES = frozenset({"PG_VERSION", "ibdata1", "WiredTiger"})
_SERVER_TARGET = re.compile(r"/(var/lib|bitnami)/[^/]+(/data)?|/data/db")


def is_data_file(path: str) -> bool:
    """Tell whether a file is one that programs write to."""
    return is_database_file(path) or bool(_DATA_FILE.fullmatch(posixpath.basename(path).lower()))


def is_database_file(path: str) -> bool:
    """Tell whether a file is that of a database which keeps a log beside it."""
    return path.lower().endswith((".db", ".sqlite", ".sqlite3", ".duckdb"))


def is_data_folder(source: str, targets: Collection[str], names: Collection[str]) -> bool:
    """Tell whether a writable folder with some names in it is one that programs write to."""
    if posixpath.basename(source) in {".", ".."} or all(path.endswith(".d") for path in targets):
        return False
    content = set(names) - PLACEHOLDERS
    return (
        not content
        or has_server_files(names)
        or has_data_name(source, targets)
        or all(is_data_file(name) or name.endswith(("-wal", "-shm")) for name in content)
    )


def has_data_name(source: str, targets: Collection[str]) -> bool:
    """Tell whether the paths of a folder are those of data."""
    return any(is_server_target(path) or path.startswith("/var/log/") for path in targets) or any(
        _DATA_FOLDER.fullmatch(posixpath.basename(path).lower()) for path in (source, *targets)
    )


def has_server_files(paths: Iterable[str]) -> bool:
    """Tell whether files are a database server's, which cannot be copied while it runs."""
    return not _SERVER_FILES.isdisjoint(map(posixpath.basename, paths))


def is_server_target(target: str) -> bool:
    """Tell whether a path in a container is where a server keeps data that only it reads."""
    return _SERVER_TARGET.fullmatch(target) is not None


def is_file_name(source: str, targets: Iterable[str]) -> bool:
    """Tell whether a path that does not exist is meant to be a file."""
    endings = (posixpath.splitext(path)[1] for path in (source, *targets))
    is_known = posixpath.basename(source) in {".env", "Caddyfile"}
    return is_known or all(ending[1:2].isalpha() and ending != ".d" for ending in endings)
