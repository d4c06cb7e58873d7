"""The system calls for mounts and inotify, which Python's library lacks, by ctypes.

Each function raises `OSError` with the kernel's error number. Python's interpreter lock is released
during a call, so a slow mount only blocks its own thread.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import os
from collections.abc import Iterator

MNT_DETACH = 2
UMOUNT_NOFOLLOW = 8

MS_RDONLY = 0x1
MS_NOSUID = 0x2
MS_NODEV = 0x4
MS_NOEXEC = 0x8
MS_REMOUNT = 0x20
MS_BIND = 0x1000
MS_REC = 0x4000

IN_MODIFY = 0x2
IN_MOVED_TO = 0x80
IN_CREATE = 0x100

MS_PRIVATE = 1 << 18

CLONE_FS = 0x200
CLONE_NEWNS = 0x20000

# These numbers are the same on every architecture: system calls were unified from 424 on.
_SYS_OPEN_TREE = 428
_SYS_MOVE_MOUNT = 429
_SYS_MOUNT_SETATTR = 442
_OPEN_TREE_CLONE = 1
_AT_SYMLINK_NOFOLLOW = 0x100
_AT_EMPTY_PATH = 0x1000
_AT_RECURSIVE = 0x8000
_AT_FDCWD = -100
_MOVE_MOUNT_F_EMPTY_PATH = 0x4
_MOVE_MOUNT_T_EMPTY_PATH = 0x40
_MOVE_MOUNT_BENEATH = 0x200
_MOUNT_ATTR_RDONLY = 0x1
_MOUNT_ATTR_NOSUID = 0x2
_MOUNT_ATTR_NODEV = 0x4
_MOUNT_ATTR_NOEXEC = 0x8
_MOUNT_ATTR_IDMAP = 0x100000
# Source: capget(2).
_CAPABILITY_VERSION = 0x20080522

_FALLOC_FL_KEEP_SIZE = 1
_FALLOC_FL_PUNCH_HOLE = 2

_UNMOUNTS_MAX = 16

_libc = ctypes.CDLL(None, use_errno=True)
_libc.syscall.restype = ctypes.c_long
_libc.mount.argtypes = (
    ctypes.c_char_p,
    ctypes.c_char_p,
    ctypes.c_char_p,
    ctypes.c_ulong,
    ctypes.c_char_p,
)
_libc.fallocate64.argtypes = (ctypes.c_int, ctypes.c_int, ctypes.c_int64, ctypes.c_int64)
_libc.umount2.argtypes = (ctypes.c_char_p, ctypes.c_int)
_libc.inotify_init1.argtypes = (ctypes.c_int,)
_libc.inotify_add_watch.argtypes = (ctypes.c_int, ctypes.c_char_p, ctypes.c_uint32)
_libc.inotify_rm_watch.argtypes = (ctypes.c_int, ctypes.c_int)


def _check(result: int, path: str) -> int:
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number), path)
    return result


def mount(source: str, target: str, filesystem: str, flags: int, options: str) -> None:
    """Mount a file system; the arguments are those of the system call."""
    _check(
        _libc.mount(
            os.fsencode(source), os.fsencode(target), filesystem.encode(), flags, options.encode()
        ),
        target,
    )


def punch_hole(descriptor: int, end: int, start: int = 0) -> None:
    """Free a part of a file, which is as long as before and has zeros there."""
    flags = _FALLOC_FL_KEEP_SIZE | _FALLOC_FL_PUNCH_HOLE
    _check(_libc.fallocate64(descriptor, flags, start, end - start), "")


def unmount(target: str, flags: int = 0) -> None:
    """Call umount2(2) on a path; a symbolic link is not followed."""
    _check(_libc.umount2(os.fsencode(target), flags | UMOUNT_NOFOLLOW), target)


def make_private(target: str) -> None:
    """Let a mount and those below it neither pass on nor receive mounts and unmounts."""
    mount("", target, "", MS_REC | MS_PRIVATE, "")


def unmount_all(target: str, *, has_copies: bool = False) -> None:
    """Unmount a path, even if it is mounted several times or not at all.

    `has_copies` says that recursive bind mounts may be at the path or below it. Where mounts are
    shared, as under systemd, the kernel would unmount the originals together with these copies.
    Source: mount_namespaces(7), "Shared subtrees".

    Raises:
        OSError: the path cannot be unmounted.
    """
    for _ in range(_UNMOUNTS_MAX):
        try:
            if has_copies:
                make_private(target)
            unmount(target, MNT_DETACH)
        except OSError as error:
            if error.errno in {errno.EINVAL, errno.ENOENT, errno.ENOTDIR}:
                return
            raise
    raise OSError(errno.EBUSY, "the path has too many mounts", target)


class _MountAttributes(ctypes.Structure):
    """`struct mount_attr` of mount_setattr(2)."""

    _fields_ = (  # type: ignore[mutable-override]  # ctypes declares a list where any sequence does
        ("set", ctypes.c_uint64),
        ("clear", ctypes.c_uint64),
        ("propagation", ctypes.c_uint64),
        ("user_namespace", ctypes.c_uint64),
    )


def copy_mount(directory: int, name: str) -> int:
    """Return a read-only mount of one file of an open directory; it has no place yet.

    Programs may be run from it, as from the mounts that the runtime makes for a container.
    """
    path = ctypes.c_char_p(os.fsencode(name))
    flags = ctypes.c_uint(_OPEN_TREE_CLONE | _AT_SYMLINK_NOFOLLOW | os.O_CLOEXEC)
    mount_fd = _check(
        _libc.syscall(ctypes.c_long(_SYS_OPEN_TREE), ctypes.c_int(directory), path, flags), name
    )
    attributes = _MountAttributes(
        set=_MOUNT_ATTR_RDONLY,
        clear=_MOUNT_ATTR_NOSUID | _MOUNT_ATTR_NODEV | _MOUNT_ATTR_NOEXEC,
        propagation=MS_PRIVATE,
    )
    try:
        _change_mount(mount_fd, attributes, name)
    except OSError:
        os.close(mount_fd)
        raise
    return mount_fd


def _change_mount(
    mount_fd: int, attributes: _MountAttributes, name: str, *, is_recursive: bool = False
) -> None:
    flags = _AT_EMPTY_PATH | (_AT_RECURSIVE if is_recursive else 0)
    result = _libc.syscall(
        ctypes.c_long(_SYS_MOUNT_SETATTR),
        ctypes.c_int(mount_fd),
        ctypes.c_char_p(b""),
        ctypes.c_uint(flags),
        ctypes.byref(attributes),
        ctypes.c_size_t(ctypes.sizeof(attributes)),
    )
    _check(result, name)


def make_read_only(mount_fd: int, *, is_recursive: bool) -> None:
    """Make an open mount read-only; those below it, too, if wanted and the kernel can (5.12)."""
    try:
        attributes = _MountAttributes(set=_MOUNT_ATTR_RDONLY)
        _change_mount(mount_fd, attributes, "read-only mount", is_recursive=is_recursive)
    except OSError as error:
        if error.errno != errno.ENOSYS:
            raise
        mount("", f"/proc/self/fd/{mount_fd}", "", MS_REMOUNT | MS_BIND | MS_RDONLY, "")


def clone_mount(path: str, *, is_recursive: bool = False) -> int:
    """Return a bind mount of a path that has no place yet, with what is mounted below if wanted."""
    flags = _OPEN_TREE_CLONE | os.O_CLOEXEC | (_AT_RECURSIVE if is_recursive else 0)
    result = _libc.syscall(
        ctypes.c_long(_SYS_OPEN_TREE),
        ctypes.c_int(_AT_FDCWD),
        ctypes.c_char_p(os.fsencode(path)),
        ctypes.c_uint(flags),
    )
    return _check(result, path)


def map_ids(
    mount_fd: int, namespace: int, *, is_recursive: bool = False, propagation: int = 0
) -> None:
    """Let a mount without a place show the owners of files as a user namespace has them.

    Source: mount_setattr(2), "ID-mapped mounts". `propagation` is one of the `MS_` flags, or 0 to
    keep it.
    """
    attributes = _MountAttributes(
        set=_MOUNT_ATTR_IDMAP, user_namespace=namespace, propagation=propagation
    )
    _change_mount(mount_fd, attributes, "id-mapped mount", is_recursive=is_recursive)


def place_mount(mount_fd: int, target: str) -> None:
    """Attach a mount without a place to a path."""
    result = _libc.syscall(
        ctypes.c_long(_SYS_MOVE_MOUNT),
        ctypes.c_int(mount_fd),
        ctypes.c_char_p(b""),
        ctypes.c_int(_AT_FDCWD),
        ctypes.c_char_p(os.fsencode(target)),
        ctypes.c_uint(_MOVE_MOUNT_F_EMPTY_PATH),
    )
    _check(result, target)


class _CapabilityHeader(ctypes.Structure):
    """`struct __user_cap_header_struct` of capget(2)."""

    _fields_ = (("version", ctypes.c_uint32), ("pid", ctypes.c_int))  # type: ignore[mutable-override]  # as above


class _CapabilitySets(ctypes.Structure):
    """`struct __user_cap_data_struct` of capget(2)."""

    _fields_ = (  # type: ignore[mutable-override]  # as above
        ("effective", ctypes.c_uint32),
        ("permitted", ctypes.c_uint32),
        ("inheritable", ctypes.c_uint32),
    )


@contextlib.contextmanager
def files_made_as(owner: int) -> Iterator[None]:
    """Let the calling thread make files for a user and the group with the same ID.

    It keeps its capabilities. A file system with mapped IDs refuses files of users whom it has no
    ID for, and those of the node are such users.
    """
    _set_file_owner(owner)
    try:
        yield
    finally:
        _set_file_owner(0)


def _set_file_owner(owner: int) -> None:
    _libc.setfsgid(ctypes.c_uint(owner))
    _libc.setfsuid(ctypes.c_uint(owner))
    # The change has taken the capabilities that concern files, or given them back.
    header, sets = _CapabilityHeader(version=_CAPABILITY_VERSION), (_CapabilitySets * 2)()
    _check(_libc.capget(ctypes.byref(header), sets), "capget")
    for one in sets:
        one.effective = one.permitted
    _check(_libc.capset(ctypes.byref(header), sets), "capset")


def mount_beneath(mount_fd: int, top: int) -> None:
    """Put a mount beneath the one that the descriptor `top` leads to.

    Nobody sees it there until the upper one is unmounted. Source: move_mount(2), since Linux 6.5.
    """
    place_mount_on(mount_fd, top, _MOVE_MOUNT_BENEATH)


def place_mount_on(mount_fd: int, target: int, flags: int = 0) -> None:
    """Attach a mount without a place to what a descriptor leads to."""
    nothing = ctypes.c_char_p(b"")
    flags |= _MOVE_MOUNT_F_EMPTY_PATH | _MOVE_MOUNT_T_EMPTY_PATH
    result = _libc.syscall(
        ctypes.c_long(_SYS_MOVE_MOUNT),
        *(ctypes.c_int(mount_fd), nothing, ctypes.c_int(target), nothing, ctypes.c_uint(flags)),
    )
    _check(result, "")


def unmount_opened(descriptors: int, descriptor: int) -> None:
    """Unmount what a descriptor leads to, whatever is at its path by now.

    Args:
        descriptors: the open directory of the thread's descriptors (`/proc/thread-self/fd`). It
            becomes the thread's working directory.
        descriptor: the descriptor, of the root of the mount.
    """
    os.fchdir(descriptors)
    _check(_libc.umount2(str(descriptor).encode(), MNT_DETACH), str(descriptor))


def enter_mounts(namespace: int) -> None:
    """Move the calling thread into a mount namespace; it must end soon, and open no path by then.

    The thread gets its own root and working directory. All others stay where they are.
    """
    _check(_libc.unshare(CLONE_FS), "unshare")
    _check(_libc.setns(namespace, CLONE_NEWNS), "setns")


def inotify_open() -> int:
    """Return a new non-blocking inotify descriptor."""
    return _check(_libc.inotify_init1(os.O_CLOEXEC | os.O_NONBLOCK), "inotify")


def inotify_add(descriptor: int, directory: str, mask: int) -> int:
    """Watch a directory; return the watch's number, which is always the same for a directory."""
    return _check(_libc.inotify_add_watch(descriptor, os.fsencode(directory), mask), directory)


def inotify_remove(descriptor: int, watch: int) -> None:
    """Remove a watch."""
    _check(_libc.inotify_rm_watch(descriptor, watch), "inotify")
