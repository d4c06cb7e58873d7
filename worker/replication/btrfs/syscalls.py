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

from worker.copying import support
from worker.files import beneath, kernel
from worker.replication.btrfs.chunks import Allocation
from worker.runtime.linux import syscalls

_RESIZE, _SUBVOLUME_CREATE, _SNAPSHOT_DESTROY = 0x50009403, 0x5000940E, 0x5000940F
_SNAPSHOT_CREATE, _DEVICE_INFO, _SUBVOLUME_INFO = 0x50009417, 0xD000941E, 0x81F8943C
_SYNC, _SET_FLAGS, _SET_RECEIVED = 0x9408, 0x4008941A, 0xC0C89425
_LIST_CHILDREN, _FIND_CHILD = 0xD000943D, 0xD000943E
_SPACE_INFO, _BALANCE = 0xC0109414, 0xC4009420
_CHILDREN, _CHILD = struct.Struct("=Q4080sB7x"), struct.Struct("=QQ")
_CHILD_PATH = struct.Struct("=QQ256s3824s")
_SPACES, _SPACE = struct.Struct("=QQ"), struct.Struct("=QQQ")
_SPACES_MAX = 16
_DATA, _METADATA, _GLOBAL_RESERVE = 1, 4, 1 << 49
_BALANCE_ARGUMENTS = struct.Struct("=Q8x136s136s736x")
_BALANCE_FILTER = struct.Struct("=8xQ48xQQ56x")
_BY_USAGE, _BY_COUNT = 2, 32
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
LOOP_CONTROL = support.LOOP_CONTROL

_MS_NOATIME = 0x400
# Before Linux 6.15, direct I/O of a program such as MariaDB causes false checksum errors. A
# discard would give the image's space back to the node's file system; `fstrim` still does.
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


@contextlib.contextmanager
def _open_nested(top: Path, path: Path) -> Iterator[int]:
    """Open a directory below `top`. A container may have put a link in its place."""
    with _open(top) as root:
        descriptor = beneath.open_plain(root, str(path), os.O_RDONLY | os.O_DIRECTORY)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def _control(path: Path | str, request: int, data: bytes) -> bytes:
    with _open(path) as descriptor:
        return _control_open(descriptor, request, data, path)


def _control_open(descriptor: int, request: int, data: bytes, path: Path | str) -> bytes:
    """Call ioctl(2); `fcntl.ioctl` would hold the interpreter's lock for so much data."""
    buffer = ctypes.create_string_buffer(data, len(data))
    result = _libc.ioctl(descriptor, ctypes.c_ulong(request), buffer)
    # A resize or a balance returns a positive number while another one runs. But on Debian's
    # kernels, `_SUBVOLUME_INFO` returns 1 when it succeeds.
    if result < 0 or (result and request in (_RESIZE, _BALANCE)):
        number = ctypes.get_errno() if result < 0 else errno.EBUSY
        is_partial_list = (request, number) == (_LIST_CHILDREN, errno.EOVERFLOW)
        if not is_partial_list:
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
    total, device = _inspect_device(root)
    if total < size_bytes:
        with _open(device) as loop:
            fcntl.ioctl(loop, _LOOP_SET_CAPACITY)
        _control(root, _RESIZE, _ARGUMENTS.pack(0, b"max"))


def shrink_image(image: Path, root: Path, size_bytes: int) -> None:
    """Move everything out of the end of a mounted image, and cut that off."""
    _control(root, _RESIZE, _ARGUMENTS.pack(0, b"%d" % size_bytes))
    sync(root)
    total, device = _inspect_device(root)
    assert total <= size_bytes
    os.truncate(image, size_bytes)
    with _open(device) as loop:
        fcntl.ioctl(loop, _LOOP_SET_CAPACITY)


def _inspect_device(root: Path) -> tuple[int, str]:
    """Return the size of a file system, and the path of its device."""
    _, total, device = _DEVICE.unpack(_control(root, _DEVICE_INFO, _DEVICE.pack(1, 0, b"")))
    return total, _decode_name(device)


def _decode_name(field: bytes) -> str:
    return os.fsdecode(field.partition(b"\0")[0])


def fill_holes(image: Path, offset: int, length: int) -> None:
    """Allocate a part of an image that is in use.

    Where a file system cannot, `os.posix_fallocate` would write zeros, in a race with btrfs.
    """
    with _open(image, os.O_RDWR) as file:
        if _libc.fallocate64(file, 0, ctypes.c_int64(offset), ctypes.c_int64(length)):
            number = ctypes.get_errno()
            raise OSError(number, os.strerror(number), str(image))


