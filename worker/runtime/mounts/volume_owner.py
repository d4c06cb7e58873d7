"""Gives a project's new volumes to the user of a container. The caller holds their locks.

Other containers may use a volume meanwhile, so it is only reached through descriptors.
"""

from __future__ import annotations

import errno
import os
import posixpath
from collections.abc import Iterable
from pathlib import Path

from disk.files import sync_directory
from proto.errors import RuntimeFailedError
from proto.system.paths import path_exists
from proto.text import quoted
from worker.files import beneath, filling, kernel
from worker.runtime.api import ContainerMount
from worker.runtime.mounts import rootfs
from worker.runtime.spec.users import ProcessUser

CLAIMS = "claims"
"""Lists, beside an uploaded volume, the entries that were the client's own."""
# A reader has them. The first writer, who may be another user, takes them over.
_LENT = "claims.lent"
_WITH_GROUP = b"g"
_GONE = frozenset({errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.EXDEV})


def encode_claim(path: bytes, *, has_group: bool) -> bytes:
    """Return a line of `CLAIMS`."""
    return (_WITH_GROUP if has_group else b"u") + path.hex().encode() + b"\n"


def claim_volumes(root_fd: int, mounts: Iterable[ContainerMount], user: ProcessUser) -> None:
    """Give a user what a client has uploaded as its own, and empty volumes that the image lacks.

    Raises:
        RuntimeFailedError: the disk has reported an error; the next container continues.
    """
    for mount in (mount for mount in mounts if mount.claim_record):
        try:
            with rootfs.opened(Path(mount.source), ".") as place:
                volume = beneath.reopen(place, os.O_RDONLY | os.O_DIRECTORY)
            try:
                _claim_upload(volume, mount, user)
                if _is_new(root_fd, volume, mount):
                    os.fchown(volume, user.uid, user.gid)
            finally:
                os.close(volume)
        except OSError as error:
            raise RuntimeFailedError(
                f"cannot prepare the volume at {quoted(mount.target)}: {error.strerror}"
            ) from error


def _is_new(root_fd: int, volume: int, mount: ContainerMount) -> bool:
    """Tell whether nothing has given a writable volume content or an owner."""
    if mount.read_only or not mount.fill_record or os.fstat(volume).st_uid:
        return False
    try:
        os.close(beneath.open_in_root(root_fd, mount.target, os.O_PATH))
    except FileNotFoundError, NotADirectoryError:
        return filling.is_due(mount.source, Path(mount.fill_record))
    return False


def _claim_upload(volume: int, mount: ContainerMount, user: ProcessUser) -> None:
    record = Path(mount.claim_record)
    for claims in (record / CLAIMS,) if mount.read_only else (record / CLAIMS, record / _LENT):
        if not path_exists(claims):
            continue
        with claims.open("rb") as lines:
            for line in lines:
                gid = user.gid if line.startswith(_WITH_GROUP) else -1
                _change_owner(volume, bytes.fromhex(line[1:].decode()), user.uid, gid)
        kernel.sync_filesystem(volume)
        if mount.read_only:
            claims.rename(record / _LENT)
        else:
            claims.unlink()
        sync_directory(record)


def _change_owner(volume: int, path: bytes, uid: int, gid: int) -> None:
    above, name = posixpath.split(path)
    try:
        parent = beneath.open_plain(volume, above or b".", os.O_PATH | os.O_DIRECTORY)
        try:
            os.chown(name, uid, gid, dir_fd=parent, follow_symlinks=False)
        finally:
            os.close(parent)
    except OSError as error:
        if error.errno not in _GONE:  # Otherwise another container has removed or replaced it.
            raise
