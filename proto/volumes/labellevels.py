"""Keeps the label `swarm.backup.check` from versions that do not know it. Pure.

An older node would not ask for the right that the command needs, and an older leader would fail
each backup of the volume.
"""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from proto.errors import PreconditionError
from proto.levels import RESTORES_LEVEL
from proto.objects import ServiceSpec
from proto.services.choices import BACKUP_CHECK_LABEL


def limit_labels(labels: Mapping[str, str], level: int) -> Mapping[str, str]:
    """Return the labels of a volume that a feature level knows."""
    if level >= RESTORES_LEVEL or BACKUP_CHECK_LABEL not in labels:
        return labels
    return {key: text for key, text in labels.items() if key != BACKUP_CHECK_LABEL}


def limit_mount_labels(spec: ServiceSpec, level: int) -> ServiceSpec:
    """Apply `limit_labels` to the mounts of a service."""
    if level >= RESTORES_LEVEL:
        return spec
    container = spec.task.container
    mounts = tuple(
        replace(mount, volume_labels=limit_labels(mount.volume_labels, level))
        for mount in container.mounts
    )
    return replace(spec, task=replace(spec.task, container=replace(container, mounts=mounts)))


def require_label_level(labels: Mapping[str, str], cluster_level: int) -> None:
    """Raise `PreconditionError` if a cluster cannot store the labels of a volume yet."""
    if limit_labels(labels, cluster_level) != labels:
        raise PreconditionError(
            f"the volume label {BACKUP_CHECK_LABEL} needs feature level {RESTORES_LEVEL}: upgrade "
            "all managers"
        )