def measure_allocation(root: Path) -> Allocation:
    """Return how a file system has divided its space."""
    request = _SPACES.pack(_SPACES_MAX, 0) + bytes(_SPACES_MAX * _SPACE.size)
    found = _control(root, _SPACE_INFO, request)
    spaces = list(_SPACE.iter_unpack(found[_SPACES.size :]))

    def add_up(kinds: int) -> tuple[int, int]:
        chosen = [(total, used) for flags, total, used in spaces if flags & kinds]
        return sum(total for total, _ in chosen), sum(used for _, used in chosen)

    size, data, metadata = _inspect_device(root)[0], add_up(_DATA), add_up(_METADATA)
    return Allocation(
        size_bytes=size,
        unallocated_bytes=size - add_up(~_GLOBAL_RESERVE)[0],
        data_bytes=data[0],
        data_used_bytes=data[1],
        metadata_bytes=metadata[0],
        metadata_used_bytes=metadata[1] + add_up(_GLOBAL_RESERVE)[0],
    )


def relocate_data(root: Path, usage_percent: int) -> None:
    """Move the content of one data chunk with a lower usage into the others, and free it."""
    chosen = _BALANCE_FILTER.pack(usage_percent, _BY_USAGE | _BY_COUNT, 1)
    _control(root, _BALANCE, _BALANCE_ARGUMENTS.pack(_DATA, chosen, b""))


def relocate_metadata(root: Path) -> None:
    """Move all metadata into new chunks."""
    _control(root, _BALANCE, _BALANCE_ARGUMENTS.pack(_METADATA, b"", b""))


def create_subvolume(path: Path) -> None:
    """Create an empty subvolume."""
    _control(path.parent, _SUBVOLUME_CREATE, _ARGUMENTS.pack(0, os.fsencode(path.name)))


def create_snapshot(source: Path, path: Path, *, is_read_only: bool = True) -> None:
    """Snapshot a subvolume; the snapshot is on the disk afterwards."""
    with _open(source) as descriptor:
        flags = _CREATE_READ_ONLY if is_read_only else 0
        arguments = _SNAPSHOT_ARGUMENTS.pack(descriptor, flags, os.fsencode(path.name))
        _control(path.parent, _SNAPSHOT_CREATE, arguments)


def snapshot_nested(top: Path, nested: Path, path: Path) -> None:
    """Take a read-only snapshot of a subvolume that `list_nested` has found."""
    with _open_nested(top, nested) as descriptor:
        arguments = _SNAPSHOT_ARGUMENTS.pack(descriptor, _CREATE_READ_ONLY, os.fsencode(path.name))
        _control(path.parent, _SNAPSHOT_CREATE, arguments)


def list_nested(top: Path) -> dict[Path, Subvolume]:
    """Return all subvolumes inside one, by their relative paths; parents come first."""
    found, rest = {}, [Path()]
    while rest:
        path = rest.pop()
        with _open_nested(top, path) as descriptor:
            if path.parts:
                found[path] = _inspect_open(descriptor, top / path)
            rest += (path / child for child in _list_children(descriptor, top / path))
    return found


def _list_children(descriptor: int, path: Path) -> Iterator[Path]:
    first_id, count = 0, 1
    while count:
        found = _control_open(descriptor, _LIST_CHILDREN, _CHILDREN.pack(first_id, b"", 0), path)
        _, children, count = _CHILDREN.unpack(found)
        for child_id, inode in _CHILD.iter_unpack(children[: count * _CHILD.size]):
            request = _CHILD_PATH.pack(inode, child_id, b"", b"")
            found = _control_open(descriptor, _FIND_CHILD, request, path)
            _, _, name, directory = _CHILD_PATH.unpack(found)
            yield Path(_decode_name(directory), _decode_name(name))
            first_id = child_id + 1


def delete_nested(top: Path) -> None:
    """Delete all subvolumes inside one."""
    nested = list_nested(top)
    for path, state in nested.items():
        if state.is_read_only:  # Otherwise those inside it could not be deleted.
            with _open_nested(top, path) as descriptor:
                _control_open(descriptor, _SET_FLAGS, struct.pack("=Q", 0), top / path)
    for path in reversed(nested):
        with _open_nested(top, path.parent) as descriptor:
            arguments = _ARGUMENTS.pack(0, os.fsencode(path.name))
            _control_open(descriptor, _SNAPSHOT_DESTROY, arguments, top / path)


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
    with _open(path) as descriptor:
        return _inspect_open(descriptor, path)


def _inspect_open(descriptor: int, path: Path) -> Subvolume:
    request = bytes(_SUBVOLUME.size)
    found = _SUBVOLUME.unpack(_control_open(descriptor, _SUBVOLUME_INFO, request, path))
    generation, flags, uuid, parent_uuid, received_uuid, change, created = found
    is_read_only, is_received = bool(flags & _IS_READ_ONLY), any(received_uuid)
    return Subvolume(is_read_only, uuid, parent_uuid, is_received, change, created, generation)


def sync(root: Path) -> None:
    """Write all data of a file system to the disk."""
    with _open(root) as descriptor:
        kernel.sync_filesystem(descriptor)
