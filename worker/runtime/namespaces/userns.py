"""Gives a container a user namespace, and shows it its files with the owners that it expects.

The files on the disk keep the IDs of the image. Mounts with mapped IDs show them to the container,
so that layers and volumes are shared with containers that have other ranges, or none. All functions
block.

    <run>/users/<container's ID>/        only its root can enter it, and the node's
        user, net     the user namespace, and a network namespace that belongs to it
        layers        the image's layers with mapped IDs, while the overlay is being mounted
        step          the directory of a build's step with mapped IDs, as long as `stage`
        stage         the container's directory with mapped IDs, while the runtime creates it
        stage/mapped  its bind mounts with mapped IDs

When the container's process exists, only the namespaces stay mounted: runc finds them by their
files, also for later commands.

Source: mount_setattr(2), user_namespaces(7), the kernel's Documentation/filesystems/idmappings.rst.
"""

from __future__ import annotations

import contextlib
import errno
import os
import posixpath
import stat
import subprocess
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path, PurePosixPath

import msgspec

from proto.errors import RuntimeFailedError
from proto.system.nesting import IS_UNPRIVILEGED
from worker.files import tree
from worker.files.owners import RANGE_IDS
from worker.runtime.api import ContainerConfig, ContainerMount, UserNamespace
from worker.runtime.linux import syscalls
from worker.runtime.mounts import memoryfiles, rootfs
from worker.runtime.namespaces import shared
from worker.runtime.namespaces.idranges import FIRST_ID

_NAMESPACES = ("user", "net")
_MAPPED = "mapped"
_STAGE, _LAYERS, _STEP = "stage", "layers", "step"
# File systems that cannot map IDs (EINVAL), and mounts that do it already (EPERM).
_NOT_MAPPED = frozenset({errno.EINVAL, errno.EPERM})
_KEPT_OPTIONS = (
    (os.ST_RDONLY, "ro"),
    (os.ST_NOSUID, "nosuid"),
    (os.ST_NODEV, "nodev"),
    (os.ST_NOEXEC, "noexec"),
)
_OTHERS_ENTER = 0o001


def make_namespaces(place: Path, first_id: int) -> UserNamespace:
    """Make the namespaces of a container below `place`; idempotent.

    Raises:
        RuntimeFailedError: the kernel refuses.
    """
    made = UserNamespace(
        path=str(place / "user"), first_id=first_id, network_path=str(place / "net")
    )
    if all(_is_mounted(place / name) for name in _NAMESPACES):
        return made
    remove(place)
    try:
        _make_place(place, first_id)
        with _holder("unshare", "--user", "--net") as pid:
            for name in ("uid_map", "gid_map"):
                Path(f"/proc/{pid}/{name}").write_text(f"0 {first_id} {RANGE_IDS}\n")
            for name in _NAMESPACES:
                _keep(pid, name, place)
    except OSError as error:
        hint = "; this node is an unprivileged container: turn userns-remap off" * IS_UNPRIVILEGED
        raise RuntimeFailedError(
            f"cannot create a user namespace: {error.strerror}{hint}"
        ) from error
    return made


def join_namespace(place: Path, first_id: int, pid: int) -> UserNamespace:
    """Give a container the user namespace of a process of another one, below `place`.

    Raises:
        RuntimeFailedError: the kernel refuses, or the process has ended.
    """
    remove(place)
    path = place / "user"
    try:
        _make_place(place, first_id)
        _keep(pid, "user", place)
        with _holder("nsenter", f"--user={path}", "unshare", "--net") as holder:
            _keep(holder, "net", place)
    except OSError as error:
        raise RuntimeFailedError(f"cannot join a user namespace: {error.strerror}") from error
    return UserNamespace(path=str(path), first_id=first_id, network_path=str(place / "net"))


def _keep(pid: int, name: str, place: Path) -> None:
    """Keep a namespace of a process by a file."""
    (place / name).touch()
    syscalls.mount(f"/proc/{pid}/ns/{name}", str(place / name), "", syscalls.MS_BIND, "")


