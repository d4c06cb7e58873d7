"""Removes from a layer's directory what its archive cannot carry. All functions block.

The node that has built a layer runs the directory, and all others unpack the archive.

Source: Linux, include/uapi/linux/posix_acl_xattr.h and posix_acl.h.
"""

from __future__ import annotations

import errno
import os
import stat
import struct
from collections.abc import Iterable

from proto.system.nesting import OVERLAY_PREFIX

_ACCESS_ACL = "system.posix_acl_access"
ACLS = frozenset({_ACCESS_ACL, "system.posix_acl_default"})

# These belong to this machine, and not to the image.
_LABELS = ("security.selinux", "security.ima", "security.evm", "security.SMACK64")
_ACL_HEADER_BYTES = 4
_ACL_ENTRY = struct.Struct("<HHI")
_ACL_GROUP_OBJ = 0x04
_NANOSECONDS = 10**9


def list_attributes(path: str | int) -> list[str]:
    """Return the names of the extended attributes that a build has given to a file."""
    try:
        names = os.listxattr(path, follow_symlinks=isinstance(path, int))
    except OSError as error:
        if error.errno != errno.ENOTSUP:
            raise
        return []
    return [name for name in names if not name.startswith((OVERLAY_PREFIX, *_LABELS))]


def remove_attributes(path: str, mode: int, names: Iterable[str]) -> None:
    """Remove extended attributes from a file, whose group gains no rights by that."""
    for name in names:
        value = os.getxattr(path, name, follow_symlinks=False)
        os.removexattr(path, name, follow_symlinks=False)
        if name == _ACCESS_ACL:
            os.chmod(path, _mode_without_acl(mode, value))  # noqa: PTH101 -- links have no ACL


def _mode_without_acl(mode: int, acl: bytes) -> int:
    """Return a mode with the group's own rights. With an ACL, those bits are the ACL's mask."""
    entries = _ACL_ENTRY.iter_unpack(acl[_ACL_HEADER_BYTES:])
    group: int = next(rights for tag, rights, _ in entries if tag == _ACL_GROUP_OBJ)
    return stat.S_IMODE(mode) & (~stat.S_IRWXG | group << 3)


def truncate_time(directory: int, name: str, mtime_ns: int) -> None:
    """Give a file the modification time that an archive has for `mtime_ns`."""
    whole_ns = max(mtime_ns // _NANOSECONDS, 0) * _NANOSECONDS
    if whole_ns != mtime_ns:
        os.utime(name, ns=(whole_ns, whole_ns), dir_fd=directory, follow_symlinks=False)
