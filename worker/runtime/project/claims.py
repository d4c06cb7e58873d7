"""Gives a project's new volumes to the user of a container. The caller holds their locks.

Other containers may use a volume meanwhile, so it is only reached through descriptors.
"""

from __future__ import annotations

import errno
import os
import posixpath
from collections.abc import Iterable
from itertools import takewhile
from pathlib import Path

from disk.files import sync_directory
from proto.errors import RuntimeFailedError
from proto.system.paths import path_exists
from proto.text import quoted
from worker.files import beneath, filling, kernel
from worker.runtime.api import ContainerMount
from worker.runtime.mounts import rootfs
from worker.runtime.project.unpacking import Owner
from worker.runtime.spec.users import ProcessUser

CLAIMS = "claims"
"""Lists, beside a volume, the entries that were the client's own."""
# The same list while a reader has them, and while root has. A writer that is not root keeps them.
_LENT, _WITH_ROOT = "claims.lent", "claims.root"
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
                claim_entries(volume, mount, Owner(user.uid, user.gid))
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


def add_claims(mount: ContainerMount, lines: Iterable[bytes], user: Owner) -> None:
    """List entries that are created for a container's user, unless that one keeps them."""
    if name := _name_list(mount, user):
        with Path(mount.seed_record, name).open("ab") as file:
            file.writelines(lines)
            file.flush()
            os.fsync(file.fileno())


def claim_entries(volume: int, mount: ContainerMount, user: Owner) -> None:
    """Give the listed entries to a user who needs them more than their present one."""
    record, own = Path(mount.claim_record or mount.seed_record), _name_list(mount, user)
    for name in takewhile(lambda name: name != own, (CLAIMS, _LENT, _WITH_ROOT)):
        if not path_exists(claims := record / name):
            continue
        with claims.open("rb") as lines:
            for line in filter(lambda line: line.endswith(b"\n"), lines):
                gid = user.gid if line.startswith(_WITH_GROUP) else -1
                path = bytes.fromhex(line[1:].decode())
                _change_owner(volume, path, user.uid, gid, only_from_root=name == _WITH_ROOT)
        kernel.sync_filesystem(volume)
        if own and path_exists(record / own):
            with claims.open("rb") as lines, (record / own).open("ab") as file:
                file.writelines(lines)
        elif own:
            claims.rename(record / own)
        claims.unlink(missing_ok=True)
        sync_directory(record)


def _name_list(mount: ContainerMount, user: Owner) -> str:
    return _LENT if mount.read_only else "" if user.uid else _WITH_ROOT


def _change_owner(volume: int, path: bytes, uid: int, gid: int, *, only_from_root: bool) -> None:
    """What an entrypoint has given to another user stays with that one."""
    above, name = posixpath.split(path)
    try:
        parent = beneath.open_plain(volume, above or b".", os.O_PATH | os.O_DIRECTORY)
        try:
            if not (only_from_root and os.lstat(name, dir_fd=parent).st_uid):
                os.chown(name, uid, gid, dir_fd=parent, follow_symlinks=False)
        finally:
            os.close(parent)
    except OSError as error:
        if error.errno not in _GONE:  # Otherwise another container has removed or replaced it.
            raise
