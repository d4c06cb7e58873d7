"""Decides which existing volumes a task or container may mount. Pure."""

from __future__ import annotations

from proto.access.collections import is_within
from proto.errors import ConflictError
from proto.objects import Ownership, TaskSpec, ownership_of
from proto.parsing.names import NAMESPACE_LABEL
from worker.options.mounts import VolumeRequest
from worker.volume.record import Volume


def name_taken(name: str) -> ConflictError:
    """Return the error for a volume that somebody may not use, or even see."""
    return ConflictError(f"the volume name {name} is taken on this node: choose another name")


def check_mount(request: VolumeRequest, ownership: Ownership, volume: Volume) -> None:
    """Reject a mount of an existing volume that the author of a workload may not use.

    Raises:
        ConflictError: it says only that the name is taken.
    """
    is_declared = request.is_anonymous or NAMESPACE_LABEL in request.labels
    if not _is_allowed(ownership, volume, is_declared=is_declared):
        raise name_taken(volume.name)


def may_mount(task: TaskSpec, volume: Volume) -> bool:
    """Tell whether `check_mount` would accept a named volume for the next task of a template."""
    mounts = (mount for mount in task.container.mounts if mount.source == volume.name)
    is_declared = any(NAMESPACE_LABEL in mount.volume_labels for mount in mounts)
    return _is_allowed(ownership_of(task), volume, is_declared=is_declared)


def _is_allowed(ownership: Ownership, volume: Volume, *, is_declared: bool) -> bool:
    if volume.access.missing_action(ownership):
        return False
    # A stack expects the volumes that it declares to be its own. Otherwise a user could create one
    # first, and read what an administrator's stack writes. Rights on a parent cover its children.
    is_own = volume.access.belongs_to(ownership)
    return not is_declared or is_own or is_within(ownership.collection, volume.collection)
