"""Records what was delivered to a working copy, and finds what tasks have changed. All block.

<volume>/folder or file             the content, which is all that containers see
<volume>/folder.json or file.json   its `Manifest`
<volume>/written                    exists once the copy holds data
<volume>/incoming                   what is being written
<volume>/replaced                   the tasks' versions of files that a user has had replaced

So a backup, a move and the trash take the manifest along. A change of owner, mode or time is no
change of content, and neither is an empty folder. No link in the volume is followed.
"""

from __future__ import annotations

import contextlib
import errno
import os
import posixpath
import stat
from collections.abc import Iterator
from functools import partial

import msgspec

from proto.deployments.projects import CopyState
from proto.volumes.copies import FILE, FOLDER, LISTED_MAX, digest_content
from worker.files import beneath, tree

WRITTEN, INCOMING, REPLACED = "written", "incoming", "replaced"
OTHER = "other"
"""The digest of what is no file or link."""

_MANIFEST_BYTES_MAX = 32 * 1024 * 1024
_CHUNK_BYTES = 1 << 20
_ABSENT = frozenset({errno.ENOENT, errno.ENOTDIR, errno.ELOOP})


class Delivered(msgspec.Struct, frozen=True, array_like=True):
    """A file or link as it was delivered. One that git ignores `is_kept` when it is left out."""

    digest: str
    mode: int
    size: int = -1
    mtime_ns: int = 0
    is_kept: bool = False


class Manifest(msgspec.Struct):
    """What a copy has got from its project.

    Attributes:
        mount_points: the paths at which containers have had other mounts.
        reader: the user to whom the files belong, until a task that may write takes them over.
    """

    files: dict[str, Delivered] = {}
    folders: set[str] = set()
    mount_points: set[str] = set()
    reader: int | None = None


@contextlib.contextmanager
def open_folder(volume: int | None, path: str) -> Iterator[int]:
    """Open a folder of a volume, or without one the volume itself."""
    flags = os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC
    if volume is None:
        folder = os.open(path, flags)
    else:
        folder = beneath.open_plain(volume, os.fsencode(path or "."), flags)
    try:
        yield folder
    finally:
        os.close(folder)


def locate(top: str, path: str) -> tuple[str, str]:
    """Return the folder in the volume and the name of a path of the content."""
    return posixpath.split(posixpath.join(top, path) if path else top)


def find_status(volume: int, top: str, path: str) -> os.stat_result | None:
    """Describe a path of the content; None if it does not exist."""
    above, name = locate(top, path)
    try:
        with open_folder(volume, above) as parent:
            return os.lstat(name, dir_fd=parent)
    except OSError as error:
        if error.errno in _ABSENT:
            return None
        raise


def read_digest(volume: int, top: str, path: str) -> str:
    """Return the digest of a path of the content; "" if it does not exist."""
    if (status := find_status(volume, top, path)) is None:
        return ""
    above, name = locate(top, path)
    with open_folder(volume, above) as parent:
        if stat.S_ISLNK(status.st_mode):
            return digest_content([os.readlink(os.fsencode(name), dir_fd=parent)], is_link=True)
        if (descriptor := beneath.open_regular(parent, os.fsencode(name))) is None:
            return OTHER
    with os.fdopen(descriptor, "rb", buffering=0) as file:
        return digest_content(iter(partial(file.read, _CHUNK_BYTES), b""))


def read_manifest(volume: int, top: str) -> Manifest | None:
    """Return the manifest; None without a valid one, so that all content counts as data."""
    try:
        descriptor = beneath.open_regular(volume, f"{top}.json")
    except FileNotFoundError:
        return None
    if descriptor is None:
        return None
    with os.fdopen(descriptor, "rb") as file:
        try:
            found = msgspec.json.decode(file.read(_MANIFEST_BYTES_MAX), type=Manifest)
        except msgspec.MsgspecError:
            return None
    paths = (path for path in (*found.files, *found.folders) if path)
    is_plain = all({"", ".", ".."}.isdisjoint(p.split("/")) and "\0" not in p for p in paths)
    return found if is_plain else None


