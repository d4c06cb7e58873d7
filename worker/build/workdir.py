"""Removes the builder's temporary directories, with whatever is still mounted in them."""

from __future__ import annotations

from pathlib import Path

from worker.build.settings import BuilderSettings
from worker.files import tree
from worker.runtime.linux import syscalls
from worker.runtime.linux.procfs import list_mounts_below


def remove_with_mounts(directory: Path) -> None:
    """Unmount everything below a directory, and delete it. This blocks.

    Raises:
        OSError: something cannot be unmounted or deleted.
    """
    for point in reversed(list_mounts_below(directory)):
        syscalls.unmount_all(str(directory.resolve() / point))
    tree.remove(directory)


def empty_temporary(settings: BuilderSettings) -> None:
    """Remove the temporary files of all builds and transports; raises as `remove_with_mounts`."""
    for directory in (settings.work_dir, settings.scratch_dir):
        for entry in list(directory.glob("*")):
            remove_with_mounts(entry)
