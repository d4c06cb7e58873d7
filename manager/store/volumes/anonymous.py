"""Gives anonymous volumes names in a service's spec, which makes them local volumes. Pure."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable, Iterable, Sequence

from msgspec.structs import replace

from manager.store.tables import View
from proto.objects import Mount, ReplicatedVolume, ServiceSpec
from proto.objects.replication import is_replicated_driver
from proto.parsing.names import NAMESPACE_LABEL, clean_target
from proto.services.choices import BACKUP_LABEL, KEEP_VOLUMES, VOLUME_STAY, VOLUME_WRITERS
from proto.volumes.anonymous import (
    ADOPTS_LABEL,
    DECLARED,
    FROM_LABEL,
    INHERITED,
    ORIGIN_LABEL,
    SHARED,
    list_file_targets,
)
from scheduler.filters import names_replicated_driver

_PATH_CHARACTERS = 40


def get_origin(mount: Mount) -> str:
    """Return why the leader has named a mount; "" if it has not."""
    return mount.volume_labels.get(ORIGIN_LABEL, "")


def list_own(spec: ServiceSpec) -> list[Mount]:
    """Return the named anonymous volumes of a service, without those of `volumes_from`."""
    return [m for m in spec.task.container.mounts if get_origin(m) not in {"", INHERITED}]


def name_mount(view: View, spec: ServiceSpec, mount: Mount, origin: str) -> Mount:
    """Name an anonymous mount after its service, its path and the replica, and nothing else."""
    path = clean_target(mount.target)
    words = "-".join(re.findall(r"[A-Za-z0-9]+", path))[-_PATH_CHARACTERS:]
    digest = hashlib.sha256(f"{spec.name} {path}".encode()).hexdigest()[:8]
    # Only a name without a template leads the services that share it to one node.
    slot = "1" if spec.task.container.labels.get(KEEP_VOLUMES) == SHARED else "{{.Task.Slot}}"
    labels = {**_list_defaults(spec), **mount.volume_labels, ORIGIN_LABEL: origin}
    if origin != DECLARED and names_replicated_driver(spec.task) and not _hides_data(spec, path):
        labels[VOLUME_STAY.label] = "false"  # An image must not prevent a failover.
    prefix = f"{spec.name}_{words}-{digest}-"
    source = _find_converted(view, prefix) or prefix + slot
    return replace(mount, source=source, volume_labels=labels)


def _hides_data(spec: ServiceSpec, path: str) -> bool:
    """Tell whether a volume at a path gets files that its user expects in a replicated one."""
    container = spec.task.container
    chosen = [text.removeprefix("PGDATA=") for text in container.env if text.startswith("PGDATA=")]
    if chosen and not f"{clean_target(chosen[-1])}/".startswith(f"{path}/"):
        return False
    return any(
        path.startswith(f"{clean_target(mount.target)}/")
        and is_replicated_driver(mount.volume_driver.name, mount.volume_driver.options)
        for mount in container.mounts
    )


def _find_converted(view: View, prefix: str) -> str:
    """Return the replicated volume that the volume of a service's only replica has become."""
    names = (row.name for row in view.table(ReplicatedVolume) if not row.is_removed)
    return min(
        (n for n in names if n.startswith(prefix) and n[len(prefix) :].isdigit()), default=""
    )


def _list_defaults(spec: ServiceSpec) -> dict[str, str]:
    """A preview's services have `BACKUP_LABEL`, which keeps their volumes out of backups."""
    passed = {k: spec.labels[k] for k in (NAMESPACE_LABEL, BACKUP_LABEL) if k in spec.labels}
    return {VOLUME_WRITERS.label: "one", **passed}


def set_mounts(spec: ServiceSpec, mounts: Iterable[Mount]) -> ServiceSpec:
    """Return a spec with the first mount for each path; those that no file has come last."""
    by_path: dict[str, Mount] = {}
    files = list_file_targets(spec.task.container)
    for mount in mounts:
        if not is_added(mount) or clean_target(mount.target) not in files:
            by_path.setdefault(clean_target(mount.target), mount)
    ordered = sorted(by_path.values(), key=lambda mount: mount.target if is_added(mount) else "")
    container = replace(spec.task.container, mounts=tuple(ordered))
    return replace(spec, task=replace(spec.task, container=container))


def is_added(mount: Mount) -> bool:
    """Tell whether a mount comes from an image or another service, and not from the author."""
    return get_origin(mount) not in {"", DECLARED}


def strip_names(spec: ServiceSpec) -> ServiceSpec:
    """Return a spec as its author wrote it."""
    defaults = _list_defaults(spec)

    def strip(mount: Mount) -> Mount:
        labels = {
            key: value
            for key, value in mount.volume_labels.items()
            if key not in {ORIGIN_LABEL, ADOPTS_LABEL} and defaults.get(key) != value
        }
        return replace(mount, source="", volume_labels=labels, is_unwritten=False)

    written = (mount for mount in spec.task.container.mounts if not is_added(mount))
    return set_mounts(spec, (strip(m) if get_origin(m) else m for m in written))


def inherit_mounts(spec: ServiceSpec, list_lent: Callable[[str], Sequence[Mount]]) -> ServiceSpec:
    """Give a service the anonymous volumes of those in its `volumes_from`, which are looked up."""
    container = spec.task.container
    mounts = [mount for mount in container.mounts if not is_added(mount)]
    for item in reversed(container.labels.get(FROM_LABEL, "").split(",")):
        name, _, mode = item.partition(":")
        for mount in list_lent(name) if name else ():
            labels = {**mount.volume_labels, ORIGIN_LABEL: INHERITED}
            is_read_only = mount.read_only or mode == "ro"
            mounts.append(replace(mount, volume_labels=labels, read_only=is_read_only))
    return set_mounts(spec, (*mounts, *list_own(spec)))