def store_manifest(volume: int, top: str, manifest: Manifest) -> None:
    """Replace the manifest, durably."""
    tree.remove(temporary := f"{top}.new", dir_fd=volume)
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
    with os.fdopen(os.open(temporary, flags, 0o600, dir_fd=volume), "wb") as file:
        file.write(msgspec.json.encode(manifest, order="sorted"))
        file.flush()
        os.fsync(file.fileno())
    os.rename(temporary, f"{top}.json", src_dir_fd=volume, dst_dir_fd=volume)
    os.fsync(volume)


def mark_written(volume: int) -> None:
    """Let a copy count as data from now on."""
    with contextlib.suppress(FileExistsError):
        os.mknod(WRITTEN, stat.S_IFREG | 0o600, dir_fd=volume)


def holds_data(path: str, *, is_exact: bool = False) -> bool:
    """Tell whether tasks have written to a copy. Only `is_exact` reads files that look the same."""
    with open_folder(None, path) as volume:
        names = set(os.listdir(volume))  # noqa: PTH208 -- by its descriptor
        own = {f"{top}{ending}" for top in (FILE, FOLDER) for ending in ("", ".json", ".new")}
        if names - own - {INCOMING}:
            return True
        for top in names & {FILE, FOLDER}:
            manifest = read_manifest(volume, top)
            if manifest is None or any(_list_changes(volume, top, manifest, is_exact=is_exact)):
                mark_written(volume)
                return True
    return False


def describe_copy(path: str) -> CopyState:
    """Return what tasks have done to a copy."""
    with open_folder(None, path) as volume:
        top = FOLDER if find_status(volume, FOLDER, "") else FILE
        manifest = read_manifest(volume, top) or Manifest(folders={""})
        changed: dict[str, str] = {}
        created: list[str] = []
        for name, digest in _list_changes(volume, top, manifest, is_exact=False):
            if digest is not None:
                changed[name] = digest
            # The first of each folder is enough to say that tasks write there.
            elif len(created) < LISTED_MAX or locate("", name)[0] != locate("", created[-1])[0]:
                created.append(os.fsencode(name).decode(errors="replace"))
    files = {name: row.digest for name, row in manifest.files.items()}
    return CopyState("", True, files, sorted(manifest.folders), changed, created)


def _list_changes(
    volume: int, top: str, manifest: Manifest, *, is_exact: bool
) -> Iterator[tuple[str, str | None]]:
    """Yield the delivered paths that differ with their digests, and new paths with None."""
    seen: dict[str, os.stat_result | None] = {}
    if top == FILE:
        seen[""] = find_status(volume, top, "")
    for folder in sorted(manifest.folders):
        for name, status in _list_entries(volume, posixpath.join(top, folder)):
            path = posixpath.join(folder, name)
            if path in manifest.files:
                seen[path] = status
            elif _is_created(volume, top, path, status, manifest):
                yield path, None
    for path, row in manifest.files.items():
        found = seen.get(path)
        looks_same = found is not None and (found.st_size, found.st_mtime_ns) == (
            row.size,
            row.mtime_ns,
        )
        if (is_exact or not looks_same) and (now := read_digest(volume, top, path)) != row.digest:
            yield path, now


def _list_entries(volume: int, folder: str) -> Iterator[tuple[str, os.stat_result]]:
    try:
        with open_folder(volume, folder) as opened, os.scandir(opened) as entries:
            for entry in entries:
                with contextlib.suppress(FileNotFoundError):  # Its container has removed it.
                    yield entry.name, entry.stat(follow_symlinks=False)
    except OSError as error:
        if error.errno not in _ABSENT:
            raise


def _is_created(
    volume: int, top: str, path: str, status: os.stat_result, manifest: Manifest
) -> bool:
    """Tell whether a path that was not delivered is a file or link, or a folder with one."""
    waiting = [(path, status)]
    while waiting:
        path, status = waiting.pop()
        if stat.S_ISDIR(status.st_mode):
            if path not in manifest.folders:
                inner = _list_entries(volume, posixpath.join(top, path))
                waiting += ((posixpath.join(path, name), found) for name, found in inner)
        elif stat.S_ISLNK(status.st_mode) or (
            stat.S_ISREG(status.st_mode) and (status.st_size or path not in manifest.mount_points)
        ):
            return True
    return False
