"""Unpacks a layer into a directory that overlayfs can use.

Layers come from strangers, so every path in the archive may be hostile. The name of an entry is
split into parts, and a name that leads out of the layer is refused. The kernel then opens the
entry's parent as if the layer's directory were the root (`worker.files`), and everything else is
done relative to that descriptor, without following links. So nothing outside of the directory is
read or written, and links lead to the same place as for a process in the container.

Whiteouts are converted to the form of overlayfs: `.wh.name` becomes a character device 0:0, and
`.wh..wh..opq` the attribute `trusted.overlay.opaque`. By the specification, a whiteout hides
entries of *lower* layers, and never of its own layer, wherever it is in the archive.

Source: OCI image specification, "Image Layer Filesystem Changeset"; Linux,
Documentation/filesystems/overlayfs.rst.
"""

from __future__ import annotations

import errno
import os
import stat
import tarfile
import threading
from collections.abc import Callable
from functools import cache
from pathlib import Path
from typing import Self, override

import msgspec

from proto.errors import InvalidError
from proto.system.nesting import IS_UNPRIVILEGED, OVERLAY_PREFIX
from proto.text import quoted
from worker.files import beneath, tree
from worker.files.owners import RANGE_IDS, owner_on_node
from worker.images.layers.compression import Hashing, decompressed
from worker.images.layers.directorytimes import DirectoryTimes
from worker.images.layers.tarstream import data_of, lexical_parts, members_of, runs_of
from worker.images.work import CHUNK_BYTES, Reader, Watched

LAYER_ROOT_MODE = 0o755
_WHITEOUT_PREFIX = b".wh."
_OPAQUE_MARKER = b".wh..wh..opq"
_RESERVED_PREFIX = b".wh..wh."
_OPAQUE = f"{OVERLAY_PREFIX}opaque"
_XATTR_KEY = "SCHILY.xattr."
# These attributes are labels of the machine on which the layer was made, and mean nothing here.
_FOREIGN_XATTRS = frozenset({"security.selinux", "security.ima", "security.evm"})
_WHITEOUT_DEVICE = os.makedev(0, 0)
_HOLE_BYTES_MIN = 4096
_NANOSECONDS = 1_000_000_000
_TIME_SECONDS_MAX = 1 << 34
# Errors that an invalid entry can cause. All others come from the machine or the stream.
_ENTRY_ERRORS = frozenset(
    {
        errno.E2BIG,
        errno.EEXIST,
        errno.EINVAL,
        errno.EISDIR,
        errno.ELOOP,
        errno.EMLINK,
        errno.ENAMETOOLONG,
        errno.ENOENT,
        errno.ENOTDIR,
        errno.EOVERFLOW,
        errno.EPERM,
        errno.ERANGE,
        errno.EXDEV,
    }
)
_DIRECTORY_FLAGS = os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC
_CREATION_FLAGS = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC

Parts = tuple[bytes, ...]


class Unpacked(msgspec.Struct, frozen=True, kw_only=True):
    """The digests and sizes of a layer's blob.

    Attributes:
        blob_digest: the digest of the blob itself.
        diff_id: the digest of the uncompressed tar archive.
        tar_bytes: the length of the uncompressed tar archive.
        size_bytes: the size of all regular files.
    """

    blob_digest: str
    diff_id: str
    tar_bytes: int
    size_bytes: int


def unpack_blob(
    blob: Path,
    directory: Path,
    what: str,
    stop: threading.Event,
    report: Callable[[int], None] | None = None,
) -> Unpacked:
    """Unpack a layer's blob into an empty directory, and compute its digests on the way.

    Raises:
        InvalidError: the archive is damaged, or an entry is refused. The caller then has to remove
            the directory.
        OSError: an error of this machine, such as a full disk.
    """
    with blob.open("rb") as file:
        outer = Hashing(Watched(file, stop, report))
        with decompressed(outer, what) as plain:
            inner = Hashing(plain)
            with LayerUnpacker(directory, what) as unpacker:
                size_bytes = unpacker.unpack(inner)
            inner.drain()
        outer.drain()
    return Unpacked(
        blob_digest=outer.digest,
        diff_id=inner.digest,
        tar_bytes=inner.count,
        size_bytes=size_bytes,
    )


