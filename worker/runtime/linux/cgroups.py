"""Finds, reads and removes the cgroups of containers, in versions 1 and 2.

The runtime creates a cgroup by `cgroupsPath`. This module removes it, because a call of the runtime
would take another process, and would fail for a container that a crash has left incomplete.
"""

from __future__ import annotations

import contextlib
import os
import signal
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Literal

import msgspec

from proto.errors import RuntimeFailedError
from proto.system.backoff import compute_pause
from worker.files import tree

MOUNT_POINT = Path("/sys/fs/cgroup")
# These attempts take about five seconds together, as a killed process may need time to end.
_RETRIES_MAX = 55
_RETRY_SECONDS = 0.002
_RETRY_SECONDS_MAX = 0.1
_MOVE_PAUSES_SECONDS = (0.0, 0.004, 0.004, 0.004)


class Layout(msgspec.Struct, frozen=True):
    """The mounted cgroup hierarchies of this machine.

    Attributes:
        version: 2 if only the unified hierarchy is mounted, otherwise 1.
        roots: the mount point of each hierarchy; with version 2 there is one.
        has_swap_limit: whether memory and swap can be limited together.
    """

    version: Literal[1, 2]
    roots: tuple[Path, ...]
    has_swap_limit: bool


def detect(mount_point: Path = MOUNT_POINT) -> Layout:
    """Find the mounted hierarchies.

    Raises:
        RuntimeFailedError: no hierarchy is mounted.
    """
    if (mount_point / "cgroup.controllers").exists():
        # The root cgroup has no memory.swap.max, but its children have it.
        has_swap = any((entry / "memory.swap.max").exists() for entry in mount_point.glob("*/"))
        return Layout(2, (mount_point,), has_swap)
    roots = []
    if mount_point.is_dir():
        # `cpu` and `cpu,cpuacct` may be links to one directory.
        real = {entry.resolve() for entry in mount_point.iterdir() if entry.is_dir()}
        roots = sorted(entry for entry in real if (entry / "cgroup.procs").exists())
    if not roots:
        raise RuntimeFailedError(
            f"no cgroup hierarchy is mounted at {mount_point}; mount one (systemd does)"
        )
    has_swap = (mount_point / "memory" / "memory.memsw.limit_in_bytes").exists()
    return Layout(1, tuple(roots), has_swap)


def has_pids_limit(layout: Layout) -> bool:
    """Tell whether the number of processes can be limited on this machine."""
    return "pids" in controllers(layout)


def controllers(layout: Layout) -> frozenset[str]:
    """Return the names of the controllers that this machine has."""
    if layout.version == 1:
        return frozenset(name for root in layout.roots for name in root.name.split(","))
    return frozenset((layout.roots[0] / "cgroup.controllers").read_text().split())


def has_disk_weight(layout: Layout) -> bool:
    """Tell whether disks can be shared out by weight; the root cgroup has no such file itself."""
    names = ("blkio.weight", "blkio.bfq.weight", "io.weight", "io.bfq.weight")
    roots = [
        root for root in layout.roots if layout.version != 1 or "blkio" in root.name.split(",")
    ]
    return any(
        (root / name).exists() or any(root.glob(f"*/{name}")) for root in roots for name in names
    )


def directories(layout: Layout, path: str) -> list[Path]:
    """Return the existing directories of the cgroup `path` (`/swarm/<id>`)."""
    found = (root / path.lstrip("/") for root in layout.roots)
    return [directory for directory in found if directory.is_dir()]


def own_directory(layout: Layout, memberships: str) -> Path | None:
    """Return the cgroup of a process in the first hierarchy; None if it is out of sight.

    Args:
        layout: the hierarchies of this machine.
        memberships: the text of /proc/PID/cgroup, with a line `ID:controllers:path` for each.
    """
    root = layout.roots[0]
    for line in memberships.splitlines():
        _, controllers, path = line.split(":", 2)
        name = controllers.removeprefix("name=")
        # The path leads upwards if the cgroup lies outside of this cgroup namespace.
        if (layout.version == 1 and name != root.name) or path.startswith("/.."):
            continue
        return root / path.lstrip("/")
    return None


def expect_moves(layout: Layout) -> None:
    """Have the kernel ready for processes that will be moved to other cgroups in a moment.

    The first move after a pause waits until all processors have passed a certain point, which takes
    5 to 10 ms; those that follow closely wait for nothing. A container's first process is moved by
    the runtime, while everybody waits for it. This call takes the waiting upon itself: it "moves"
    this process to the cgroup that it is in already, which changes nothing. The kernel stays ready
    for about as long as it has waited, so that is repeated a few times.

    Source: `cgroup_threadgroup_rwsem` in kernel/cgroup/cgroup.c, and kernel/rcu/sync.c.
    """
    # It only saves time. Whatever is wrong with the cgroups, the runtime will say.
    with contextlib.suppress(OSError):
        directory = own_directory(layout, Path("/proc/self/cgroup").read_text())
        if directory is None:
            return
        with (directory / "cgroup.procs").open("wb", buffering=0) as members:
            for pause in _MOVE_PAUSES_SECONDS:
                time.sleep(pause)
                members.write(b"0")  # The number of whoever writes.


def oom_kills(layout: Layout, path: str) -> int:
    """Return how many processes the kernel killed in a cgroup for lack of memory.

    The result is 0 if the cgroup does not exist.
    """
    relative = path.lstrip("/")
    file = (
        MOUNT_POINT / relative / "memory.events"
        if layout.version == 2  # noqa: PLR2004 -- the name of the version
        else MOUNT_POINT / "memory" / relative / "memory.oom_control"
    )
    try:
        text = file.read_text()
    except OSError:  # The cgroup was removed meanwhile: ENOENT or ENODEV.
        return 0
    for line in text.splitlines():
        name, _, value = line.partition(" ")
        if name == "oom_kill":
            return int(value)
    return 0