def _make_place(place: Path, first_id: int) -> None:
    place.parent.mkdir(exist_ok=True)
    place.parent.chmod(0o711)
    place.mkdir(mode=0o700, exist_ok=True)
    os.chown(place, first_id, first_id)


@contextlib.contextmanager
def _holder(*command: str) -> Iterator[int]:
    """Provide the PID of a process in new namespaces, which a command makes.

    It is another program, since a process with threads cannot make a user namespace.
    """
    with subprocess.Popen(
        [*command, "sh", "-c", "echo; read -r _"],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    ) as process:
        assert process.stdout is not None
        assert process.stderr is not None
        try:
            # The shell answers from the new namespaces, and waits until its input ends.
            if not process.stdout.read(1):
                reason = process.stderr.read().decode(errors="replace").strip()
                raise RuntimeFailedError(f"cannot create a user namespace: {reason}")
            yield process.pid
        finally:
            process.kill()


def remove(place: Path) -> None:
    """Remove everything below `place`, if it exists.

    Raises:
        RuntimeFailedError: something cannot be unmounted.
    """
    if not place.exists():
        return
    try:
        unstage(place)
        for name in _NAMESPACES:
            syscalls.unmount_all(str(place / name))
            (place / name).unlink(missing_ok=True)
        tree.remove(place)
    except OSError as error:
        raise RuntimeFailedError(f"cannot remove {place}: {error.strerror}") from error


def unstage(place: Path) -> None:
    """Unmount the container's files below `place`, if they are there.

    Raises:
        OSError: they cannot be unmounted.
    """
    for name in (_LAYERS, _STEP, _STAGE):
        syscalls.unmount_all(str(place / name), has_copies=True)


