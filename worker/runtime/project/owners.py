"""Sets the modes and owners in a working copy. All functions block.

The files of who deploys belong to the first service that may write and is not root, since root can
write to them anyway. They follow that service when it gets another user.
"""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Collection, Iterable, Iterator, Mapping
from itertools import chain
from typing import NamedTuple

from proto.volumes.copies import list_ancestors
from worker.files import kernel
from worker.runtime.api import ArchiveEntry
from worker.runtime.project.copies import ABSENT, Content, has_changes
from worker.runtime.project.manifest import Manifest
from worker.runtime.project.merging import Change, Item
from worker.runtime.project.unpacking import Owner, find_owner

_PEOPLE = range(1000, 60_001)  # Source: UID_MIN and UID_MAX in login.defs(5).
_TYPES = {"file": stat.S_IFREG, "folder": stat.S_IFDIR, "link": stat.S_IFLNK}


class Writer(NamedTuple):
    """A service, and the user of its container."""

    service: str
    user: Owner


def claim_files(
    content: Content, manifest: Manifest, items: Mapping[str, Item], writer: Owner
) -> None:
    """Give a writer the files of one that loses nothing by that: a reader, root, or a system user.

    Under Compose, a system user could not write to a person's files. One that has done so stays.
    """
    holder = _find_holder(content, manifest).uid if manifest.reader is None else manifest.reader
    is_due = manifest.reader is not None or (writer.uid and not holder)
    if not is_due and manifest.owner and writer.uid in _PEOPLE and holder not in _PEOPLE:
        is_due = not has_changes(content.volume)
    if is_due:
        _hand_over(content, items, items, {holder}, writer)
        manifest.reader, manifest.owner = None, writer


def follow_user(
    content: Content, manifest: Manifest, items: Mapping[str, Item], writer: Writer
) -> None:
    """Give a service's new user what its former one had, unless another service has that too."""
    service, user = writer
    others = {uid for name, uids in manifest.writers.items() if name != service for uid in uids}
    former = manifest.writers.get(service, set())
    if former - {user.uid}:
        if not others and items[""].entry.uid < 0 and (top := content.find_status("")):
            former = former | {top.st_uid}  # Its entrypoint may have chosen a third user.
        manifest.writers[service] = former | {user.uid}
        content.store_manifest(manifest)
        paths = chain([""], (path for path, _ in content.walk("")))
        _hand_over(content, items, paths, former - others, user)
        if _find_holder(content, manifest).uid in former - others:
            manifest.owner = user
    manifest.writers[service] = {user.uid}
    content.store_manifest(manifest)


def choose_owner(
    content: Content, manifest: Manifest, items: Mapping[str, Item], entry: ArchiveEntry
) -> Owner:
    """Return the owner of a new entry; it follows an entrypoint that has given its folder away."""
    for above in list_ancestors(entry.path):
        known = manifest.find_attributes(above, is_folder=True)
        is_own = known is not None and (known.uid, known.gid) == (-1, -1)
        is_own = is_own and above in items and items[above].attributes[1:] == (-1, -1)
        if is_own and (status := content.find_status(above)):
            return find_owner(entry, Owner(status.st_uid, status.st_gid))
    return find_owner(entry, _find_holder(content, manifest))


def set_attributes(content: Content, path: str, change: Change, owner: Owner) -> None:
    """Set those that the project has changed, unless a task has put another kind of thing there."""
    entry, base = change.item.entry, change.base
    with _open_entry(content, path) as found:
        if found is None or stat.S_IFMT(found.status.st_mode) != _TYPES[entry.kind]:
            return
        if base is None or (base.uid, base.gid) != (entry.uid, entry.gid):
            os.chown(found.path, *owner)
        if entry.kind != "link" and (base is None or base.mode != entry.mode):
            os.chmod(found.path, entry.mode)  # noqa: PTH101 -- of a descriptor


def _find_holder(content: Content, manifest: Manifest) -> Owner:
    if manifest.owner is not None:
        return Owner(*manifest.owner)
    top = content.find_status("")
    return Owner(top.st_uid, top.st_gid) if top else Owner(0, 0)


def _hand_over(
    content: Content,
    items: Mapping[str, Item],
    paths: Iterable[str],
    former: Collection[int],
    user: Owner,
) -> None:
    """Change the owner of those paths that belong to `former`, and to nobody in the project."""
    for path in paths:
        entry = items[path].entry if path in items else ArchiveEntry(path, "file", 0)
        with _open_entry(content, path) as found:
            if found and found.status.st_uid in former and entry.uid < 0:
                os.chown(found.path, *find_owner(entry, user))
    kernel.sync_filesystem(content.volume)


class _Found(NamedTuple):
    path: str
    status: os.stat_result


@contextlib.contextmanager
def _open_entry(content: Content, path: str) -> Iterator[_Found | None]:
    """Provide a path that no task can redirect, also of a link itself; None if it is gone."""
    try:
        with content.open_parent(path) as (parent, name):
            descriptor = os.open(name, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=parent)
    except OSError as error:
        if error.errno not in ABSENT:
            raise
        descriptor = None
    try:
        yield _Found(f"/proc/self/fd/{descriptor}", os.fstat(descriptor)) if descriptor else None
    finally:
        if descriptor is not None:
            os.close(descriptor)
