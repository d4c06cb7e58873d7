"""Embedded secrets: the parts of archives, and the values of secret variables. Pure.

A node uses them to create the container. They are not files in it, and cannot be swapped.
"""

from __future__ import annotations

from proto.containers.archives import ARCHIVES_LABEL, Archive, parse_archives
from proto.containers.variables import VARIABLES_LABEL, parse_variables
from proto.errors import InvalidError
from proto.objects import ContainerSpec, SecretReference
from proto.parsing.names import clean_target, path_of_file
from proto.text import quoted

_ARCHIVES_MAX = 1_000


def find_embedded_secrets(container: ContainerSpec) -> dict[str, SecretReference]:
    """Return the references to a container's embedded secrets, by their file names."""
    try:
        names = _list_file_names(container)
    except InvalidError:
        return {}  # An earlier version has stored any label. Nodes reject such a task.
    return {secret.file.name: secret for secret in container.secrets if secret.file.name in names}


def _list_file_names(container: ContainerSpec) -> dict[str, str]:
    """Return the file names of embedded secrets, each with the label that lists it."""
    parts = (part for archive in parse_archives(container.labels) for part in archive.parts)
    values = parse_variables(container.labels).files.values()
    return dict.fromkeys(parts, ARCHIVES_LABEL) | dict.fromkeys(values, VARIABLES_LABEL)


def check_embedded_secrets(container: ContainerSpec) -> None:
    """Raise `InvalidError` if a label is malformed, or names a secret that the container lacks."""
    referenced = {secret.file.name for secret in container.secrets}
    for name, label in _list_file_names(container).items():
        if name not in referenced:
            raise InvalidError(
                f"the container label {label} needs a secret with the target {quoted(name)}: "
                "keep that secret, or change the compose file and deploy the stack again"
            )


def check_archive_targets(container: ContainerSpec) -> None:
    """Raise `InvalidError` if an archive's target is invalid, or does not fit the other mounts."""
    archives = parse_archives(container.labels)
    if not archives:
        return
    if len(archives) > _ARCHIVES_MAX:
        raise InvalidError(
            f"the container has {len(archives)} archives, the limit is {_ARCHIVES_MAX}"
        )
    volumes = {clean_target(m.target) for m in container.mounts if m.type == "volume"}
    taken = {
        *(clean_target(mount.target) for mount in container.mounts),
        *(path_of_file(secret.file.name, is_secret=True) for secret in container.secrets),
        *(path_of_file(config.file.name, is_secret=False) for config in container.configs),
    }
    for archive in archives:
        target = _check_target(archive)
        if archive.is_seed and target not in volumes:
            raise InvalidError(
                f"the container label {ARCHIVES_LABEL} needs a volume at {quoted(target)}: keep "
                "that mount, or change the compose file and deploy the stack again"
            )
        if not archive.is_seed and target in taken:
            raise InvalidError(f"duplicate mount point: {quoted(target)} also gets project files")
        taken.add(target)
        volumes.discard(target)


def is_reserved_target(path: str) -> bool:
    """Tell whether the runtime opens files at a clean path, and would follow links there."""
    return path in {"/", "/dev", "/dev/pts", "/proc"} or path.startswith("/proc/")


def _check_target(archive: Archive) -> str:
    target = clean_target(archive.target)
    if not archive.target.startswith("/") or "\0" in archive.target or is_reserved_target(target):
        raise InvalidError(
            f"invalid mount target {quoted(archive.target)} for project files: use an absolute "
            "path other than /, /dev and /proc"
        )
    return target