def check_blob(blob: Path, what: str, stop: threading.Event) -> Unpacked:
    """Compute a blob's digests without unpacking it; `size_bytes` is 0."""
    with blob.open("rb") as file:
        outer = Hashing(Watched(file, stop))
        with decompressed(outer, what) as plain:
            inner = Hashing(plain)
            inner.drain()
        outer.drain()
    return Unpacked(
        blob_digest=outer.digest, diff_id=inner.digest, tar_bytes=inner.count, size_bytes=0
    )


class LayerUnpacker:
    """Writes the entries of one layer below one directory.

    Attributes:
        end: the position in the stream after the last entry, in bytes.
        has_replaced: whether an entry has replaced an earlier one.
        on_content: is told the path, the position in the stream and the size of a file's content,
            before that is read. Sparse files are left out.
    """

    has_replaced = False
    on_content: Callable[[bytes, int, int], None] | None = None

    def __init__(self, directory: Path, what: str) -> None:
        """Unpack into an existing, empty directory; messages call the layer `what`."""
        self._what = what
        self._root = os.open(directory, _DIRECTORY_FLAGS)
        os.fchmod(self._root, LAYER_ROOT_MODE)
        # The parent directory of the last entry, which is often that of the next, too. It can be
        # kept open: an entry can only replace something inside of its parent, never the parent.
        self._parent: tuple[Parts, int] | None = None
        self._directory_times = DirectoryTimes(directory.parent)
        self._size_bytes = 0
        # Whether the last file has replaced one: then this is tried first, which saves time.
        self._is_replacing = False
        self.end = 0

    def __enter__(self) -> Self:
        """Nothing to do: the directory is open."""
        return self

    def __exit__(self, *_: object) -> None:
        """Close the directories."""
        self._forget_parent()
        self._directory_times.close()
        os.close(self._root)

    def unpack(self, source: Reader) -> int:
        """Unpack all entries of an uncompressed tar stream; return the size of the regular files.

        The end marker may be missing: the digest of a layer proves that it is complete, and for
        imported file systems Docker does not require the marker either.
        """
        with members_of(source, self._what, is_end_optional=True) as (archive, members):
            for member in members:
                try:
                    self._entry(archive, member)
                except OSError as error:
                    if error.errno not in _ENTRY_ERRORS:
                        raise
                    raise self._refused(member.name, _explain_entry(member, error)) from error
                except (OverflowError, ValueError) as error:
                    raise self._refused(member.name, str(error)) from error
            self.end = archive.offset
        self._set_directory_times()
        return self._size_bytes

    def _refused(self, name: str, reason: str) -> InvalidError:
        return InvalidError(
            f"{self._what} has the entry {quoted(name)}, which is rejected: {reason}"
        )

    def _entry(self, archive: tarfile.TarFile, member: tarfile.TarInfo) -> None:
        parts = lexical_parts(member.name)
        if parts is None:
            raise self._refused(member.name, "its path is outside the layer")
        if not parts:
            if not member.isdir():
                raise self._refused(member.name, "only a directory can be the layer's root")
            return  # As in Docker, its mode and owner do not become those of a container's root.
        parent, name = self._open_parent(parts[:-1]), parts[-1]
        if name == _OPAQUE_MARKER:
            os.setxattr(parent, _OPAQUE, b"y")
        elif name.startswith(_RESERVED_PREFIX):
            # This is metadata of aufs, which has no meaning here.
            return
        elif name.startswith(_WHITEOUT_PREFIX):
            self._whiteout(parent, name.removeprefix(_WHITEOUT_PREFIX), member.name)
        else:
            self._file(archive, parent, parts, member)

    def _file(
        self, archive: tarfile.TarFile, parent: int, parts: Parts, member: tarfile.TarInfo
    ) -> None:
        """Create what an entry stands for, which is no whiteout."""
        if member.isdir():
            self._directory(parent, parts, member)
        elif member.islnk():
            self._hard_link(parent, parts, member)
        elif member.isreg():
            self._regular(archive, parent, parts, member)
        else:
            self._special(parent, parts, member)

    # Parents.

    def _open_parent(self, parts: Parts) -> int:
        if self._parent is not None and self._parent[0] == parts:
            return self._parent[1]
        self._forget_parent()
        fd = self._open_directory(parts, create=True)
        self._parent = (parts, fd)
        return fd

    def _forget_parent(self) -> None:
        if self._parent is not None:
            os.close(self._parent[1])
            self._parent = None

    def _open_directory(self, parts: Parts, *, create: bool) -> int:
        """Open a directory of the layer; links are followed as in the container."""
        path = b"/".join(parts) or b"."
        try:
            return beneath.open_in_root(self._root, path, _DIRECTORY_FLAGS)
        except FileNotFoundError, NotADirectoryError:
            if not create:
                raise
        return beneath.make_directories(
            self._root, parts, beneath.make_directory, _replace_whiteout, _DIRECTORY_FLAGS
        )

    # Entries.

    def _whiteout(self, parent: int, name: bytes, entry: str) -> None:
        if name in {b"", b".", b".."}:
            raise self._refused(entry, "it is a whiteout without a valid name")
        status = _lstat(name, parent)
        if status is None:
            os.mknod(name, stat.S_IFCHR, _WHITEOUT_DEVICE, dir_fd=parent)
        elif stat.S_ISDIR(status.st_mode):
            # The layer has a directory of this name itself, so only that of lower layers is hidden.
            _make_opaque(name, parent)

    def _directory(self, parent: int, parts: Parts, member: tarfile.TarInfo) -> None:
        name = parts[-1]
        status = _lstat(name, parent)
        is_opaque = False
        if status is not None and not stat.S_ISDIR(status.st_mode):
            is_opaque = _is_whiteout(status)
            self._replace(parent, parts, member, status)
            status = None
        if status is None:
            os.mkdir(name, 0o700, dir_fd=parent)
        fd = os.open(name, _DIRECTORY_FLAGS | os.O_NOFOLLOW, dir_fd=parent)
        try:
            if is_opaque:
                os.setxattr(fd, _OPAQUE, b"y")
            self._finish_directory(fd, member, parts)
        finally:
            os.close(fd)

    def _finish_directory(self, fd: int, member: tarfile.TarInfo, parts: Parts) -> None:
        os.fchown(fd, member.uid, member.gid)
        _set_xattrs(f"/proc/self/fd/{fd}", member, follow=True)
        os.fchmod(fd, member.mode & 0o7777)
        # Later entries change the time of their directory, so it is set at the end.
        self._directory_times.add(b"/".join(parts) or b".", _time_ns(member))

    def _target_of(self, member: tarfile.TarInfo) -> Parts | None:
        """Return the path of the file to which a hard link leads."""
        return lexical_parts(member.linkname)

    def _hard_link(self, parent: int, parts: Parts, member: tarfile.TarInfo) -> None:
        name = parts[-1]
        target = self._target_of(member)
        if not target:
            raise self._refused(
                member.name, f"its target {quoted(member.linkname)} is outside the layer"
            )
        above = self._open_directory(target[:-1], create=False)
        try:
            source = _lstat(target[-1], above)
            if source is None or stat.S_ISDIR(source.st_mode) or _is_whiteout(source):
                raise self._refused(
                    member.name,
                    f"its target {quoted(member.linkname)} is not an earlier file in the layer",
                )
            present = _lstat(name, parent)
            if present is not None:
                if (present.st_dev, present.st_ino) == (source.st_dev, source.st_ino):
                    return
                self._replace(parent, parts, member, present)
            os.link(
                target[-1], parts[-1], src_dir_fd=above, dst_dir_fd=parent, follow_symlinks=False
            )
        finally:
            os.close(above)

    def _special(self, parent: int, parts: Parts, member: tarfile.TarInfo) -> None:
        name, status = parts[-1], _lstat(parts[-1], parent)
        if status is not None:
            self._replace(parent, parts, member, status)
        if member.issym():
            os.symlink(member.linkname.encode("utf-8", "surrogateescape"), name, dir_fd=parent)
        elif member.isfifo():
            os.mkfifo(name, 0o600, dir_fd=parent)
        elif member.ischr() or member.isblk():
            kind = stat.S_IFCHR if member.ischr() else stat.S_IFBLK
            device = os.makedev(member.devmajor, member.devminor)
            if IS_UNPRIVILEGED and (kind, device) != (stat.S_IFCHR, _WHITEOUT_DEVICE):
                kind = stat.S_IFREG  # The kernel allows no devices; containers get their own /dev.
            os.mknod(name, kind | 0o600, device, dir_fd=parent)
        else:
            raise self._refused(member.name, f"its type {member.type!r} is not known")
        os.chown(name, member.uid, member.gid, dir_fd=parent, follow_symlinks=False)
        path = f"/proc/self/fd/{parent}/".encode() + name
        _set_xattrs(path, member, follow=False)
        if not member.issym():
            _change_mode(name, parent, member.mode & 0o7777)
        time_ns = _time_ns(member)
        os.utime(name, ns=(time_ns, time_ns), dir_fd=parent, follow_symlinks=False)

    def _regular(
        self, archive: tarfile.TarFile, parent: int, parts: Parts, member: tarfile.TarInfo
    ) -> None:
        fd = self._create(parent, parts, member)
        try:
            if member.size:
                if self.on_content is not None and member.sparse is None:
                    self.on_content(b"/".join(parts), member.offset_data, member.size)
                _write_contents(archive, member, fd)
            # A change of the owner clears the set-user-ID bit and capabilities, so these are set
            # later.
            made = os.fstat(fd)  # To look is much cheaper than a change, which most do not need.
            if made.st_uid != member.uid or made.st_gid != member.gid:
                os.fchown(fd, member.uid, member.gid)
            if member.pax_headers:
                _set_xattrs(f"/proc/self/fd/{fd}", member, follow=True)
            if (made.st_mode ^ member.mode) & 0o7777:
                os.fchmod(fd, member.mode & 0o7777)
            time_ns = _time_ns(member)
            os.utime(fd, ns=(time_ns, time_ns))
        finally:
            os.close(fd)
        # Holes take no disk space.
        is_sparse = member.sparse is not None
        self._size_bytes += sum(one[1] for one in runs_of(member)) if is_sparse else member.size

    def _create(self, parent: int, parts: Parts, member: tarfile.TarInfo) -> int:
        """Create a regular file, in place of any other entry."""
        # Until it has its owner, others may only read what everybody will be allowed to.
        name, mode = parts[-1], member.mode & (0o755 if member.mode & stat.S_IROTH else 0o700)
        if self._is_replacing:
            try:
                os.unlink(name, dir_fd=parent)
            except FileNotFoundError:
                self._is_replacing = False
            except IsADirectoryError:
                pass  # This is found again.
        try:
            return os.open(name, _CREATION_FLAGS, mode, dir_fd=parent)
        except FileExistsError:
            self._is_replacing = True
        status = _lstat(name, parent)
        if status is not None:
            self._replace(parent, parts, member, status)
        return os.open(name, _CREATION_FLAGS, mode, dir_fd=parent)

    def _replace(
        self, parent: int, parts: Parts, _member: tarfile.TarInfo, status: os.stat_result
    ) -> None:
        """Remove an earlier entry with the name of a member, as the last one counts."""
        self.has_replaced = True
        name = parts[-1]
        if stat.S_ISDIR(status.st_mode):
            tree.remove(name, dir_fd=parent)
        else:
            os.unlink(name, dir_fd=parent)

    def _set_directory_times(self) -> None:
        self._forget_parent()
        for path, time_ns in self._directory_times:
            try:
                fd = beneath.open_in_root(self._root, path, _DIRECTORY_FLAGS)
            except OSError as error:
                # A later entry has replaced the directory.
                if error.errno in {errno.ENOENT, errno.ENOTDIR, errno.ELOOP}:
                    continue
                raise
            try:
                os.utime(fd, ns=(time_ns, time_ns))
            finally:
                os.close(fd)


