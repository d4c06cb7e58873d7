"""The labels by which services keep their anonymous volumes, and what a node says of them. Pure.

`manager/store/volumes/DESIGN.md` explains the mechanism.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping

import msgspec

from proto.containers.archives import parse_archives
from proto.errors import ImageVolumesError
from proto.images.storenames import STORE_LABEL
from proto.objects import ContainerSpec, TaskStatus
from proto.parsing.names import clean_target
from proto.states import IMAGE_VOLUMES_MISMATCH

PER_REPLICA, SHARED = "replica", "shared"
"""The values of `KEEP_VOLUMES`: each replica has its own volumes, or other services mount them."""
FROM_LABEL = "swarm.volumes.from"
"""Of a container: the services whose anonymous volumes it mounts, as `NAME[:ro],…`."""
ORIGIN_LABEL = "swarm.volume.origin"
"""Of a mount that the leader has named: `DECLARED`, `INHERITED`, or `derive_image_origin`."""
DECLARED, INHERITED = "file", "volumes_from"
ADOPTS_LABEL = "swarm.volume.adopts"
"""Of a mount: the anonymous volumes that a node renames instead of creating, as `NEW=OLD,…`."""

IMAGE_VOLUMES_MAX = 32
_IMAGE_ORIGIN = "image-"


def has_named_volumes(container: ContainerSpec) -> bool:
    """Tell whether the leader has named one of a container's anonymous volumes."""
    return any(ORIGIN_LABEL in mount.volume_labels for mount in container.mounts)


def derive_image_origin(container: ContainerSpec) -> str:
    """Return the origin of the mounts that a container's present image has asked for."""
    image = f"{container.image} {container.labels.get(STORE_LABEL, '')}"
    return _IMAGE_ORIGIN + hashlib.sha256(image.encode()).hexdigest()[:12]


def list_image_origins(container: ContainerSpec) -> dict[str, str]:
    """Return the origin of each mount that an image has asked for, by target."""
    origins = {m.target: m.volume_labels.get(ORIGIN_LABEL, "") for m in container.mounts}
    return {path: origin for path, origin in origins.items() if origin.startswith(_IMAGE_ORIGIN)}


def list_file_targets(container: ContainerSpec) -> set[str]:
    """Return the paths of a project's files, which replace an image's volume as a mount does."""
    return {clean_target(row.target) for row in parse_archives(container.labels) if not row.is_seed}


def check_image_volumes(container: ContainerSpec, volumes: Iterable[str]) -> None:
    """Reject a task unless its spec has caught up with the `VOLUME`s of its image.

    Raises:
        ImageVolumesError: the leader then amends the spec.
    """
    declared = set(map(clean_target, volumes)) - list_file_targets(container)
    present = derive_image_origin(container)
    earlier = {path for path, origin in list_image_origins(container).items() if origin != present}
    if declared - {clean_target(mount.target) for mount in container.mounts} or earlier - declared:
        paths = tuple(sorted(declared))
        raise ImageVolumesError(IMAGE_VOLUMES_MISMATCH + msgspec.json.encode(paths).decode(), paths)


def find_image_volumes(status: TaskStatus) -> list[str] | None:
    """Return the paths for which `check_image_volumes` has rejected a task, if all are valid."""
    if (paths := status.image_volumes) is None:
        return None
    is_valid = all(
        path.startswith("/") and path == clean_target(path) != "/" and path.isprintable()
        for path in paths
    )
    return list(paths) if is_valid and "{{" not in "".join(paths) else None


def parse_adoptions(labels: Mapping[str, str]) -> dict[str, str]:
    """Return the anonymous volume that each name of a mount takes over."""
    pairs = (item.partition("=") for item in labels.get(ADOPTS_LABEL, "").split(","))
    return {new: old for new, _, old in pairs if old}
