"""The labels of a service or container that say which of its bind mounts are backed up. Pure.

Docker's API has no labels on a bind mount, so these name mounts by their path in the container.
In backups, a bind mount has its path on the node where a volume has its name.
"""

from __future__ import annotations

import posixpath
from collections.abc import Container, Iterable, Iterator, Mapping
from typing import NamedTuple

from proto.errors import InvalidError
from proto.objects import Mount, ServiceSpec
from proto.services.choices import BACKUP_EXCLUDE_LABEL, BACKUP_INCLUDE_LABEL, backup_labels_in
from proto.text import quoted
from proto.volumes.backuplabels import (
    ENABLED,
    KEEP_LABEL,
    LIMIT_LABEL,
    LIVE,
    METHOD,
    PAUSE,
    SCHEDULE_LABEL,
    parse_policy,
)

UNASKED_BYTES_MAX = 10 << 30
"""The first backup of a larger path needs a user's consent."""
_POLICY_LABELS = (METHOD.label, SCHEDULE_LABEL, KEEP_LABEL, LIMIT_LABEL)
_WITHOUT_DATA = ("/dev/", "/proc/", "/run/", "/sys/", "/var/run/")


class DataMount(NamedTuple):
    """A writable bind mount that is not opted out; `labels` are {} unless it is backed up.

    They have `ENABLED` only if a label has asked for that.
    """

    source: str
    target: str
    labels: Mapping[str, str]


def normalize_path(path: str) -> str:
    """Return an absolute path in the one spelling that identifies it."""
    return posixpath.normpath("/" + path.lstrip("/"))


def overlaps(path: str, other: str) -> bool:
    """Tell whether two normalized paths are the same, or one is inside the other."""
    return posixpath.commonpath((path, other)) in {path, other}


def _read_paths(labels: Mapping[str, str], label: str) -> set[str]:
    words = (word.strip() for word in labels.get(label, "").split(","))
    return {normalize_path(word) for word in words if word}


def merge_labels(spec: ServiceSpec) -> dict[str, str]:
    """Return the backup labels of a service's containers, overridden by its own."""
    return backup_labels_in(spec.task.container.labels) | backup_labels_in(spec.labels)


def list_data_mounts(
    mounts: Iterable[Mount], labels: Mapping[str, str], tied: Container[str] = ()
) -> Iterator[DataMount]:
    """Yield the bind mounts that may hold data, with the labels that a volume would have.

    The paths in `tied` are backed up without a label.
    """
    included = _read_paths(labels, BACKUP_INCLUDE_LABEL)
    excluded = _read_paths(labels, BACKUP_EXCLUDE_LABEL)
    policy = {key: labels[key] for key in _POLICY_LABELS if key in labels}
    for mount in (mount for mount in mounts if mount.type == "bind"):
        source, target = normalize_path(mount.source), normalize_path(mount.target)
        is_dataless = f"{source}/".startswith(_WITHOUT_DATA) or source.endswith(".sock")
        if target in included:
            yield DataMount(source, target, {ENABLED.label: "true", **policy})
        elif mount.keeps_writes and target not in excluded and not is_dataless:
            yield DataMount(
                source, target, {METHOD.label: PAUSE, **policy} if source in tied else {}
            )


def check_bind_method(labels: Mapping[str, str]) -> None:
    """Raise `InvalidError` unless a bind mount can be backed up as these labels say."""
    if parse_policy(labels).method not in {PAUSE, LIVE}:
        raise InvalidError(f"a bind mount is backed up with the method {PAUSE} or {LIVE}")


def check_bind_labels(spec: ServiceSpec) -> None:
    """Raise `InvalidError` if a service's labels name no mount, or cannot be followed."""
    labels, mounts = merge_labels(spec), spec.task.container.mounts
    included = _read_paths(labels, BACKUP_INCLUDE_LABEL)
    for path in sorted(included - {normalize_path(mount.target) for mount in mounts}):
        raise InvalidError(
            f"the label {BACKUP_INCLUDE_LABEL} names {quoted(path)}, where service {spec.name} "
            "mounts nothing: list the paths of its bind mounts in the container"
        )
    for path in sorted(included & _read_paths(labels, BACKUP_EXCLUDE_LABEL)):
        raise InvalidError(
            f"{quoted(path)} is in both {BACKUP_INCLUDE_LABEL} and {BACKUP_EXCLUDE_LABEL}"
        )
    for mount in list_data_mounts(mounts, labels):
        check_bind_method(mount.labels)
