"""Looks at a volume's record and files, without following links. All functions block."""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Iterator
from itertools import islice
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from proto.errors import NotFoundError, RuntimeFailedError
from proto.ids import TaskID
from proto.objects import VolumeContent
from proto.volumes.copies import COPY_LABEL
from proto.volumes.volumereports import VolumeReport
from worker.files import tree
from worker.options.mounts import ANONYMOUS_LABEL
from worker.runtime.project import copies
from worker.volume.record import Volume
from worker.volume.store import VolumeStore

FILES_MAX = 2000
"""How many files of a volume are looked at for its last change."""
# The kernel dates files by a clock that advances only with its ticks.
_TICK_SECONDS = 0.02


class MountedAt(NamedTuple):
    """Where a container has a volume; `task_id` is "" for a standalone container."""

    target: str
    task_id: TaskID
    is_up: bool


def probe_volume(
    volumes: VolumeStore, name: str, mount: MountedAt | None, *, is_thorough: bool
) -> VolumeReport | None:
    """Describe a volume; None if it does not exist, or the cluster need not know it."""
    try:
        volume = volumes.inspect(name)
    except NotFoundError:
        return None
    except RuntimeFailedError:
        return VolumeReport(name)  # Its record is damaged, which `VolumeStore.all` logs.
    is_anonymous = bool(volume.owner) or ANONYMOUS_LABEL in volume.labels
    if volume.replica_id or (is_anonymous and mount is None):
        return None
    plugin = "" if volume.is_local else volume.driver
    report = VolumeReport(name, volume.created_at, volume.collection, plugin=plugin)
    if is_anonymous and mount is not None:
        report = replace(report, target=mount.target, task_id=mount.task_id)
    if volume.reaches_host:  # A file server may not respond, so nothing looks inside.
        return replace(report, content=VolumeContent.REMOTE) if volume.is_mounted else report
    try:
        if is_anonymous:
            changed_at = _find_write(volume)
        elif COPY_LABEL in volume.labels and not copies.holds_data(volume.path):
            changed_at = 0.0
        else:
            changed_at = _find_last_change(volume, FILES_MAX if is_thorough else 0)
    except OSError:
        return report  # Its files are being moved or deleted, so the content is unknown.
    content = VolumeContent.DATA if changed_at else VolumeContent.EMPTY
    return replace(report, content=content, changed_at=changed_at)


def _find_last_change(volume: Volume, files_max: int) -> float:
    """Return 0 for an empty volume. A copy may keep the mtime of files, but not their ctime."""
    with os.scandir(volume.path) as entries:
        if next(entries, None) is None:
            return 0.0
    files = (Path(volume.path).stat(), *_list_files(volume, files_max))
    return max(status.st_ctime for status in files)


def _find_write(volume: Volume) -> float:
    """Return 0 if a volume has only the files of its image, which are older than the volume."""
    since = volume.created_at - _TICK_SECONDS
    newest, has_files = Path(volume.path).stat().st_mtime, False
    for status in _list_files(volume, FILES_MAX):
        newest = max(newest, status.st_mtime)
        has_files = has_files or stat.S_ISREG(status.st_mode)
        if has_files and newest >= since:
            return newest
    return 0.0


def _list_files(volume: Volume, files_max: int) -> Iterator[os.stat_result]:
    return islice(walk_files(volume.path), files_max)


def walk_files(path: str) -> Iterator[os.stat_result]:
    """Yield the status of everything in a folder, within its file system."""
    top = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        yield from tree.walked(top, _list_entries, crosses_mounts=False)
    finally:
        os.close(top)


def _list_entries(directory: int, directories: list[str]) -> Iterator[os.stat_result]:
    with os.scandir(directory) as entries:
        for entry in entries:
            with contextlib.suppress(FileNotFoundError):  # Its container has removed it.
                yield (status := entry.stat(follow_symlinks=False))
                if stat.S_ISDIR(status.st_mode):
                    directories.append(entry.name)