def stayed_below_limit(path: str) -> bool:
    """Tell whether a cgroup's own memory limit is known not to have caused an OOM kill."""
    try:
        events = (MOUNT_POINT / path.lstrip("/") / "memory.events").read_text()
    except OSError:  # The cgroup was removed meanwhile, or has version 1.
        return False
    return "oom 0" in events.splitlines()


def freeze(layout: Layout, path: str, *, is_frozen: bool) -> None:
    """Stop all processes of a cgroup, or let them go on. This blocks until they have stopped.

    Source: the kernel's Documentation/admin-guide/cgroup-v1/freezer-subsystem.rst and cgroup-v2.

    Raises:
        RuntimeFailedError: the kernel cannot do that, or a process does not stop; then all go on.
    """
    if layout.version == 1:
        directory = MOUNT_POINT / "freezer" / path.lstrip("/")
        file, state, value = "freezer.state", "freezer.state", "FROZEN" if is_frozen else "THAWED"
        wanted = value
    else:
        directory = MOUNT_POINT / path.lstrip("/")
        file, state, value = "cgroup.freeze", "cgroup.events", str(int(is_frozen))
        wanted = f"frozen {value}"
    try:
        for pause in _pauses():
            (directory / file).write_text(value)
            if wanted in (directory / state).read_text().splitlines():
                return
            time.sleep(pause)
    except OSError as error:
        raise RuntimeFailedError(
            f"the node cannot pause processes: {directory / file}: {error.strerror}"
        ) from error
    # Those that have stopped would stay so, in a container that counts as running.
    thaw(layout, path)
    raise RuntimeFailedError(f"a process in {directory} did not stop")


def _pauses() -> Iterator[float]:
    return (compute_pause(i, _RETRY_SECONDS, _RETRY_SECONDS_MAX) for i in range(_RETRIES_MAX))


def thaw(layout: Layout, path: str) -> None:
    """Let the processes of a cgroup go on, if it exists: stopped ones cannot even be killed."""
    file, value = find_thaw_setting(layout, path)
    with contextlib.suppress(OSError):
        Path(file).write_text(value)


def find_thaw_setting(layout: Layout, path: str) -> tuple[str, str]:
    """Return a file of a cgroup, and the text for it that lets the processes go on."""
    directory = MOUNT_POINT / ("freezer" if layout.version == 1 else "") / path.lstrip("/")
    file, value = ("freezer.state", "THAWED") if layout.version == 1 else ("cgroup.freeze", "0")
    return str(directory / file), value


def lift(layout: Layout, path: str, controller: Literal["cpu", "pids"]) -> None:
    """Take a cgroup's limit of processor time or of processes away, which crun cannot.

    Raises:
        RuntimeFailedError: the kernel refuses.
    """
    name, value = f"{controller}.max", "max"
    if layout.version == 1 and controller == "cpu":
        name, value = "cpu.cfs_quota_us", "-1"
    for file in (directory / name for directory in directories(layout, path)):
        try:
            if file.exists():
                file.write_text(value)
        except OSError as error:
            raise RuntimeFailedError(f"cannot write {file}: {error.strerror}") from error


def processes(directory: Path) -> list[int]:
    """Return the PIDs in a cgroup and below it."""
    try:
        top = os.open(directory, tree.DIRECTORY_FLAGS)
    except FileNotFoundError:
        return []
    try:
        return list(tree.walked(top, _processes_in))
    finally:
        os.close(top)


def _processes_in(cgroup: int, below: list[str]) -> Iterator[int]:
    # The cgroup may be removed meanwhile: ENOENT or ENODEV.
    with contextlib.suppress(OSError):
        with os.scandir(cgroup) as entries:
            below.extend(entry.name for entry in entries if entry.is_dir(follow_symlinks=False))
        descriptor = os.open("cgroup.procs", os.O_RDONLY | os.O_CLOEXEC, dir_fd=cgroup)
        with open(descriptor, "rb") as file:  # noqa: PTH123 -- a descriptor, not a path
            yield from (int(line) for line in file.read().split())


def remove(layout: Layout, path: str) -> None:
    """Kill all processes of a cgroup, and remove it if it exists. This blocks.

    Raises:
        RuntimeFailedError: a process does not end.
    """
    if layout.version == 1:
        _remove_stray(MOUNT_POINT / "unified" / path.lstrip("/"))
    for directory in directories(layout, path):
        for pause in _pauses():
            if _remove_once(directory):
                break
            for pid in processes(directory):
                _kill(pid)
            time.sleep(pause)
        else:
            left = processes(directory)
            reason = f"processes {left} did not exit" if left else "something is mounted in it"
            raise RuntimeFailedError(f"cannot remove the cgroup {directory}: {reason}")


def _remove_stray(directory: Path) -> None:
    """Remove a directory that crun 1.8 creates at the place of a second hierarchy (version 2).

    If that hierarchy is not mounted, these are an ordinary directory and file.
    """
    if (directory.parent.parent / "cgroup.procs").exists():
        return
    with contextlib.suppress(FileNotFoundError):
        (directory / "cgroup.procs").unlink()
        directory.rmdir()


def _remove_once(directory: Path) -> bool:
    """Remove a cgroup and those below it; return False if one of them is still in use."""
    try:
        tree.remove_directories(directory)
    except OSError:
        return False
    return True


def _kill(pid: int) -> None:
    try:
        os.kill(pid, signal.SIGKILL)
    except ProcessLookupError:
        return
