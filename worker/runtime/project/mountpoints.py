"""Creates mount points and the working directory inside read-only files, as the runtime cannot.

Paths are resolved as the container will see them: a link is read as text, from the image or from
the mount that will cover it, and is never followed on the node.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import posixpath
import stat
from collections.abc import Sequence
from pathlib import Path

import msgspec

from proto.containers.embedded import is_reserved_target
from proto.errors import SettingsRefusedError
from proto.parsing.names import clean_target
from proto.text import quoted
from worker.files import beneath, packing
from worker.runtime.api import ContainerMount
from worker.runtime.mounts import memoryfiles, rootfs
from worker.runtime.spec.ocispec import TMPFS_MODE, from_above

# Links can make a short path take tens of thousands of steps.
_STEPS_MAX = 256


def create_mount_points(
    directory: Path, mounts: Sequence[ContainerMount], working_dir: str
) -> list[ContainerMount]:
    """Prepare the read-only mounts of the container in `directory` for what is below them.

    Returns:
        The mounts with resolved targets, since crun fails at a link that leads nowhere yet.

    Raises:
        SettingsRefusedError: a path leads through a file, or to a place of the runtime.
    """
    view, resolved = _View(directory), []
    for mount in from_above(mounts):
        target = view.resolve_path(clean_target(mount.target))
        is_moved = target != clean_target(mount.target)
        if is_reserved_target(target) and (is_moved or view.is_own(mount)):
            raise SettingsRefusedError(
                f"invalid mount target {quoted(mount.target)}: it leads to {quoted(target)}, "
                "which cannot be mounted over"
            )
        if mount.type == "tmpfs":
            # runc gives a tmpfs the mode of its mount point.
            view.create_path(target, is_file=False, mode=mount.options.tmpfs_mode or TMPFS_MODE)
        else:
            view.create_path(target, is_file=not Path(mount.source).is_dir())
        view.mounts[target] = mount
        resolved.append(msgspec.structs.replace(mount, target=target))
    view.create_path(view.resolve_path(working_dir), is_file=False)
    return resolved


class _View:
    """The container's files, with the mounts that it has so far by their resolved targets."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.mounts = {"/": ContainerMount("bind", "/", str(directory / "rootfs"))}
        self.mounts |= {path: ContainerMount("tmpfs", path) for path in ("/dev", "/proc", "/sys")}

    def is_own(self, mount: ContainerMount) -> bool:
        """Tell whether a mount has this container's files in memory, or a project's data."""
        tops = (self._directory / name for name in (memoryfiles.DIRECTORY, memoryfiles.ARCHIVES))
        return bool(mount.seed_record) or any(map(Path(mount.source).is_relative_to, tops))

    def resolve_path(self, path: str) -> str:
        steps = itertools.count()

        def read_link(step: str) -> str:
            if next(steps) > _STEPS_MAX:
                raise SettingsRefusedError(
                    f"the path {quoted(path)} leads through more than {_STEPS_MAX} folders"
                )
            return self._read_link(step)

        return packing.resolve_links(path, read_link)

    def create_path(self, path: str, *, is_file: bool, mode: int = 0) -> None:
        mount, inside = self._find_mount(path)
        # Nothing is written to a read-only folder of the node, or to such a volume with nocopy.
        if not (inside and mount.read_only and (mount.fill_record or self.is_own(mount))):
            return
        names = os.fsencode(inside).split(b"/")
        folders = names[:-1] if is_file else names
        try:
            with rootfs.opened(Path(mount.source), ".") as root:
                parent = beneath.make_directories(
                    root, folders, beneath.make_directory, beneath.stop_at, os.O_RDONLY
                )
            try:
                if is_file:
                    with contextlib.suppress(FileExistsError):
                        os.mknod(names[-1], stat.S_IFREG | 0o644, dir_fd=parent)
                elif mode and not (mount.fill_record or mount.seed_record):
                    os.fchmod(parent, mode & TMPFS_MODE)
            finally:
                os.close(parent)
        except OSError as error:
            raise SettingsRefusedError(
                f"cannot create {quoted(path)} in the files at {quoted(mount.target)}: "
                f"{error.strerror}"
            ) from error

    def _find_mount(self, path: str) -> tuple[ContainerMount, str]:
        target = path
        while target not in self.mounts:
            target = posixpath.dirname(target)
        return self.mounts[target], path.removeprefix(target).lstrip("/")

    def _read_link(self, path: str) -> str:
        mount, inside = self._find_mount(path)
        if not inside or mount.type != "bind" or not Path(mount.source).is_dir():
            return ""
        with rootfs.opened(Path(mount.source), ".") as root:
            return packing.read_link(root, inside)