class FileUnpacker(LayerUnpacker):
    """Writes the entries of an archive into a directory of a container, which may be running.

    All paths are resolved as in the container. Files are replaced, and directories kept.
    """

    def __init__(
        self,
        root: int,
        place: bytes,
        scratch: Path,
        what: str,
        *,
        keeps_kinds: bool,
        first_id: int = 0,
        mount_names: frozenset[bytes] = frozenset(),
    ) -> None:
        """Begin with an open root.

        Args:
            root: the container's root, which is not closed.
            place: the path of the directory in it, which exists.
            scratch: a directory of the node for temporary files.
            what: the archive, for messages.
            keeps_kinds: whether to refuse to replace a directory by a file, or the reverse.
            first_id: names the container's range of IDs; see `worker.files.owners`.
            mount_names: the names that may be those of mounts, which are never replaced.
        """
        self._mount_names = mount_names
        self._first_id = first_id
        self._what = what
        self._root = os.open(".", _DIRECTORY_FLAGS, dir_fd=root)
        self._place = tuple(part for part in place.split(b"/") if part)
        self._keeps_kinds = keeps_kinds
        self._parent = None
        self._directory_times = DirectoryTimes(scratch)
        self._size_bytes = 0
        # Whether the last file has replaced one: then this is tried first, which saves time.
        self._is_replacing = False
        self.end = 0

    @override
    def _entry(self, archive: tarfile.TarFile, member: tarfile.TarInfo) -> None:
        below = lexical_parts(member.name)
        if below is None:
            raise self._refused(member.name, "its path is outside the directory")
        parts = (*self._place, *below)
        if not below:
            return  # The directory itself, which keeps its owner and mode.
        parent = self._open_parent(parts[:-1])
        if parts[-1] in self._mount_names:
            self._is_replacing = False  # So `_replace` gets to see it.
        member.uid = owner_on_node(member.uid, self._first_id)
        member.gid = owner_on_node(member.gid, self._first_id)
        self._file(archive, parent, parts, member)

    @override
    def _replace(
        self, parent: int, parts: Parts, member: tarfile.TarInfo, status: os.stat_result
    ) -> None:
        is_directory = stat.S_ISDIR(status.st_mode)
        if self._keeps_kinds and is_directory != member.isdir():
            kinds = ("directory", "non-directory")
            old, new = kinds if is_directory else kinds[::-1]
            raise InvalidError(
                f"cannot overwrite {old} {quoted('/' + os.fsdecode(b'/'.join(parts)))} with {new}"
            )
        if parts[-1] in self._mount_names and _is_mount(parts[-1], parent):
            raise InvalidError(
                f"cannot overwrite {quoted('/' + os.fsdecode(b'/'.join(parts)))}: it is mounted in "
                "the container (device or resource busy); change the source of the mount instead"
            )
        super()._replace(parent, parts, member, status)

    @override
    def _finish_directory(self, fd: int, member: tarfile.TarInfo, parts: Parts) -> None:
        """Leave what is mounted in the container as it is, if it cannot be changed.

        Archives of whole systems have the directories /proc and /sys.
        """
        try:
            super()._finish_directory(fd, member, parts)
        except OSError as error:
            is_mounted = os.fstat(fd).st_dev != os.fstat(self._root).st_dev
            if error.errno not in {errno.EROFS, errno.EPERM} or not is_mounted:
                raise

    @override
    def _target_of(self, member: tarfile.TarInfo) -> Parts | None:
        below = lexical_parts(member.linkname)
        return None if not below else (*self._place, *below)


