"""Mounts a container's root: an overlay of the image's layers and a writable layer.

The mount is made by mount(2), without another program. Directories in the root, such as the working
directory, are created by descriptors that cannot leave it, whatever links the image contains. All
functions block, and are called from a thread.
"""

from __future__ import annotations

import contextlib
import errno
import os
import posixpath
import stat
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from proto.errors import RuntimeFailedError, SettingsRefusedError
from proto.parsing.names import clean_target
from proto.system.nesting import IS_UNPRIVILEGED
from proto.text import quoted
from worker.files import beneath, filling, packing, tree
from worker.runtime.api import ContainerConfig, ContainerMount
from worker.runtime.linux import syscalls
from worker.runtime.mounts import binds
from worker.runtime.spec.ocispec import from_above

# With this option, unmounting does not sync the whole file system below. That would be useless, as
# the writable layer is deleted with its container and never mounted again. The kernel refuses to
# mount such a layer twice.
_VOLATILE = ",volatile"
# Without `userxattr`, a mount in a user namespace succeeds but cannot replace directories.
_PLAIN = "index=off,metacopy=off," + ("userxattr" if IS_UNPRIVILEGED else "redirect_dir=off")
# The options of mount(2) have to fit into one page, with a zero at the end.
_OPTIONS_BYTES_MAX = os.sysconf("SC_PAGESIZE") - 1 - len(_VOLATILE)
_FILE_MODE = 0o644
_ENVIRONMENT_FILE_MODE = 0o755
_OWN_MOUNTS = ("/dev", "/proc", "/sys", *sorted(packing.RUNTIME_FILES))


def mount(
    layers: Sequence[str], directory: Path, *, is_lasting: bool = False, own: Path | None = None
) -> None:
    """Mount `layers` (lowest first) at `directory/rootfs`, with `directory/upper` for changes.

    With `is_lasting`, the changes may be mounted again later, also after a crash of the machine.
    With `own`, they go to `own/upper`.

    Raises:
        RuntimeFailedError: a layer is missing, or the kernel refuses the mount.
    """
    if not layers:
        raise RuntimeFailedError("the image has no layers: its unpacked content is missing")
    own = own or directory
    for path in (own / "work", directory / "rootfs"):
        path.mkdir(exist_ok=True)
    if not (own / "upper").exists():
        # The root of an overlay has the mode and the owner of the upper directory. Its container
        # may change them, so they are only set when the directory is new.
        new = own / "upper.new"
        new.mkdir(exist_ok=True)
        _copy_attributes(layers, new)
        new.rename(own / "upper")
    mount_overlay(layers, own, directory / "rootfs", is_lasting=is_lasting)


