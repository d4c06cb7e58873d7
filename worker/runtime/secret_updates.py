"""Swaps new contents of secrets and configs into a running container. All functions block.

A file in `/run/secrets` is replaced by a rename. Another file has a mount of its own, which shows
the former file even after a rename. So a mount of the new file is put beneath it, and then the
upper one is unmounted. In both cases a path leads to the whole former content or to the whole new
one at any moment, and is never missing.

The container may have changed anything in its own mounts. So the contents are written by an open
descriptor of the file system in memory, where no link is followed. In the container's mounts,
only a mount of this file system is exchanged; if there is something else, the swap fails. (What the
container has mounted on such a file itself is unmounted by the kernel when the file is replaced.)

Each step may be the last one of a daemon that is killed. A repeated call compares all files with
what they have to be, and does the rest. If it finds that a mount is beneath another one already, it
only unmounts the upper one, so mounts do not pile up.
"""

from __future__ import annotations

import os
import posixpath
import stat
import threading
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

import msgspec

from proto.errors import RuntimeFailedError
from worker.files import beneath
from worker.runtime.api import ContainerFile
from worker.runtime.directory import ProcessRecord
from worker.runtime.linux import procfs, syscalls
from worker.runtime.mounts import memoryfiles

_NEW = "new"
# One for a daemon that was killed between two steps, and one for the swap itself.
_UNMOUNTS_MAX = 8
_KERNEL_NEEDED = "this requires Linux 6.5 or newer"


class _Shown(msgspec.Struct, frozen=True):
    """A file that the container has to show at a path.

    Attributes:
        target: the path.
        identity: the device and the inode of the file.
        mount: a mount of the file without a place; -1 if it has no mount of its own.
    """

    target: str
    identity: tuple[int, int]
    mount: int


def swap(
    files: Sequence[ContainerFile],
    directory: Path,
    record: ProcessRecord,
    after_step: Callable[[str], None],
) -> None:
    """Give a container the contents of `files`, which have the same targets as before. Idempotent.

    Args:
        files: all files of the container, in the same order as when it was created.
        directory: the container's directory.
        record: the container's process.
        after_step: called with the name of each step; tests simulate crashes there.

    Raises:
        RuntimeFailedError: the container has changed its mounts, or the kernel cannot do it.
    """
    with ExitStack() as stack:

        def opened(descriptor: int) -> int:
            stack.callback(os.close, descriptor)
            return descriptor

        flags = os.O_PATH | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
        try:
            root = opened(os.open(directory / memoryfiles.DIRECTORY, flags))
            if os.fstat(root).st_dev == directory.stat().st_dev:
                raise RuntimeFailedError("the filesystem with its files is no longer mounted")
            namespace = opened(os.open(f"/proc/{record.pid}/ns/mnt", os.O_RDONLY | os.O_CLOEXEC))
            if procfs.start_time(record.pid) != record.pid_started:
                raise RuntimeFailedError("its process has exited")
            shown = []
            for file, name in memoryfiles.places_of(files):
                _write(root, name, file, after_step)
                place = opened(beneath.open_plain(root, name, os.O_PATH))
                is_single = memoryfiles.is_single(name)
                mount = opened(syscalls.copy_mount(root, name)) if is_single else -1
                shown.append(_Shown(file.target, _identity(place), mount))
        except OSError as error:
            raise RuntimeFailedError(f"cannot write the new contents: {error.strerror}") from error
        try:
            _in_own_thread(lambda: _show(shown, namespace, after_step))
        except OSError as error:
            raise RuntimeFailedError(
                f"cannot mount the new contents in the container: {error.strerror}"
            ) from error


def _write(root: int, name: str, file: ContainerFile, after_step: Callable[[str], None]) -> None:
    """Replace a file by one with the new content, unless it has this content."""
    if _is_present(root, name, file):
        return
    with suppress(FileNotFoundError):
        os.unlink(_NEW, dir_fd=root)
    memoryfiles.write(root, _NEW, file)
    after_step("written")
    directory, base = posixpath.split(name)
    parent = beneath.open_plain(root, directory or ".", os.O_PATH | os.O_DIRECTORY)
    try:
        os.rename(_NEW, base, src_dir_fd=root, dst_dir_fd=parent)
    finally:
        os.close(parent)
    after_step("renamed")


