"""Tells which alerts are silenced. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from proto.access.collections import is_within
from proto.objects import Alert, AlertSilence
from proto.system.storedtimes import is_future


def find_silence_end(silences: Iterable[AlertSilence], alert: Alert, now: float) -> float:
    """Return until when an alert is silenced; 0 if it is not."""
    ends = (
        row.until
        for row in silences
        if row.subject == alert.subject and is_within(alert.collection, row.collection)
        if not is_future(row.updated_at, now)
    )
    return max((end for end in ends if end > now), default=0.0)
