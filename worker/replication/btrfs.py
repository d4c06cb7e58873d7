"""The system calls for a btrfs in an image file, by ctypes. All block, and raise `OSError`.

Source: linux/btrfs.h and linux/loop.h.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import fcntl
import os
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from worker.files import kernel
from worker.runtime import syscalls

_RESIZE, _SUBVOLUME_CREATE, _SNAPSHOT_DESTROY = 0x50009403, 0x5000940E, 0x5000940F
_SNAPSHOT_CREATE, _DEVICE_INFO, _SUBVOLUME_INFO = 0x50009417, 0xD000941E, 0x81F8943C
_SYNC, _SET_FLAGS, _SET_RECEIVED = 0x9408, 0x4008941A, 0xC0C89425
_RECEIVED = struct.Struct("=16sQ176x")
_ARGUMENTS = struct.Struct("=q4088s")
_SNAPSHOT_ARGUMENTS = struct.Struct("=q8xQ32x4040s")
_DEVICE = struct.Struct("=Q24xQ3032x1024s")
_SUBVOLUME = struct.Struct("=280xQQ16s16s16sQQ144x")
_CREATE_READ_ONLY, _IS_READ_ONLY = 2, 1

_LOOP_GET_FREE, _LOOP_CONFIGURE, _LOOP_SET_CAPACITY = 0x4C82, 0x4C0A, 0x4C07
_LOOP_CONFIG = struct.Struct("=II52xI240x")
_LOOP_AUTOCLEAR, _LOOP_DIRECT_IO = 4, 16
_LOOP_ATTEMPTS_MAX = 64
_BLOCK_BYTES = 4096
LOOP_CONTROL = Path("/dev/loop-control")

_MS_NOATIME = 0x400
# Before Linux 6.15, direct I/O of a program such as MariaDB causes false checksum errors. A
# discard would give the image's space back to the node's file system.
_MOUNT_OPTIONS = "nodatasum,nodiscard"

_libc = ctypes.CDLL(None, use_errno=True)


class Subvolume(NamedTuple):
    """What the kernel says about a subvolume.

    Attributes:
        change: the transaction of its last change, not counting a replay of the log.
        created: the transaction that has created it.
        generation: the last one that has written to it, or taken a snapshot of it.
    """

    is_read_only: bool
    uuid: bytes
    parent_uuid: bytes
    is_received: bool
    change: int
    created: int
    generation: int

    def has_state_of(self, snapshot: Subvolume) -> bool:
        """Tell whether nothing has changed since a snapshot was taken of it, or it of that."""
        is_related = self.uuid == snapshot.parent_uuid or self.parent_uuid == snapshot.uuid
        return is_related and self.change == snapshot.change


@contextlib.contextmanager
def _open(path: Path | str, flags: int = os.O_RDONLY) -> Iterator[int]:
    descriptor = os.open(path, flags | os.O_CLOEXEC | os.O_NOFOLLOW)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def _control(path: Path | str, request: int, data: bytes) -> bytes:
    """Call ioctl(2); `fcntl.ioctl` would hold the interpreter's lock for so much data."""
    buffer = ctypes.create_string_buffer(data, len(data))
    with _open(path) as descriptor:
        if _libc.ioctl(descriptor, ctypes.c_ulong(request), buffer) < 0:
            number = ctypes.get_errno()
            raise OSError(number, os.strerror(number), str(path))
    return buffer.raw


def mount_image(image: Path, target: Path) -> None:
    """Mount an image through a loop device, which goes away with the last mount."""
    with _open(image, os.O_RDWR) as file, _open(LOOP_CONTROL, os.O_RDWR) as control:
        try:
            # The device keeps the lock. Two mounts of one image would destroy it.
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise OSError(errno.EBUSY, "a former mount of the image is still in use") from None
        config = _LOOP_CONFIG.pack(file, _BLOCK_BYTES, _LOOP_AUTOCLEAR | _LOOP_DIRECT_IO)
        for _ in range(_LOOP_ATTEMPTS_MAX):
            name = f"/dev/loop{fcntl.ioctl(control, _LOOP_GET_FREE)}"
            with _open(name, os.O_RDWR) as device:
                try:
                    fcntl.ioctl(device, _LOOP_CONFIGURE, config)
                except OSError as error:
                    if error.errno != errno.EBUSY:
                        raise
                    continue  # Another program has taken it.
                flags = syscalls.MS_NODEV | _MS_NOATIME
                syscalls.mount(name, str(target), "btrfs", flags, _MOUNT_OPTIONS)
                return
    raise OSError(errno.EBUSY, "no loop device is free")


def grow_to_image(root: Path, size_bytes: int) -> None:
    """Let a mounted file system use all of its image, which has this size."""
    _, total, device = _DEVICE.unpack(_control(root, _DEVICE_INFO, _DEVICE.pack(1, 0, b"")))
    if total < size_bytes:
        with _open(os.fsdecode(device.rstrip(b"\0"))) as loop:
            fcntl.ioctl(loop, _LOOP_SET_CAPACITY)
        _control(root, _RESIZE, _ARGUMENTS.pack(0, b"max"))


def create_subvolume(path: Path) -> None:
    """Create an empty subvolume."""
    _control(path.parent, _SUBVOLUME_CREATE, _ARGUMENTS.pack(0, os.fsencode(path.name)))


def create_snapshot(source: Path, path: Path, *, is_read_only: bool = True) -> None:
    """Snapshot a subvolume; the snapshot is on the disk afterwards."""
    with _open(source) as descriptor:
        flags = _CREATE_READ_ONLY if is_read_only else 0
        arguments = _SNAPSHOT_ARGUMENTS.pack(descriptor, flags, os.fsencode(path.name))
        _control(path.parent, _SNAPSHOT_CREATE, arguments)


def mark_received(path: Path, original: Subvolume) -> None:
    """Make a writable subvolume a read-only one that was received as a copy of another."""
    _control(path, _SET_RECEIVED, _RECEIVED.pack(original.uuid, original.change))
    _control(path, _SET_FLAGS, struct.pack("=Q", _CREATE_READ_ONLY))


def delete_subvolume(path: Path) -> None:
    """Delete a subvolume, if it exists."""
    with contextlib.suppress(FileNotFoundError):
        _control(path.parent, _SNAPSHOT_DESTROY, _ARGUMENTS.pack(0, os.fsencode(path.name)))


def free_deleted(root: Path) -> None:
    """Have the space of deleted subvolumes freed now; otherwise that takes up to 30 s."""
    _control(root, _SYNC, b"\0")


def inspect_subvolume(path: Path) -> Subvolume:
    """Describe a subvolume."""
    found = _SUBVOLUME.unpack(_control(path, _SUBVOLUME_INFO, bytes(_SUBVOLUME.size)))
    generation, flags, uuid, parent_uuid, received_uuid, change, created = found
    is_read_only, is_received = bool(flags & _IS_READ_ONLY), any(received_uuid)
    return Subvolume(is_read_only, uuid, parent_uuid, is_received, change, created, generation)


def sync(root: Path) -> None:
    """Write all data of a file system to the disk."""
    with _open(root) as descriptor:
        kernel.sync_filesystem(descriptor)