def _is_present(root: int, name: str, file: ContainerFile) -> bool:
    try:
        place = beneath.open_plain(root, name, os.O_PATH)
    except OSError:
        return False  # The container has removed it, or put something else there.
    try:
        found = os.fstat(place)
        wanted = (stat.S_IFREG | file.mode, file.uid, file.gid, len(file.data))
        if (found.st_mode, found.st_uid, found.st_gid, found.st_size) != wanted:
            return False
        with os.fdopen(beneath.reopen(place, os.O_RDONLY | os.O_NONBLOCK), "rb") as content:
            return content.read() == file.data
    except BlockingIOError:
        return False  # The container has a lease on it.
    finally:
        os.close(place)


def _in_own_thread(function: Callable[[], None]) -> None:
    """Run a function in a thread that may change its mount namespace; raise what it raises."""
    errors: list[BaseException] = []

    def run() -> None:
        try:
            function()
        except BaseException as error:  # noqa: BLE001 -- it is raised below
            errors.append(error)

    thread = threading.Thread(target=run)
    thread.start()
    thread.join()
    if errors:
        raise errors[0]


def _show(files: Sequence[_Shown], namespace: int, after_step: Callable[[str], None]) -> None:
    """Let the container's paths lead to the new files. The thread stays among its mounts.

    From there on only descriptors of the machine's files are used, and no path of the container but
    by `open_in_root`.
    """
    flags = os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC
    with ExitStack() as stack:
        myself = os.open("/proc/thread-self", flags)
        stack.callback(os.close, myself)
        descriptors = os.open("fd", flags, dir_fd=myself)
        stack.callback(os.close, descriptors)
        syscalls.enter_mounts(namespace)
        # This is the root of the namespace, wherever the container's process has changed its own.
        root = os.open("/", flags)
        stack.callback(os.close, root)
        for file in files:
            for _ in range(_UNMOUNTS_MAX):
                if _is_shown(root, file, myself, descriptors, after_step):
                    break
            else:
                raise _changed(file)


def _is_shown(
    root: int, file: _Shown, myself: int, descriptors: int, after_step: Callable[[str], None]
) -> bool:
    """Tell whether the container shows a file; if not, unmount what hides it."""
    try:
        top = beneath.open_in_root(root, file.target, os.O_PATH)
    except OSError as error:
        raise _changed(file) from error
    try:
        found = _identity(top)
        if found == file.identity:
            return True
        if file.mount < 0 or found[0] != file.identity[0]:
            raise _changed(file)
        if not _is_on_another(myself, top, file.identity[0]):
            try:
                syscalls.mount_beneath(file.mount, top)
            except OSError as error:
                raise RuntimeFailedError(
                    f"the kernel cannot replace the mount of {file.target} ({error.strerror}; "
                    f"{_KERNEL_NEEDED})"
                ) from error
            after_step("mounted beneath")
        syscalls.unmount_opened(descriptors, top)
        after_step("unmounted")
    finally:
        os.close(top)
    return False


def _is_on_another(myself: int, top: int, device: int) -> bool:
    """Tell whether there is another mount of the same file system right beneath a mount."""
    facts = dict(line.split(b":", 1) for line in _lines(myself, f"fdinfo/{top}"))
    devices, parents = {}, {}
    for line in _lines(myself, "mountinfo"):
        mount_id, parents[mount_id], devices[mount_id], _ = line.split(b" ", 3)
    lower = parents.get(facts[b"mnt_id"].strip(), b"")
    return devices.get(lower) == f"{os.major(device)}:{os.minor(device)}".encode()


def _lines(directory: int, name: str) -> list[bytes]:
    """Read a file below an open directory."""
    descriptor = os.open(name, os.O_RDONLY | os.O_CLOEXEC, dir_fd=directory)
    with os.fdopen(descriptor, "rb") as file:
        return file.read().splitlines()


def _identity(descriptor: int) -> tuple[int, int]:
    found = os.fstat(descriptor)
    return found.st_dev, found.st_ino


def _changed(file: _Shown) -> RuntimeFailedError:
    return RuntimeFailedError(f"the container has changed what is mounted at {file.target}")
