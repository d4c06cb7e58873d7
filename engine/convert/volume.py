"""Converts volumes to JSON. Pure."""

from __future__ import annotations

from engine.convert.common import Json, collection_member
from gotext.timestamps import rfc3339
from worker.task.container import ANONYMOUS_LABEL
from worker.volume.record import NOBODY, Volume


def is_anonymous(volume: Volume) -> bool:
    """Tell whether a volume is anonymous: its name was generated, not chosen by a user."""
    return volume.owner != NOBODY or ANONYMOUS_LABEL in volume.labels


def volume_to_json(volume: Volume) -> Json:
    """Convert a volume; absent labels and options are null, as Go writes them."""
    labels = dict(volume.labels)
    if volume.owner != NOBODY:
        labels[ANONYMOUS_LABEL] = ""
    return {
        "CreatedAt": rfc3339(volume.created_at),
        "Driver": volume.driver,
        "Labels": labels or None,
        "Mountpoint": volume.mountpoint,
        "Name": volume.name,
        "Options": dict(volume.options) or None,
        "Scope": "local",
        **collection_member(volume.collection),
    }


def volume_usage_to_json(volume: Volume, *, size_bytes: int, users: int) -> Json:
    """Convert a volume with its size and the number of its users, for `docker system df`."""
    return {**volume_to_json(volume), "UsageData": {"Size": size_bytes, "RefCount": users}}
