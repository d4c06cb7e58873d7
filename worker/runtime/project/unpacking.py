"""Writes an archive into a directory that no container can reach yet.

Each entry is new, and is created in a parent that was opened without following any link.
"""

from __future__ import annotations

import os
import posixpath
from pathlib import Path
from typing import NamedTuple

from proto.errors import InvalidError
from proto.text import quoted
from worker.files import beneath
from worker.files.owners import owner_on_node
from worker.runtime.api import ArchiveEntry, ContainerArchive
from worker.runtime.mounts import rootfs

_EMPTY_FOLDER = ArchiveEntry("", "folder", 0o755)


class Owner(NamedTuple):
    """The owner of new files."""

    uid: int
    gid: int


def find_owner(entry: ArchiveEntry, default: Owner, first_id: int = 0) -> Owner:
    """Return the owner of an entry on the node."""
    ids = zip((entry.uid, entry.gid), default, strict=True)
    return Owner(*(other if own < 0 else owner_on_node(own, first_id) for own, other in ids))


def unpack_archive(
    archive: ContainerArchive, path: Path, owner: Owner, first_id: int = 0
) -> list[ArchiveEntry]:
    """Create an archive's top entry as `path`, with all that is below it; return the entries.

    The owners that it keeps are shifted by `first_id`.

    Raises:
        InvalidError: the archive is damaged or too large.
    """
    entries: list[ArchiveEntry] = []
    with rootfs.opened(path.parent, ".") as root:

        def write(entry: ArchiveEntry) -> None:
            _write_entry(root, path.name, entry, find_owner(entry, owner, first_id))
            entries.append(entry)

        try:
            if archive.extract is None:
                write(_EMPTY_FOLDER)
            else:
                archive.extract(write)
        except InvalidError as error:
            raise InvalidError(
                f"cannot unpack the files for {quoted(archive.target)}: {error.message}"
            ) from None
    return entries


def _write_entry(root: int, top: str, entry: ArchiveEntry, owner: Owner) -> None:
    above, name = posixpath.split(f"./{top}/{entry.path}".rstrip("/"))
    try:
        parent = beneath.open_plain(root, os.fsencode(above), os.O_PATH | os.O_DIRECTORY)
        try:
            create_entry(parent, name, entry)
            os.chown(name, *owner, dir_fd=parent, follow_symlinks=False)
        finally:
            os.close(parent)
    except OSError as error:
        raise InvalidError(f"cannot create {quoted(entry.path)}: {error.strerror}") from error


def create_entry(parent: int, name: str, entry: ArchiveEntry) -> None:
    """Create an entry under a name that is free; it belongs to root."""
    if entry.kind == "link":
        os.symlink(entry.link, name, dir_fd=parent)
        return
    if entry.kind == "folder":
        os.mkdir(name, 0o700, dir_fd=parent)
    else:
        flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
        with os.fdopen(os.open(name, flags, 0o600, dir_fd=parent), "wb") as file:
            file.writelines(entry.chunks)
    os.chmod(name, entry.mode, dir_fd=parent)
