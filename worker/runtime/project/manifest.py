"""What a working copy has got from its project. Pure."""

from __future__ import annotations

import copy
from typing import NamedTuple

import msgspec

UNKNOWN = -2
"""An attribute that a delivery has begun to change. It equals none, so the next one sets it."""


class Attributes(NamedTuple):
    """The mode and owner that a path has in the project; an ID of -1 is that of who deploys."""

    mode: int = 0o755
    uid: int = -1
    gid: int = -1


class Delivered(msgspec.Struct, frozen=True, array_like=True):
    """A file or link as it was delivered. One that git ignores `is_kept` when it is left out.

    A `size` of -1 marks an edit that release 0.4 has recorded although it never arrived.
    """

    digest: str
    mode: int
    size: int = -1
    mtime_ns: int = 0
    is_kept: bool = False
    uid: int = -1
    gid: int = -1


class Manifest(msgspec.Struct, omit_defaults=True):
    """The record of all that has arrived.

    Attributes:
        mount_points: the paths at which containers have had other mounts.
        reader: the user to whom the files belong, until a task that may write takes them over.
        folder_attributes: those of the `folders`, unless they are the default.
        pending: what an interrupted delivery may have made of files; None if it was deleting one.
        unseen: the former digests of the files that a reader has edited, until a writer starts.
        versions: the highest version that was delivered of each of the archive's secrets.
        owner: the user and group that have the files of who deploys.
        writers: the user of each service that may write; several while the files change hands.
    """

    files: dict[str, Delivered] = {}
    folders: set[str] = set()
    mount_points: set[str] = set()
    reader: int | None = None
    folder_attributes: dict[str, Attributes] = {}
    pending: dict[str, Delivered | None] = {}
    unseen: dict[str, str] = {}
    versions: dict[str, int] = {}
    owner: tuple[int, int] | None = None
    writers: dict[str, set[int]] = {}

    def copy(self) -> Manifest:
        """Return one that can be changed on its own."""
        return Manifest(*map(copy.copy, msgspec.structs.astuple(self)))

    def find_attributes(self, path: str, *, is_folder: bool) -> Attributes | None:
        """Return those of a path; None if it was not delivered as this kind."""
        if is_folder:
            return self.folder_attributes.get(path, Attributes()) if path in self.folders else None
        row = self.files.get(path)
        return None if row is None else Attributes(row.mode, row.uid, row.gid)

    def set_folder(self, path: str, attributes: Attributes) -> None:
        """Record a folder."""
        self.folders.add(path)
        self.folder_attributes[path] = attributes
        if attributes == Attributes():
            del self.folder_attributes[path]

    def has_plain_paths(self) -> bool:
        """Tell whether no path leads out of the content."""
        paths = (path for path in (*self.files, *self.folders, *self.pending, *self.unseen) if path)
        return all({"", ".", ".."}.isdisjoint(p.split("/")) and "\0" not in p for p in paths)
