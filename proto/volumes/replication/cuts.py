"""Cuts: one snapshot of each volume of a group, all from the same moment. Pure.

A standby gets the parts of a cut one by one, so it keeps the last whole cut beside the newest.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping, Sequence

_ID_CHARACTERS = 24


def name_cut(snapshots: Mapping[str, str]) -> str:
    """Return the ID of a cut from each volume's snapshot. An idle group keeps its ID."""
    return hashlib.sha256(repr(sorted(snapshots.items())).encode()).hexdigest()[:_ID_CHARACTERS]


def name_last_cut(group: Iterable[str]) -> str:
    """Return the ID for the states in which a former owner has left some volumes."""
    return name_cut(dict.fromkeys(group, ""))


def find_whole_cut(held: Sequence[Sequence[str]]) -> str:
    """Return the newest cut that all copies have; "" if none. Each lists its newest first."""
    return next((cut for cut in held[0] if all(cut in others for others in held)), "")
