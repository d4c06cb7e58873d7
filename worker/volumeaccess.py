"""Decides which existing volumes a task or container may mount. Pure."""

from __future__ import annotations

from proto.collections import is_within, is_within_any
from proto.errors import ConflictError
from proto.names import NAMESPACE_LABEL
from proto.objects import Ownership
from worker.options.mounts import VolumeRequest
from worker.volumerecord import Volume


def name_taken(name: str) -> ConflictError:
    """Return the error for a volume that somebody may not use, or even see."""
    return ConflictError(f"the volume name {name} is taken on this node: choose another name")


def check_mount(request: VolumeRequest, ownership: Ownership, volume: Volume) -> None:
    """Reject a mount of an existing volume that the author of a workload may not use.

    Raises:
        ConflictError: it says only that the name is taken.
    """
    own = ownership.collection
    is_own = volume.collection == own or (volume.name, volume.collection) in ownership.kept_volumes
    is_usable = is_own or is_within_any(volume.collection, ownership.volumes)
    if not is_usable or (volume.reaches_host and not ownership.has_host_access):
        raise name_taken(volume.name)
    # A stack expects the volumes that it declares to be its own. Otherwise a user could create one
    # first, and read what an administrator's stack writes. Rights on a parent cover its children.
    is_declared = request.is_anonymous or NAMESPACE_LABEL in request.labels
    if is_declared and not is_own and not is_within(own, volume.collection):
        raise name_taken(volume.name)