def _is_mount(name: bytes, parent: int) -> bool:
    try:
        os.close(beneath.open_plain(parent, name, os.O_PATH | os.O_NOFOLLOW))
    except OSError as error:
        if error.errno != errno.EXDEV:
            raise
        return True
    return False


def _change_mode(name: bytes, parent: int, mode: int) -> None:
    """Change the mode of a special file, but not that of a file to which it is a link by now."""
    found = os.open(name, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=parent)
    try:
        if not stat.S_ISLNK(os.fstat(found).st_mode):
            Path(f"/proc/self/fd/{found}").chmod(mode)
    finally:
        os.close(found)


def _make_opaque(name: bytes, parent: int) -> None:
    fd = os.open(name, _DIRECTORY_FLAGS | os.O_NOFOLLOW, dir_fd=parent)
    try:
        os.setxattr(fd, _OPAQUE, b"y")
    finally:
        os.close(fd)


def _replace_whiteout(parent: int, name: bytes, status: os.stat_result) -> None:
    """Replace a whiteout of this layer by a directory, as an entry needs one there."""
    if not _is_whiteout(status):
        beneath.stop_at(parent, name, status)
    os.unlink(name, dir_fd=parent)
    beneath.make_directory(parent, name)
    _make_opaque(name, parent)


def _lstat(name: bytes, parent: int) -> os.stat_result | None:
    try:
        return os.stat(name, dir_fd=parent, follow_symlinks=False)
    except FileNotFoundError:
        return None


