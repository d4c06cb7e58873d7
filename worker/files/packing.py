"""Writes a file or a directory of a container into a tar archive; the container may be running.

Links are archived as links and never followed. A file that grows or shrinks meanwhile keeps the
size that its header says. All functions block.
"""

from __future__ import annotations

import contextlib
import errno
import os
import posixpath
import stat
import tarfile
from collections.abc import Callable, Iterator
from pathlib import Path

import msgspec

from proto.system.nesting import OVERLAY_PREFIX
from worker.files import beneath, tree
from worker.files.owners import owner_inside

CHUNK_BYTES = 1 << 20
# A socket holds a few of these, so its client unpacks while the next one is packed.
_SENT_BYTES = 1 << 15
PATH_CHARACTERS_MAX = 1 << 14
"""Four times what the kernel takes. The paths of a tree take memory by the square of its depth."""
RUNTIME_FILES = frozenset({"/etc/hostname", "/etc/hosts", "/etc/resolv.conf"})
"""The files over which each container has files of its own. If an image lacks them, the runtime
creates empty ones, which nobody wants to see again."""
ENVIRONMENT_FILE = "/.dockerenv"
MOUNT_TABLE, MOUNT_TABLE_TARGET = "/etc/mtab", "/proc/mounts"
"""An empty file and a link that each container gets; they are no changes of its image either."""

_XATTR_KEY = "SCHILY.xattr."
_CAPABILITY = "security.capability"
_OPAQUE = f"{OVERLAY_PREFIX}opaque"
# Of the errors of a file, those that do not end the whole archive: it was removed or replaced after
# its directory was listed, or is a mount point that is not to be entered.
_PASSED_OVER = frozenset({errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.EXDEV})
_KERNEL_DIRECTORIES = frozenset({"./dev", "./proc", "./sys"})


class PathStatus(msgspec.Struct, frozen=True, kw_only=True):
    """What a path of a container is; `mode` is that of stat(2), and `mtime` seconds."""

    name: str
    size: int
    mode: int
    mtime: float
    link_target: str = ""


def _split(path: str) -> tuple[str, str, str]:
    """Split a path of a container.

    Returns:
        The path of the directory to open; the name in it; and the name that the file gets in an
        archive. A path that ends in a slash means the directory to which it leads, with its name,
        and one that ends in `/.` the content of that directory.
    """
    whole = "/" + path.lstrip("/")
    plain = posixpath.normpath(whole)
    name = posixpath.basename(plain) or "."
    if whole.endswith("/."):
        return plain, ".", "."
    if whole.endswith(("/", "/..")):
        return plain, ".", name
    return posixpath.dirname(plain), name, name


def status_of(root: int, path: str) -> PathStatus:
    """Describe a path of a container; a link at its end is not followed.

    Raises:
        FileNotFoundError, NotADirectoryError: it does not exist.
    """
    above, name, shown = _split(path)
    directory = beneath.open_in_root(root, above, os.O_PATH | os.O_DIRECTORY)
    try:
        status = os.stat(name, dir_fd=directory, follow_symlinks=False)
        is_link = stat.S_ISLNK(status.st_mode)
        return PathStatus(
            name="/" if shown == "." and above == "/" else shown,
            size=status.st_size,
            mode=status.st_mode,
            mtime=status.st_mtime,
            link_target=resolved(root, f"{above}/{name}") if is_link else "",
        )
    finally:
        os.close(directory)


def resolved(root: int, path: str) -> str:
    """Return where a path of a container leads through all links, even if nothing is there."""
    return resolve_links(path, lambda step: read_link(root, step))


def resolve_links(path: str, read: Callable[[str], str]) -> str:
    """Resolve a path as text; `read` returns the target of a link, and "" for anything else."""
    left, found, links = path.split("/")[::-1], "/", 0
    while left:
        step = posixpath.normpath(posixpath.join(found, left.pop()))
        target = read(step) if links < beneath.LINKS_MAX else ""
        if target:
            links += 1
            found = "/" if target.startswith("/") else found
            left += target.split("/")[::-1]
        else:
            found = step
    return found


def read_link(root: int, path: str) -> str:
    """Return what a link says; "" if the path has no link at its end."""
    try:
        link = beneath.open_in_root(root, path, os.O_PATH | os.O_NOFOLLOW)
        try:
            return os.readlink("", dir_fd=link)
        finally:
            os.close(link)
    except OSError:
        return ""


