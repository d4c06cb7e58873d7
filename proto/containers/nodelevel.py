"""The feature level that a node needs to understand a container's labels. Pure."""

from __future__ import annotations

from proto.containers.archives import ARCHIVES_LABEL
from proto.containers.variables import VARIABLES_LABEL
from proto.errors import PreconditionError
from proto.levels import COMPOSE_LEVEL, FIRST_LEVEL, PROJECTS_LEVEL
from proto.objects import ContainerSpec
from proto.services.choices import KEEP_VOLUMES
from proto.volumes.copies import is_copy

# The container labels that nodes below `COMPOSE_LEVEL` would ignore, and what they stand for.
_FEATURES = {
    ARCHIVES_LABEL: "project files",
    KEEP_VOLUMES: "anonymous volumes that outlive updates",
    VARIABLES_LABEL: "secret variables",
}


def find_node_level(container: ContainerSpec) -> int:
    """Return the lowest feature level of a node that runs a container correctly."""
    if any(map(is_copy, container.mounts)):
        return PROJECTS_LEVEL
    return FIRST_LEVEL if _FEATURES.keys().isdisjoint(container.labels) else COMPOSE_LEVEL


def describe_features(container: ContainerSpec) -> str:
    """Name what raises a container's level."""
    return " and ".join(text for label, text in _FEATURES.items() if label in container.labels)


def require_container_level(container: ContainerSpec, cluster_level: int) -> None:
    """Raise `PreconditionError` if an older manager could give the container to any node."""
    if cluster_level < (level := find_node_level(container)):
        raise PreconditionError(
            f"feature level {level} is required for {describe_features(container)}, but the "
            f"cluster has level {cluster_level}: upgrade all managers"
        )