def stage(
    config: ContainerConfig,
    directory: Path,
    mounts: Sequence[ContainerMount],
    place: Path,
    *,
    after_step: Callable[[str], None],
) -> tuple[Path, list[ContainerMount]]:
    """Mount a container's root with mapped IDs, and show the runtime all that it has to mount.

    Args:
        config: the container, which has a user namespace.
        directory: the container's directory, where its root is mounted without mapped IDs.
        mounts: its mounts.
        place: its directory for what is described above.
        after_step: called with the name of each step; tests simulate crashes there.

    Returns:
        The container's directory as its root sees it, and its mounts with sources that its root
        can reach.

    Raises:
        RuntimeFailedError: the kernel refuses a mount.
    """
    own, layers, shown = config.user_namespace, config.layers, place / _STAGE
    assert own is not None
    namespace = os.open(own.path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        _make_place(place, own.first_id)
        check_reachable(place.parent)
        unstage(place)
        rootfs.unmount(directory)
        # The kernel refuses the same one a second time after a mount that does not sync.
        work = Path(config.step_directory or directory, "work")
        tree.remove(work)
        work.mkdir()
        # runc calls itself in this directory for later commands, when nothing is mounted any more.
        (shown / "rootfs").mkdir(parents=True, exist_ok=True)
        _show(str(directory), shown, namespace)
        after_step("staged")
        common = posixpath.commonpath(layers)
        _show(common, place / _LAYERS, namespace)
        lower = [str(place / _LAYERS / posixpath.relpath(layer, common)) for layer in layers]
        changes = shown
        if config.step_directory:
            changes = place / _STEP
            _show(config.step_directory, changes, namespace)
        with syscalls.files_made_as(own.first_id):
            target = directory / "rootfs"
            rootfs.mount_overlay(lower, changes, target, is_lasting=config.is_lasting)
        syscalls.unmount_all(str(place / _LAYERS))
        after_step("mapped root")
        syscalls.mount(str(target), str(shown / "rootfs"), "", syscalls.MS_BIND, "")
        (directory / _MAPPED).mkdir(exist_ok=True)
        found = [
            _mapped(mount, directory, shown, number, namespace)
            for number, mount in enumerate(mounts)
        ]
        after_step("mapped mounts")
    except OSError as error:
        raise RuntimeFailedError(
            f"cannot map the user IDs of {error.filename or directory}: {error.strerror}"
        ) from error
    finally:
        os.close(namespace)
    return shown, found


def _show(path: str, target: Path, namespace: int) -> None:
    """Mount a directory with mapped IDs."""
    target.mkdir(exist_ok=True)
    mount = syscalls.clone_mount(path)
    try:
        syscalls.map_ids(mount, namespace, propagation=syscalls.MS_PRIVATE)
        syscalls.place_mount(mount, str(target))
    finally:
        os.close(mount)


def _mapped(
    mount: ContainerMount, directory: Path, shown: Path, number: int, namespace: int
) -> ContainerMount:
    """Give a bind mount a source with mapped IDs, if its file system can map them.

    Otherwise its files belong to nobody in the container, as in Docker.
    """
    if mount.type != "bind":
        return mount
    # The mount point is made on the disk, where the node's root may do that.
    point = directory / _MAPPED / str(number)
    if Path(mount.source).is_dir():
        point.mkdir(exist_ok=True)
    else:
        point.touch()
    is_recursive = not mount.options.bind_non_recursive
    clone = syscalls.clone_mount(mount.source, is_recursive=is_recursive)
    try:
        # File systems in memory were made for the container's own IDs.
        if not _has_own_ids(mount.source, directory.parent):
            map_if_possible(clone, namespace, is_recursive=is_recursive)
        target = shown / _MAPPED / str(number)
        syscalls.place_mount(clone, str(target))
    finally:
        os.close(clone)
    flags = os.statvfs(target).f_flag
    kept = tuple(name for flag, name in _KEPT_OPTIONS if flags & flag)
    return msgspec.structs.replace(mount, source=str(target), kept_options=kept)


def _has_own_ids(source: str, containers: Path) -> bool:
    """Tell whether something is in a container's file system in memory."""
    path = PurePosixPath(source)
    inside = path.relative_to(containers).parts if path.is_relative_to(containers) else ()
    in_memory = {memoryfiles.DIRECTORY, memoryfiles.ARCHIVES, shared.DIRECTORY}
    return len(inside) > 1 and inside[1] in in_memory


def map_if_possible(clone: int, namespace: int, *, is_recursive: bool) -> None:
    """Map the IDs of a mount without a place, unless its file system cannot do that."""
    # With a mount below that cannot do it, the kernel changes none.
    for below in (True, False) if is_recursive else (False,):
        try:
            syscalls.map_ids(clone, namespace, is_recursive=below)
        except OSError as error:
            if error.errno not in _NOT_MAPPED:
                raise
        else:
            return


def hand_over_streams(pid: int, uid: int, gid: int) -> None:
    """Change the owner of the pipes that a process has as its standard streams."""
    for number in range(3):
        stream = f"/proc/{pid}/fd/{number}"
        with contextlib.suppress(FileNotFoundError):
            if stat.S_ISFIFO(Path(stream).stat().st_mode):
                os.chown(stream, uid, gid)


def check_reachable(directory: Path) -> None:
    """Check that other users can enter a directory, as the root of a container is one of them.

    Raises:
        RuntimeFailedError: they cannot.
    """
    for path in (directory, *directory.parents):
        if path.exists() and not path.stat().st_mode & _OTHERS_ENTER:
            raise RuntimeFailedError(
                f"containers in user namespaces cannot access {path}: run chmod o+x {path}, or "
                "start swarmd with another --run-dir"
            )


def check_kernel(place: Path, directory: Path) -> None:
    """Check that the machine can map the IDs of files below `directory`.

    Args:
        place: a directory for the attempt, which does not exist.
        directory: has the files.

    Raises:
        RuntimeFailedError: it cannot.
    """
    try:
        own = make_namespaces(place, FIRST_ID)
        check_reachable(place.parent)
        namespace = os.open(own.path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            _show(str(directory), place / _STAGE, namespace)
        except OSError as error:
            raise RuntimeFailedError(
                f"cannot map the user IDs of files in {directory}: {error.strerror}; this needs "
                "Linux 5.19, and a file system such as ext4, xfs or btrfs"
            ) from error
        finally:
            os.close(namespace)
    finally:
        remove(place)


def _is_mounted(path: Path) -> bool:
    """Tell whether a namespace is mounted at a path, which is an empty file otherwise."""
    try:
        return path.stat().st_dev != path.parent.stat().st_dev
    except FileNotFoundError:
        return False