def encode_header(member: tarfile.TarInfo) -> bytes:
    """Return the header of an entry, with an extended one before it if necessary."""
    return member.tobuf(tarfile.PAX_FORMAT, "utf-8", "surrogateescape")


def pack(
    root: int, path: str, *, crosses_mounts: bool = True, first_id: int = 0
) -> Iterator[bytes]:
    """Yield an archive of a path in pieces that are not empty.

    The names in it begin with the path's last one. Of mounts there are only the mount points if
    `crosses_mounts` is false; those of the kernel's own file systems are always empty. `first_id`
    names the container's range of IDs; see `owners`.

    Raises:
        FileNotFoundError, NotADirectoryError: the path does not exist.
        OSError: something cannot be read.
    """
    above, name, shown = _split(path)
    directory = beneath.open_in_root(root, above, os.O_RDONLY | os.O_DIRECTORY)
    skipped = _KERNEL_DIRECTORIES if above == "/" and name == "." else frozenset()
    packer = _Packer(skipped=skipped, crosses_mounts=crosses_mounts, first_id=first_id)
    try:
        yield from _joined(packer.entries(directory, name, shown), _SENT_BYTES)
    finally:
        os.close(directory)


def _joined(pieces: Iterator[bytes], size: int = CHUNK_BYTES) -> Iterator[bytes]:
    """Combine small pieces, since each has to be sent, or passed to another thread."""
    kept: list[bytes] = []
    count = 0
    for piece in pieces:
        kept.append(piece)
        count += len(piece)
        if count >= size:
            yield b"".join(kept)
            kept, count = [], 0
    kept.append(bytes(2 * tarfile.BLOCKSIZE))
    yield b"".join(kept)


def pack_layer(directory: Path) -> Iterator[bytes]:
    """Yield an archive of what a container has changed: the upper directory of its overlay mount.

    It has the form of an image's layer, with whiteouts for what was removed.

    Source: OCI image specification, "Image Layer Filesystem Changeset".
    """
    top = os.open(directory, tree.DIRECTORY_FLAGS)
    try:
        yield from _joined(_Packer(is_layer=True).entries(top, ".", "."))
    finally:
        os.close(top)


class _Packer:
    """Writes the entries of one archive; it knows the files that have several names."""

    def __init__(
        self,
        *,
        is_layer: bool = False,
        crosses_mounts: bool = True,
        skipped: frozenset[str] = frozenset(),
        first_id: int = 0,
    ) -> None:
        self._is_layer = is_layer
        self._crosses_mounts = crosses_mounts
        self._skipped = skipped
        self._first_id = first_id
        self._linked: dict[tuple[int, int], str] = {}

    def entries(self, directory: int, name: str, shown: str) -> Iterator[bytes]:
        """Write a file, or a directory with everything in it, under the name `shown`."""
        status = os.stat(name, dir_fd=directory, follow_symlinks=False)
        yield from self._entry(directory, name, shown, status)
        if stat.S_ISDIR(status.st_mode):
            top = os.open(name, tree.DIRECTORY_FLAGS, dir_fd=directory)
            try:
                with tree.Cursor(top, crosses_mounts=self._crosses_mounts) as cursor:
                    yield from self._below(cursor, shown)
            finally:
                os.close(top)

    def _below(self, cursor: tree.Cursor, prefix: str) -> Iterator[bytes]:
        """Write the content of a directory, and that of the directories in it."""
        levels = [(prefix, _names_in(cursor.fd))]
        while levels:
            above, names = levels[-1]
            name = next(names, None)
            if name is None:
                levels.pop()
                if levels:
                    cursor.leave()
                continue
            shown = f"{above}/{name}"
            if len(shown) > PATH_CHARACTERS_MAX:
                raise OSError(errno.ENAMETOOLONG, "its directories are nested too deeply")
            try:
                status = os.stat(name, dir_fd=cursor.fd, follow_symlinks=False)
                yield from self._entry(cursor.fd, name, shown, status)
                if stat.S_ISDIR(status.st_mode) and shown not in self._skipped:
                    cursor.enter(name)
                    levels.append((shown, _names_in(cursor.fd)))
            except OSError as error:
                if error.errno not in _PASSED_OVER:
                    raise

    def _entry(
        self, directory: int, name: str, shown: str, status: os.stat_result
    ) -> Iterator[bytes]:
        if stat.S_ISSOCK(status.st_mode):
            return  # An archive cannot have it.
        if self._is_layer and is_whiteout(status):
            above, _, own = shown.rpartition("/")
            yield encode_header(tarfile.TarInfo(f"{above}/.wh.{own}"))
            return
        if self._is_layer and is_provided(shown.removeprefix("."), status):
            return
        info = _header_of(directory, name, shown, status)
        info.uid = owner_inside(status.st_uid, self._first_id)
        info.gid = owner_inside(status.st_gid, self._first_id)
        key = status.st_dev, status.st_ino
        if status.st_nlink > 1 and not stat.S_ISDIR(status.st_mode):
            if key in self._linked:
                info.type, info.linkname, info.size = tarfile.LNKTYPE, self._linked[key], 0
                yield encode_header(info)
                return
            self._linked[key] = shown
        if not info.isreg():
            yield encode_header(info)
            if self._is_layer and info.isdir() and is_opaque(directory, name):
                yield encode_header(tarfile.TarInfo(f"{shown}/.wh..wh..opq"))
            return
        file = _opened(directory, name)
        try:
            info.size = os.fstat(file).st_size
            _add_attributes(info, file)
            yield encode_header(info)
            yield from _content(file, info.size)
        finally:
            os.close(file)


