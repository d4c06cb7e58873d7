"""Keeps labels and options from versions that do not know them. Pure.

With `swarm.backup.check`, an older node would not ask for the right that the command needs, and an
older leader would fail each backup of the volume. A duration or size in a newer form is not stored
while a manager is older, and is rewritten for an older worker.
"""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from proto.errors import PreconditionError
from proto.levels import BIND_BACKUPS_LEVEL, COMPOSE_LEVEL, RESTORES_LEVEL, UNITS_LEVEL
from proto.objects import ServiceSpec
from proto.services.choices import BACKUP_CHECK_LABEL, BACKUP_INCLUDE_LABEL
from proto.text import quoted

# ruff: noqa: PLC0415 -- only a cluster with older nodes loads `oldunits`


def limit_labels(labels: Mapping[str, str], level: int) -> Mapping[str, str]:
    """Return the labels of a volume that a feature level knows, in a form that it reads."""
    if level < UNITS_LEVEL and labels:
        from proto.services.oldunits import find_volume_rewrites

        labels = {**labels, **find_volume_rewrites(labels)}
    if level >= RESTORES_LEVEL or BACKUP_CHECK_LABEL not in labels:
        return labels
    return {key: text for key, text in labels.items() if key != BACKUP_CHECK_LABEL}


def limit_spec(spec: ServiceSpec, level: int) -> ServiceSpec:
    """Return a service's spec for a worker of a feature level."""
    if level >= UNITS_LEVEL:
        return spec
    if spec.labels or spec.task.log_driver is not None:
        from proto.services.oldunits import rewrite_for_worker

        spec = rewrite_for_worker(spec)
    container = spec.task.container
    mounts = tuple(
        replace(mount, volume_labels=limit_labels(mount.volume_labels, level))
        for mount in container.mounts
    )
    if mounts == container.mounts:
        return spec
    return replace(spec, task=replace(spec.task, container=replace(container, mounts=mounts)))


def require_label_level(labels: Mapping[str, str], cluster_level: int) -> None:
    """Raise `PreconditionError` if a cluster cannot store the labels of a volume yet."""
    known = limit_labels(labels, cluster_level)
    if len(known) < len(labels):
        raise PreconditionError(
            f"the volume label {BACKUP_CHECK_LABEL} needs feature level {RESTORES_LEVEL}: upgrade "
            "all managers"
        )
    _reject_rewrites(known.items() - labels.items())


def require_spec_level(spec: ServiceSpec, former: ServiceSpec | None, cluster_level: int) -> None:
    """Raise `PreconditionError` if a cluster cannot store a service's labels and options yet."""
    labels = (
        (*spec.labels, *spec.task.container.labels) if cluster_level < BIND_BACKUPS_LEVEL else ()
    )
    if BACKUP_INCLUDE_LABEL in labels:
        raise PreconditionError(
            f"the label {BACKUP_INCLUDE_LABEL} needs feature level {BIND_BACKUPS_LEVEL}: upgrade "
            "all managers"
        )
    if cluster_level < COMPOSE_LEVEL:
        from proto.containers.nodelevel import require_container_level

        require_container_level(spec.task.container, cluster_level)
    if cluster_level < UNITS_LEVEL:
        from proto.services.oldunits import find_service_rewrites

        for mount in spec.task.container.mounts:
            require_label_level(mount.volume_labels, cluster_level)
        stored = set() if former is None else find_service_rewrites(former)
        _reject_rewrites(find_service_rewrites(spec) - stored)


def _reject_rewrites(rewrites: set[tuple[str, str]]) -> None:
    if rewrites:
        key, text = min(rewrites)
        raise PreconditionError(
            f"the form of the duration or size in {quoted(key)} needs feature level {UNITS_LEVEL}: "
            f"upgrade all managers, or write {quoted(text)}"
        )
