"""Protects mounts of a part of a volume against changes of the volume's content.

The runtime mounts a path. But a container that uses the volume may replace any name in it at any
time, for example by a link that leads out of the volume. So the source is opened once, without
leaving the volume, and the open directory is bound to a path in the container's own directory,
which no container can reach. The runtime mounts that path. Once the container is created, these
temporary mounts are removed.

    <container's directory>/binds/<number>   one mount each
"""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Sequence
from pathlib import Path

import msgspec

from proto.errors import RuntimeFailedError
from worker.files import beneath
from worker.runtime.api import ContainerMount
from worker.runtime.linux import syscalls

_DIRECTORY = "binds"
_OUTSIDE = frozenset({errno.EXDEV, errno.ELOOP})
_MISSING = frozenset({errno.ENOENT, errno.ENOTDIR})


def _missing(mounts: Sequence[ContainerMount]) -> list[ContainerMount]:
    # The source of a part of a volume is checked, and created, when it is mounted.
    whole = (one for one in mounts if one.type == "bind" and not one.subpath)
    return [one for one in whole if not os.path.lexists(one.source)]


def check_sources(mounts: Sequence[ContainerMount]) -> None:
    """Check that the sources of bind mounts exist, unless they are to be created.

    Raises:
        RuntimeFailedError: one is missing; the message is Docker's.
    """
    for mount in _missing(mounts):
        if not mount.options.bind_create_mountpoint:
            raise RuntimeFailedError(
                'invalid mount config for type "bind": '
                f"bind source path does not exist: {mount.source}"
            )


def make_sources(mounts: Sequence[ContainerMount]) -> None:
    """Create the missing sources of bind mounts that ask for it, as directories."""
    for mount in _missing(mounts):
        if mount.options.bind_create_mountpoint:
            Path(mount.source).mkdir(parents=True, exist_ok=True)


def pin(mounts: Sequence[ContainerMount], directory: Path) -> list[ContainerMount]:
    """Return the mounts; those of a part of a volume get a source that nobody can replace.

    Raises:
        RuntimeFailedError: a path leads out of its volume or does not exist.
        OSError: the kernel refuses a mount.
    """
    place = directory / _DIRECTORY
    pinned = []
    for number, mount in enumerate(mounts):
        if not mount.subpath:
            pinned.append(mount)
            continue
        place.mkdir(exist_ok=True)
        target = place / str(number)
        descriptor = opened_source(mount)
        try:
            _bind(descriptor, target, mount)
        finally:
            os.close(descriptor)
        pinned.append(msgspec.structs.replace(mount, source=str(target), subpath=""))
    return pinned


def unpin(directory: Path) -> None:
    """Remove the temporary mounts of a container, if there are any. Idempotent.

    Raises:
        RuntimeFailedError: a mount cannot be removed, so nothing below it may be deleted.
    """
    place = directory / _DIRECTORY
    if not place.is_dir():
        return
    for target in place.iterdir():
        try:
            syscalls.unmount_all(str(target), has_copies=True)
            target.rmdir() if target.is_dir() else target.unlink()
        except OSError as error:
            raise RuntimeFailedError(f"cannot unmount {target}: {error.strerror}") from error
    place.rmdir()


def opened_source(mount: ContainerMount) -> int:
    """Open the source of a bind mount as a path; a part of a volume without leaving the volume.

    Raises:
        RuntimeFailedError: the part leads out of its volume or does not exist.
        OSError: the source cannot be opened.
    """
    if not mount.subpath:
        return os.open(mount.source, os.O_PATH | os.O_CLOEXEC)
    volume = os.open(mount.source, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        if mount.options.bind_create_mountpoint:
            os.close(_made(volume, mount.subpath))
        return beneath.open_beneath(volume, mount.subpath, os.O_PATH)
    except OSError as error:
        what = f'subpath "{mount.subpath}" of the volume at {mount.source}'
        if error.errno in _OUTSIDE:
            raise RuntimeFailedError(f"{what} points outside the volume") from error
        if error.errno in _MISSING:
            raise RuntimeFailedError(f"{what} does not exist") from error
        raise
    finally:
        os.close(volume)


def _made(volume: int, subpath: str) -> int:
    parts = os.fsencode(subpath).split(b"/")
    return beneath.make_directories(volume, parts, beneath.make_directory, beneath.stop_at)


def _bind(descriptor: int, target: Path, mount: ContainerMount) -> None:
    if stat.S_ISDIR(os.fstat(descriptor).st_mode):
        target.mkdir()
    else:
        target.touch()
    flags = syscalls.MS_BIND | (0 if mount.options.bind_non_recursive else syscalls.MS_REC)
    syscalls.mount(f"/proc/self/fd/{descriptor}", str(target), "", flags, "")
