"""The directories of kept logs: `SERVICE/TASK.REMOVED_AT.BYTES`. All functions block."""

from __future__ import annotations

import os
from pathlib import Path

from worker.keptlogs.budget import Entry

RECORD_FILE = "task.json"


def list_names(directory: Path) -> list[str]:
    """Return the names in a directory, which may have been deleted."""
    try:
        return os.listdir(directory)  # noqa: PTH208 -- names
    except FileNotFoundError, NotADirectoryError:
        return []


def locate(root: Path, entry: Entry) -> Path:
    """Return the directory of an entry."""
    return root / entry.service_id / f"{entry.task_id}.{entry.removed_at}.{entry.size_bytes}"


def list_entries(root: Path, service_id: str) -> list[Entry]:
    """Return the entries of a service."""
    entries = []
    for name in list_names(root / service_id):
        match name.split("."):
            case [task_id, moment, size] if moment.isdecimal() and size.isdecimal():
                entries.append(Entry(int(moment), service_id, task_id, int(size)))
            case _:
                pass
    return entries


def list_services(root: Path) -> list[str]:
    """Return the IDs of the services that have entries."""
    return [name for name in list_names(root) if not name.startswith(".")]
