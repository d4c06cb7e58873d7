"""Finds a volume of this node, and says whether it can be copied."""

from __future__ import annotations

from proto.errors import NotFoundError
from proto.services.choices import BACKUP_LABEL
from worker.volume.record import Volume
from worker.volume.store import VolumeStore

UNSCHEDULED = {BACKUP_LABEL: "false"}
"""The labels of a temporary or former copy, which is not backed up."""


def find_volume(volumes: VolumeStore, name: str) -> Volume | None:
    """Return a volume of this node; None if it has none of this name."""
    try:
        return volumes.inspect(name)
    except NotFoundError:
        return None


def find_obstacle(volume: Volume) -> str:
    """Say why a volume cannot be backed up, restored or migrated; "" if it can."""
    if volume.replica_id:
        return ""
    if not volume.is_local:
        return f"it belongs to the plugin {volume.driver}"
    return "it has mount options" if volume.options else ""
