"""Whether a workload's author may use an existing volume. Nodes enforce it; the leader asks too."""

from __future__ import annotations

from typing import NamedTuple

from proto.access.collections import is_within_any
from proto.objects import Ownership


class VolumeAccess(NamedTuple):
    """What decides who may mount a volume. Only the volume's node stores this."""

    name: str
    collection: str
    reaches_host: bool

    def belongs_to(self, ownership: Ownership) -> bool:
        """Tell whether it is in a workload's collection, or was before the workload moved."""
        is_kept = (self.name, self.collection) in ownership.kept_volumes
        return is_kept or self.collection == ownership.collection

    def missing_action(self, ownership: Ownership) -> str:
        """Return the permission that a workload lacks to mount it; "" if none."""
        if not self.belongs_to(ownership) and not is_within_any(self.collection, ownership.volumes):
            return "volume.use"
        return "host.access" if self.reaches_host and not ownership.has_host_access else ""
