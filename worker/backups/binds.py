"""The bind mounts of this node: those of its standalone containers, and what a backup reads."""

from __future__ import annotations

import stat
from collections.abc import Iterable, Iterator
from pathlib import Path

from proto.errors import ConflictError
from proto.volumes.bindlabels import list_data_mounts
from worker.copying.messages import VolumeFacts
from worker.runtime.linux.procfs import is_remote, list_mounts_below
from worker.task.summary import ContainerSummary


def describe_binds(containers: Iterable[ContainerSummary]) -> Iterator[VolumeFacts]:
    """Yield each container's bind mounts that are not opted out; a path may occur repeatedly."""
    for container in containers:
        for mount in list_data_mounts(container.mounts, container.labels):
            yield VolumeFacts(
                name=mount.source,
                created_at=0.0,
                collection=container.collection,
                labels=mount.labels,
                containers=(container.name,),
            )


def find_bind_content(name: str) -> Path:
    """Return the directory or file that containers get for a path.

    Raises:
        OSError: it does not exist.
        ConflictError: a backup would not have all of it.
    """
    path = Path(name).resolve(strict=True)
    if stat.S_IFMT(path.stat().st_mode) not in {stat.S_IFDIR, stat.S_IFREG}:
        raise ConflictError("it is neither a directory nor a regular file")
    for below in list_mounts_below(path):
        raise ConflictError(
            f"another file system is mounted at {path / below}: give each its own bind mount"
        )
    if not path.name:
        raise ConflictError("it is the root of the node")
    return path


def list_untied(paths: Iterable[str], state_dir: Path) -> tuple[str, ...]:
    """Return those of some paths that cannot have a service's data on this node; blocks."""

    def is_untied(path: Path) -> bool:
        if is_remote(str(path)) or path.resolve().is_relative_to(state_dir.resolve()):
            return True
        return path.exists() and not (path.is_dir() or path.is_file())

    return tuple(path for path in paths if is_untied(Path(path)))