def _is_whiteout(status: os.stat_result) -> bool:
    return stat.S_ISCHR(status.st_mode) and status.st_rdev == _WHITEOUT_DEVICE


def _write_contents(archive: tarfile.TarFile, member: tarfile.TarInfo, fd: int) -> None:
    """Write a file's data; holes stay holes, and long runs of zeros become holes."""
    has_holes = member.sparse is not None
    for offset, piece in data_of(archive, member):
        if len(piece) >= _HOLE_BYTES_MIN and not piece[0] and _zeros().startswith(piece):
            has_holes = True
            continue
        written = 0
        while written < len(piece):
            written += os.pwrite(fd, piece[written:], offset + written)
    if has_holes:
        os.ftruncate(fd, member.size)


@cache
def _zeros() -> bytes:
    return bytes(CHUNK_BYTES)


def _explain_entry(member: tarfile.TarInfo, error: OSError) -> str:
    if IS_UNPRIVILEGED and error.errno == errno.EINVAL and max(member.uid, member.gid) >= RANGE_IDS:
        return (
            f"this node is an unprivileged container without the owner {member.uid}:{member.gid}; "
            "widen its lxc.idmap, or change the owner in the image"
        )
    return error.strerror or str(error)


def _set_xattrs(path: str | bytes, member: tarfile.TarInfo, *, follow: bool) -> None:
    """Set the extended attributes of the kinds `user` and `security`.

    Others are ignored. In particular, with `trusted.overlay.*` a layer could show files of other
    layers under other names.
    """
    for key, value in member.pax_headers.items():
        if not key.startswith(_XATTR_KEY):
            continue
        name = key.removeprefix(_XATTR_KEY)
        if not name.startswith(("user.", "security.")) or name in _FOREIGN_XATTRS:
            continue
        if name.startswith(OVERLAY_PREFIX):
            continue
        data = value.encode("utf-8", "surrogateescape")
        try:
            os.setxattr(path, name, data, follow_symlinks=follow)
        except OSError as error:
            # Some file systems lack one of these kinds, and special files have no user attributes.
            if error.errno == errno.ENOTSUP:
                continue
            if error.errno == errno.EPERM and name.startswith("user."):
                continue
            raise


def _time_ns(member: tarfile.TarInfo) -> int:
    """Return the modification time in nanoseconds, which a PAX header has exactly."""
    text = member.pax_headers.get("mtime", "")
    whole, _, fraction = text.partition(".")
    if whole.isdigit() and (not fraction or fraction.isdigit()):
        seconds, part = int(whole), int(fraction[:9].ljust(9, "0") or 0)
    else:
        seconds, part = int(member.mtime), 0
    # Some file systems cannot store times before the epoch or very late ones, so they are limited.
    return min(max(seconds, 0), _TIME_SECONDS_MAX) * _NANOSECONDS + part
