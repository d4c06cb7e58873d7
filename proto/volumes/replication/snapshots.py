"""The IDs of snapshots, which are also the names of their subvolumes: `KIND.TIME.NONCE`. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable
from datetime import UTC, datetime

SYNC, MANUAL, UPDATE, REPLACED, UNSENT = "sync", "manual", "update", "replaced", "unsent"
SNAPSHOTS_MAX = 64
"""How many snapshots a volume may have before users cannot take more."""
UPDATE_SNAPSHOTS_KEPT = 5

_ID = re.compile(r"(sync|manual|update|replaced|unsent)\.[0-9]{1,11}\.[0-9a-z]{1,32}")


def format_snapshot_id(kind: str, now: float, nonce: str) -> str:
    """Return the ID of a snapshot that is taken at a time of day."""
    return f"{kind}.{int(now)}.{nonce}"


def is_snapshot_id(text: str) -> bool:
    """Tell whether a text is an ID, and so a safe file name."""
    return _ID.fullmatch(text) is not None


def get_kind(snapshot_id: str) -> str:
    """Return why a snapshot was taken."""
    return snapshot_id.partition(".")[0]


def get_time(snapshot_id: str) -> int:
    """Return when a snapshot was taken, in seconds since the epoch."""
    return int(snapshot_id.split(".")[1])


def find_last_state(snapshot_ids: Iterable[str]) -> str:
    """Return the snapshot with the last state of a copy whose record names none; or ""."""
    return max(
        snapshot_ids,
        key=lambda key: (get_kind(key) != REPLACED, get_time(key), get_kind(key) == UNSENT, key),
        default="",
    )


def format_stamp(seconds: float) -> str:
    """Return a time of day as a part of a name, in UTC."""
    return f"{datetime.fromtimestamp(seconds, UTC):%Y%m%d-%H%M%S}"


def name_snapshot(snapshot_id: str, taken: frozenset[str]) -> str:
    """Return a free name for a snapshot that no user has named."""
    name = f"{get_kind(snapshot_id)}-{format_stamp(get_time(snapshot_id))}"
    return f"{name}-{snapshot_id.rpartition('.')[2]}" if name in taken else name
