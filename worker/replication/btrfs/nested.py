"""Snapshots of a state in which a container has created subvolumes. All functions block.

A snapshot of btrfs has an empty directory in place of a nested subvolume. A *flat* snapshot has a
plain directory with its content, so standbys, backups and restores need to know nothing of this.
The files share their data with the originals, which are not changed. Each subvolume is captured
at its own moment.

Source: btrfs-subvolume(8), "Nested subvolumes".
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator, Mapping
from pathlib import Path

from proto.errors import ResourceExhaustedError, RuntimeFailedError
from proto.volumes.replication.reports import NO_SPACE
from proto.world import external, get_world
from worker.files import beneath, tree
from worker.files.cloning import clone_tree
from worker.replication.btrfs import syscalls

Version = Mapping[bytes, int]
"""The transaction of the last change of a subvolume and of each inside it, by their UUIDs."""

_FILE_BYTES = 4096
"""The most metadata that the copy of a usual file takes; that includes a small file's content."""
_COPY_SECONDS_MAX = 600


def read_version(top: Path) -> Version:
    """Return the version of a subvolume; it is empty if there are none inside it."""
    if not (inside := syscalls.list_nested(top)):
        return {}
    return {
        state.uuid: state.change for state in (syscalls.inspect_subvolume(top), *inside.values())
    }


def take_flat_snapshot(top: Path, path: Path) -> Version:
    """Create a read-only snapshot with all nested data, and return the version that it has."""
    draft = path.with_name(f"draft.{path.name}")
    parts = {
        place: path.with_name(f"part{i}.{path.name}")
        for i, place in enumerate(syscalls.list_nested(top))
    }
    temporary = (draft, *parts.values())
    try:
        for left in temporary:
            syscalls.delete_subvolume(left)
        syscalls.create_snapshot(top, draft, is_read_only=False)
        for place, part in parts.items():
            syscalls.snapshot_nested(top, place, part)
        version = {s.parent_uuid: s.change for s in map(syscalls.inspect_subvolume, temporary)}
        _check_room(draft, parts)
        for place, part in parts.items():
            _copy_part(part, draft, place)
        syscalls.create_snapshot(draft, path)
    finally:
        for left in temporary:
            syscalls.delete_subvolume(left)
    return version


def _check_room(draft: Path, parts: Mapping[Path, Path]) -> None:
    """Fail before the copies fill the volume under its tasks."""
    count, found = sum(map(_count_files, parts.values())), os.statvfs(draft)
    if count * _FILE_BYTES > found.f_bavail * found.f_frsize:
        raise ResourceExhaustedError(
            f"{NO_SPACE} for a snapshot of the btrfs subvolumes inside the volume, such as "
            f"{min(parts).name!r}: raise its size"
        )


def _count_files(part: Path) -> int:
    def look(directory: int, directories: list[str]) -> Iterator[int]:
        with os.scandir(directory) as entries:
            for entry in entries:
                if entry.is_dir(follow_symlinks=False):
                    directories.append(entry.name)
                yield 1

    with _open_directory(part) as top:
        return sum(tree.walked(top, look))


@contextlib.contextmanager
def _open_directory(path: Path) -> Iterator[int]:
    descriptor = os.open(path, tree.DIRECTORY_FLAGS)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


@external
def _copy_part(part: Path, draft: Path, place: Path) -> None:
    """Replace the empty directory that stands for a subvolume with a copy of its snapshot."""
    with _open_directory(draft) as top:
        # No container reaches the draft, so a path that has no link now will not get one.
        os.close(beneath.open_plain(top, str(place), tree.DIRECTORY_FLAGS))
    target = draft / place
    parent = target.parent.stat()
    target.rmdir()
    target.mkdir(0o700)
    failure = f"the btrfs subvolume {place.name!r} inside the volume was not copied"
    clock = get_world().clock
    deadline = clock.monotonic() + _COPY_SECONDS_MAX

    def check_time() -> None:
        if clock.monotonic() > deadline:
            raise RuntimeFailedError(f"{failure} within {_COPY_SECONDS_MAX} s")

    try:
        with _open_directory(part) as original, _open_directory(target) as copy:
            clone_tree(original, copy, check_time)
    except OSError as error:
        raise RuntimeFailedError(f"{failure}: {error.strerror}") from error
    os.utime(target.parent, ns=(parent.st_atime_ns, parent.st_mtime_ns))