def is_whiteout(status: os.stat_result) -> bool:
    """Tell whether a file of an overlay's upper directory hides one of the layers below."""
    return stat.S_ISCHR(status.st_mode) and status.st_rdev == 0


def is_opaque(directory: int, name: str) -> bool:
    """Tell whether a directory of an overlay's upper directory hides that of the layers below."""
    try:
        return os.getxattr(f"/proc/self/fd/{directory}/{name}", _OPAQUE) == b"y"
    except OSError:
        return False


def _names_in(directory: int) -> Iterator[str]:
    return iter(sorted(os.listdir(directory)))


def _opened(directory: int, name: str) -> int:
    """Open a regular file for reading.

    The container may have replaced it by a device of the node, which must not even be opened.

    Raises:
        FileNotFoundError: it is another kind of file now.
    """
    place = os.open(name, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=directory)
    try:
        if not stat.S_ISREG(os.fstat(place).st_mode):
            raise FileNotFoundError(errno.ENOENT, "it was replaced", name)
        return beneath.reopen(place, os.O_RDONLY)
    finally:
        os.close(place)


def _header_of(directory: int, name: str, shown: str, status: os.stat_result) -> tarfile.TarInfo:
    info = tarfile.TarInfo(shown)
    info.mode = stat.S_IMODE(status.st_mode)
    info.mtime = int(status.st_mtime)
    match stat.S_IFMT(status.st_mode):
        case stat.S_IFDIR:
            info.type = tarfile.DIRTYPE
        case stat.S_IFLNK:
            info.type = tarfile.SYMTYPE
            info.linkname = os.readlink(name, dir_fd=directory)
        case stat.S_IFIFO:
            info.type = tarfile.FIFOTYPE
        case stat.S_IFCHR | stat.S_IFBLK as kind:
            info.type = tarfile.CHRTYPE if kind == stat.S_IFCHR else tarfile.BLKTYPE
            info.devmajor, info.devminor = os.major(status.st_rdev), os.minor(status.st_rdev)
        case _:
            pass  # a regular file, which a header is for by default
    return info


def _add_attributes(info: tarfile.TarInfo, file: int) -> None:
    """Add the capabilities of a program, which are an extended attribute."""
    with contextlib.suppress(OSError):
        # Most files have none, and an empty list comes sooner than an error.
        if _CAPABILITY in os.listxattr(file):
            value = os.getxattr(file, _CAPABILITY)
            info.pax_headers = {_XATTR_KEY + _CAPABILITY: value.decode("utf-8", "surrogateescape")}


def _content(file: int, size: int) -> Iterator[bytes]:
    """Yield exactly `size` bytes; if the file has become shorter, zeros stand for the rest."""
    offset = 0
    while offset < size:
        wanted = min(size - offset, CHUNK_BYTES)
        data = os.pread(file, wanted, offset) or bytes(wanted)
        offset += len(data)
        yield data
    if size % tarfile.BLOCKSIZE:
        yield bytes(-size % tarfile.BLOCKSIZE)


def is_provided(path: str, status: os.stat_result) -> bool:
    """Tell whether a file in a container's own layer is one that every container is given."""
    if path == MOUNT_TABLE:
        return stat.S_ISLNK(status.st_mode) and status.st_size == len(MOUNT_TABLE_TARGET)
    return not status.st_size and (path == ENVIRONMENT_FILE or path in RUNTIME_FILES)
