"""Provides secrets and configs to a container, without writing them to a disk. All functions block.

The files are written to a file system in memory, which is mounted in the container's own directory
as long as the container exists. The container has read-only bind mounts of the files: one for all
files in `/run/secrets`, and one for each other file. `secret_updates` changes their contents.

    <container's directory>/files/shared     the files in /run/secrets
    <container's directory>/files/<number>   one file each
    <container's directory>/files/config.json   the runtime's, if a variable is secret
    <container's directory>/files/private    with secret variables: their values, and all files
                                             of the runtime that may contain them
"""

from __future__ import annotations

import errno
import os
import posixpath
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from proto.errors import RuntimeFailedError
from proto.parsing.names import SECRETS_DIRECTORY
from worker.files.owners import owner_on_node
from worker.runtime.api import ContainerArchive, ContainerFile, ContainerMount, ContainerVariables
from worker.runtime.linux import syscalls

if TYPE_CHECKING:
    from worker.runtime.spec.secretvalues import SecretValues

DIRECTORY = "files"
ARCHIVES = "archives"
PRIVATE = f"{DIRECTORY}/private"
_VALUES = f"{PRIVATE}/values.json"
_SHARED = "shared"
_FLAGS = syscalls.MS_NOSUID | syscalls.MS_NODEV
# What a file may take. This is only a limit, and larger than any secret or config, as a later
# content may be larger, and the former one takes its space as long as a process has it open.
_FILE_BYTES_MAX = 16 * 1024 * 1024
# Since Linux 6.4 this option keeps the files out of the swap space, which is on a disk.
_OPTIONS = ("mode=0755,noswap", "mode=0755")


def lay(files: Sequence[ContainerFile], directory: Path, owner: int = 0) -> list[ContainerMount]:
    """Write a container's files, and return the mounts for the container.

    `owner` has the directories; it is the container's root.

    Raises:
        OSError: the kernel refuses a mount or a file.
    """
    if not files:
        return []
    place = directory / DIRECTORY
    mount_memory(place, len(files) * _FILE_BYTES_MAX)
    for file in files:
        if isinstance(file, ContainerVariables):
            (directory / PRIVATE).mkdir(mode=0o700)
            (directory / _VALUES).write_bytes(file.data)
    mounts: dict[str, str] = {}
    root = os.open(place, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        for file, name in places_of(files):
            if is_single(name):
                mounts[file.target] = str(place / name)
            else:
                mounts[SECRETS_DIRECTORY] = str(place / _SHARED)
                _make_directories(place, (place / name).parent, owner)
            write(root, name, file)
    finally:
        os.close(root)
    return [
        ContainerMount(type="bind", source=source, target=target, read_only=True)
        for target, source in mounts.items()
    ]


def mount_memory(place: Path, size: int, *, is_executable: bool = False) -> None:
    """Create a directory, and mount a file system in memory of `size` bytes there."""
    place.mkdir()
    flags = _FLAGS if is_executable else _FLAGS | syscalls.MS_NOEXEC
    for options in _OPTIONS:
        try:
            syscalls.mount("tmpfs", str(place), "tmpfs", flags, f"{options},size={size}")
            break
        except OSError as error:
            if error.errno != errno.EINVAL or options == _OPTIONS[-1]:
                raise


def read_secret_values(directory: Path) -> SecretValues | None:
    """Return the values of a container's secret variables; None if it has none."""
    try:
        data = (directory / _VALUES).read_bytes()
    except FileNotFoundError:
        return None
    from worker.runtime.spec.secretvalues import SecretValues  # noqa: PLC0415 -- late

    return msgspec.json.decode(data, type=SecretValues)


def _make_directories(place: Path, path: Path, owner: int) -> None:
    """Make a directory below `place`, and its parents."""
    if path != place and not path.exists():
        _make_directories(place, path.parent, owner)
        path.mkdir()
        os.chown(path, owner, owner)


def owned(files: Sequence[ContainerFile], first_id: int) -> tuple[ContainerFile, ...]:
    """Return the files with the owners that they have on the node; see `worker.files.owners`.

    Raises:
        InvalidError: the container does not have such an owner.
    """
    return tuple(
        msgspec.structs.replace(
            file,
            uid=owner_on_node(file.uid, first_id),
            gid=owner_on_node(file.gid, first_id),
        )
        for file in files
    )


def places_of(files: Sequence[ContainerFile]) -> list[tuple[ContainerFile, str]]:
    """Return the files, each with its path in the file system in memory."""
    found = []
    for number, file in enumerate(files):
        if file.variable or isinstance(file, ContainerArchive | ContainerVariables):
            continue
        inside = posixpath.relpath(file.target, SECRETS_DIRECTORY)
        found.append((file, str(number) if inside.startswith("..") else f"{_SHARED}/{inside}"))
    return found


def is_single(name: str) -> bool:
    """Tell whether the file at a path in the file system in memory has a mount of its own."""
    return not name.startswith(f"{_SHARED}/")


def remove(directory: Path) -> None:
    """Unmount the files of a container, if it has any. Idempotent.

    Raises:
        RuntimeFailedError: they cannot be unmounted, so nothing below them may be deleted.
    """
    release_archives(directory)
    _unmount(directory / DIRECTORY)


def release_archives(directory: Path) -> None:
    """Unmount a container's archives on the node, so that their memory is freed when it ends."""
    _unmount(directory / ARCHIVES)


def _unmount(place: Path) -> None:
    try:
        syscalls.unmount_all(str(place))
    except OSError as error:
        raise RuntimeFailedError(f"cannot unmount {place}: {error.strerror}") from error


def write(root: int, name: str, file: ContainerFile) -> None:
    """Write a new file below an open directory.

    Raises:
        OSError: the file exists, or there is no space.
    """
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
    descriptor = os.open(name, flags, 0o600, dir_fd=root)
    with os.fdopen(descriptor, "wb") as opened:
        opened.write(file.data)
        os.fchown(descriptor, file.uid, file.gid)
        os.fchmod(descriptor, file.mode)