def mount_overlay(
    layers: Sequence[str], own: Path, target: Path, *, is_lasting: bool = False
) -> None:
    """Mount `layers` at `target`, with `own/upper` for changes and `own/work` for the kernel.

    Raises:
        RuntimeFailedError: see `mount`.
    """
    with contextlib.ExitStack() as stack:
        options = overlay_options(layers, own)
        if len(options.encode()) > _OPTIONS_BYTES_MAX:
            short = []
            for layer in layers:
                descriptor = os.open(layer, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
                stack.callback(os.close, descriptor)
                short.append(f"/proc/self/fd/{descriptor}")
            options = overlay_options(short, own)
        try:
            _mount_overlay(str(target), options, "" if is_lasting else _VOLATILE)
        except OSError as error:
            raise RuntimeFailedError(_mount_sentence(error, layers, own)) from error


def _mount_overlay(target: str, options: str, volatile: str) -> None:
    try:
        syscalls.mount("overlay", target, "overlay", 0, options + volatile)
    except OSError as error:
        if error.errno != errno.EINVAL or not volatile:
            raise
        # Kernels before 5.10 do not have this option.
        syscalls.mount("overlay", target, "overlay", 0, options)


def overlay_options(layers: Sequence[str], directory: Path) -> str:
    """Return the mount options of the overlay; the kernel expects the topmost layer first.

    With `index=off` the same layer can be used by several mounts at the same time. Some
    kernels would write mere references to lower files into the upper directory, which `commit`
    would take for files of zeros and empty directories.
    """
    lower = ":".join(_escaped(layer) for layer in reversed(layers))
    upper, work = _escaped(str(directory / "upper")), _escaped(str(directory / "work"))
    return f"lowerdir={lower},upperdir={upper},workdir={work},{_PLAIN}"


def _escaped(path: str) -> str:
    for character in ("\\", ":", ","):
        path = path.replace(character, "\\" + character)
    return path


def _copy_attributes(layers: Sequence[str], upper: Path) -> None:
    try:
        top = Path(layers[-1]).stat()
    except FileNotFoundError as error:
        raise RuntimeFailedError(
            f"the image's layer {layers[-1]} is missing; remove the image and pull it again"
        ) from error
    os.chown(upper, top.st_uid, top.st_gid)
    upper.chmod(stat.S_IMODE(top.st_mode))


def _mount_sentence(error: OSError, layers: Sequence[str], directory: Path) -> str:
    for layer in layers:
        if not Path(layer).is_dir():
            return f"the image's layer {layer} is missing; remove the image and pull it again"
    hint = {
        errno.EINVAL: f"; the filesystem of {directory} must be able to hold an overlay's upper"
        " directory (ext4, xfs, btrfs, tmpfs can; an overlay cannot)",
        errno.ENODEV: "; the kernel has no overlayfs (modprobe overlay)",
        errno.EPERM: "; the daemon must be root in the machine's user namespace",
    }.get(error.errno or 0, "")
    return f"cannot mount the container's root filesystem: {error.strerror}{hint}"


def unmount(directory: Path) -> None:
    """Unmount `directory/rootfs`, even if it is mounted several times or not at all.

    Raises:
        RuntimeFailedError: it cannot be unmounted, so nothing below it may be deleted.
    """
    target = str(directory / "rootfs")
    try:
        syscalls.unmount_all(target, has_copies=True)
    except OSError as error:
        raise RuntimeFailedError(
            f"cannot unmount the container's root filesystem {target}: {error.strerror}"
        ) from error


@contextlib.contextmanager
def opened(directory: Path, name: str = "rootfs") -> Iterator[int]:
    """Provide an open descriptor of the mounted root."""
    descriptor = os.open(directory / name, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


@contextlib.contextmanager
def mounted_with_volumes(config: ContainerConfig, directory: Path) -> Iterator[int]:
    """Mount the root of a lasting container without a process, as its processes would see it.

    Its volumes get their first content, and what it may only read is read-only. A mount whose
    source has gone is left out, so that the container's other files can still be had.

    Raises:
        RuntimeFailedError: something cannot be mounted.
    """
    with _mounted(config, directory, is_lasting=True) as root:
        fill_volumes(root, config, _nothing)
        binds.make_sources(config.mounts)
        # Or a mount inside of a bind would appear at the bind's source, too.
        syscalls.make_private(str(directory / "rootfs"))
        for one in from_above(config.mounts):
            if one.type == "bind":
                _bind_below(root, one)
        if config.read_only:
            syscalls.make_read_only(root, is_recursive=False)
        yield root


def fill_new_volumes(config: ContainerConfig, directory: Path) -> None:
    """Give the empty volumes of a container without a process the content of its image.

    Raises:
        RuntimeFailedError: its root cannot be mounted, or the copy has failed.
    """
    # Nothing is written to its layer, so nothing has to be synced.
    with _mounted(config, directory, is_lasting=False) as root:
        fill_volumes(root, config, _nothing)


@contextlib.contextmanager
def _mounted(config: ContainerConfig, directory: Path, *, is_lasting: bool) -> Iterator[int]:
    # A killed daemon may have left its mount, and the kernel's mark of one that does not sync.
    unmount(directory)
    tree.remove(directory / "work")
    mount(config.layers, directory, is_lasting=is_lasting)
    try:
        with opened(directory) as root:
            yield root
    finally:
        unmount(directory)


def _nothing(_step: str) -> None:
    pass


def _bind_below(root: int, one: ContainerMount) -> None:
    with contextlib.ExitStack() as stack:
        try:
            source = binds.opened_source(one)
        except FileNotFoundError, RuntimeFailedError:
            return
        stack.callback(os.close, source)
        try:
            is_directory = stat.S_ISDIR(os.fstat(source).st_mode)
            target = _mount_point(root, one.target, is_directory=is_directory)
            if target is None:
                return
            stack.callback(os.close, target)
            is_recursive = not one.options.bind_non_recursive
            copy = syscalls.clone_mount(f"/proc/self/fd/{source}", is_recursive=is_recursive)
            stack.callback(os.close, copy)
            syscalls.place_mount_on(copy, target)
            syscalls.make_private(f"/proc/self/fd/{copy}")
            if one.read_only:
                is_below_writable = one.options.bind_read_only_non_recursive
                syscalls.make_read_only(copy, is_recursive=not is_below_writable)
        except OSError as error:
            raise RuntimeFailedError(
                f"cannot mount {one.source} at {one.target}: {error.strerror}"
            ) from error


def _mount_point(root: int, path: str, *, is_directory: bool) -> int | None:
    """Open the target of a mount, made if necessary; None for a link to a file that is missing."""
    parts = os.fsencode(clean_target(path)).split(b"/")
    if is_directory:
        return beneath.make_directories(root, parts, beneath.make_directory, beneath.stop_at)
    above = beneath.make_directories(root, parts[:-1], beneath.make_directory, beneath.stop_at)
    try:
        with contextlib.suppress(FileExistsError):
            os.mknod(parts[-1], stat.S_IFREG | _FILE_MODE, dir_fd=above)
        return beneath.open_in_root(root, path, os.O_PATH)
    except FileNotFoundError:
        return None
    finally:
        os.close(above)


def clear_mount_points(
    root_fd: int, mounts: Sequence[ContainerMount], *, has_hostname: bool = True
) -> None:
    """See to it that no link of the image or the container takes a mount where it must not be.

    Links at the places of the mounts that all containers have are removed, as in Docker; the
    runtime makes what it needs there.

    Raises:
        RuntimeFailedError: the target of another mount leads to the root or into /proc, or a
            volume would bring the image's files to /dev.
    """
    for path in _OWN_MOUNTS:
        if path == "/etc/hostname" and not has_hostname:
            continue
        above, name = posixpath.split(path)
        with contextlib.suppress(FileNotFoundError, NotADirectoryError):
            directory = beneath.open_in_root(root_fd, above, os.O_PATH | os.O_DIRECTORY)
            try:
                if stat.S_ISLNK(os.lstat(name, dir_fd=directory).st_mode):
                    os.unlink(name, dir_fd=directory)
            finally:
                os.close(directory)
    for one in mounts:
        target = clean_target(one.target)
        found = packing.resolved(root_fd, target)
        if found != target and found.split("/")[1] in {"", "proc"}:
            raise SettingsRefusedError(
                f"invalid mount target {quoted(one.target)}: a symbolic link in the container "
                f"resolves it to {quoted(found)}, which cannot be mounted over"
            )
        if one.fill_record and found in {"/dev", "/dev/pts"}:
            # The runtime opens and mounts files there, and would follow the image's links.
            raise SettingsRefusedError(
                f"the volume at {quoted(one.target)} would be populated with the image's files "
                f"for {found}, which the runtime manages: mount it with the nocopy option, or at "
                "another path"
            )


def add_standard_files(root_fd: int) -> None:
    """Create /.dockerenv and /etc/mtab, by which programs detect a container and list its mounts.

    What the container has at these paths stays, except an empty /etc/mtab.
    """
    with contextlib.suppress(FileExistsError):
        name = posixpath.basename(packing.ENVIRONMENT_FILE)
        os.mknod(name, stat.S_IFREG, dir_fd=root_fd)
        os.chmod(name, _ENVIRONMENT_FILE_MODE, dir_fd=root_fd)
    above, name = posixpath.split(packing.MOUNT_TABLE)
    ensure_directory(root_fd, above)
    directory = beneath.open_in_root(root_fd, above, os.O_PATH | os.O_DIRECTORY)
    try:
        with contextlib.suppress(FileNotFoundError):
            status = os.lstat(name, dir_fd=directory)
            if status.st_size or not stat.S_ISREG(status.st_mode):
                return
            os.unlink(name, dir_fd=directory)
        os.symlink(packing.MOUNT_TABLE_TARGET, name, dir_fd=directory)
    finally:
        os.close(directory)


def ensure_directory(root_fd: int, path: str) -> None:
    """Create a directory in the container, and its parents, if they are missing; root owns them.

    Raises:
        RuntimeFailedError: one of the names belongs to a file; the message is Docker's.
    """
    if path in {"", "/"}:
        return
    try:
        found = beneath.open_in_root(root_fd, path, os.O_PATH | os.O_DIRECTORY)
    except FileNotFoundError:
        found = _made(root_fd, path)
    except NotADirectoryError as error:
        raise _no_directory(path) from error
    os.close(found)


def _made(root_fd: int, path: str) -> int:
    parts = os.fsencode(path).split(b"/")
    try:
        return beneath.make_directories(root_fd, parts, beneath.make_directory, beneath.stop_at)
    except NotADirectoryError as error:
        raise _no_directory(path) from error


def _no_directory(path: str) -> RuntimeFailedError:
    return RuntimeFailedError(f"Cannot mkdir: {path} is not a directory")


def fill_volumes(root_fd: int, config: ContainerConfig, after_step: Callable[[str], None]) -> None:
    """Copy the image's content of each mount's target into its volume, if that is empty.

    Raises:
        RuntimeFailedError: a copy has failed; the next container with this volume completes it.
    """
    for one in config.mounts:
        if one.fill_record:
            _fill_volume(root_fd, one, after_step)


def _fill_volume(root_fd: int, mount: ContainerMount, after_step: Callable[[str], None]) -> None:
    with contextlib.ExitStack() as stack:
        content = _content_of(root_fd, mount.target)
        if content is not None:
            stack.callback(os.close, content)
        try:
            volume = os.open(mount.source, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
            stack.callback(os.close, volume)
            filling.fill(content, volume, Path(mount.fill_record), after_step)
        except OSError as error:
            raise RuntimeFailedError(
                f"cannot copy the image's content of {mount.target} to the volume at"
                f" {mount.source}: {error.strerror or error}"
                + (f": {error.filename}" if error.filename else "")
            ) from error


def _content_of(root_fd: int, target: str) -> int | None:
    try:
        return beneath.open_in_root(root_fd, target, os.O_RDONLY | os.O_DIRECTORY)
    except OSError as error:
        if error.errno in {errno.ENOENT, errno.ENOTDIR, errno.ELOOP}:
            return None
        raise
