"""Removes a container: its processes, cgroup, runtime's state, mounts and directory.

This works for incomplete containers, too, and after a crash at any point, even of the removal
itself. It calls no other program. The order matters. First the monitor and the runtime are killed,
as they could still create something. The directory is deleted last, as the container is found by it
after a crash. All functions block, and run in a thread.
"""

from __future__ import annotations

import contextlib
import os
import select
import signal
import time
from collections.abc import Callable
from pathlib import Path

from proto.errors import RuntimeFailedError
from proto.ids import ContainerID
from proto.system import linux
from worker.files import tree
from worker.runtime.directory import ContainerDirectory, ProcessRecord
from worker.runtime.linux import cgroups, procfs
from worker.runtime.mounts import binds, memoryfiles, rootfs
from worker.runtime.namespaces import shared, userns

# After the container has ended, conmon needs time to write the exit code and the last output.
_MONITOR_SECONDS_MAX = 2.0
_KILLED_SECONDS_MAX = 2.0
_REAPS_MAX = 100
_SCANS_MAX = 200
_SCAN_PAUSE_SECONDS = 0.01
_PROGRAMS = frozenset({"conmon", "crun", "runc"})
# What a container keeps that is started again, besides its log.
_KEPT = frozenset({"container.json", "upper"})


def destroy(
    directory: ContainerDirectory,
    container_id: ContainerID,
    *,
    layout: cgroups.Layout,
    cgroup: str,
    boot_id: str,
    users: Path,
    after_step: Callable[[str], None],
    keep_log: Callable[[ContainerDirectory], None] | None = None,
) -> None:
    """Remove all parts of a container; `keep_log` gets its directory once the log is complete.

    Raises:
        RuntimeFailedError: a process does not end, or a mount or a file cannot be removed.
    """
    if not directory.path.exists() and not directory.state_directory.exists():
        delete(directory.making)
        delete(directory.deleting)
        return
    _take_down(
        directory,
        container_id,
        layout=layout,
        cgroup=cgroup,
        boot_id=boot_id,
        users=users,
        after_step=after_step,
    )
    if keep_log is not None:
        keep_log(directory)
    delete(directory.deleting)
    # The directory is renamed first. Its deletion takes many steps, and without its config it would
    # not be a valid container any more.
    with contextlib.suppress(FileNotFoundError):
        directory.path.rename(directory.deleting)
    after_step("renamed")
    delete(directory.deleting)
    after_step("removed")


def clear(
    directory: ContainerDirectory,
    container_id: ContainerID,
    *,
    layout: cgroups.Layout,
    cgroup: str,
    boot_id: str,
    users: Path,
    after_step: Callable[[str], None],
) -> None:
    """Remove all parts of a container but its config, its log, and what it has written.

    After this it is incomplete, and can be created again.

    Raises:
        RuntimeFailedError: see `destroy`.
    """
    _take_down(
        directory,
        container_id,
        layout=layout,
        cgroup=cgroup,
        boot_id=boot_id,
        users=users,
        after_step=after_step,
    )
    # Without its record nobody takes a half cleared container for one that has ended.
    (directory.path / "process.json").unlink(missing_ok=True)
    for path in directory.path.iterdir():
        if path.name not in _KEPT and not path.name.startswith(("log", directory.json_log.name)):
            delete(path) if path.is_dir() and not path.is_symlink() else path.unlink()
    after_step("cleared")


def _take_down(
    directory: ContainerDirectory,
    container_id: ContainerID,
    *,
    layout: cgroups.Layout,
    cgroup: str,
    boot_id: str,
    users: Path,
    after_step: Callable[[str], None],
) -> None:
    """End a container's processes, and remove what it has outside of its directory."""
    cgroups.thaw(layout, cgroup)
    record = directory.record()
    if record is None and directory.may_have_monitor:
        kill_unrecorded(container_id)
        _reap_monitor(directory.read_pid("conmon.pid"))
    elif record is not None and record.boot_id == boot_id:
        kill_recorded(record)
    after_step("killed")
    cgroups.remove(layout, cgroup)
    procfs.reap_orphans()
    after_step("cgroup removed")
    delete(directory.state_directory)
    delete(directory.outcome)
    after_step("state removed")
    _unstage(users)
    binds.unpin(directory.path)
    memoryfiles.remove(directory.path)
    shared.remove(directory.path)
    rootfs.unmount(directory.path)
    after_step("unmounted")


def _unstage(users: Path) -> None:
    try:
        userns.unstage(users)
    except OSError as error:
        raise RuntimeFailedError(
            f"cannot unmount the files in {users}: {error.strerror}"
        ) from error


def kill_recorded(record: ProcessRecord) -> None:
    """Kill a container's process, and wait until its monitor ends, or kill that, too.

    Raises:
        RuntimeFailedError: one of the processes does not end.
    """
    _end(record.pid, record.pid_started, 0.0)
    _end(record.monitor_pid, record.monitor_started, _MONITOR_SECONDS_MAX)


def kill_unrecorded(container_id: ContainerID) -> None:
    """Kill the monitor and the runtime of a container whose creation was interrupted.

    They are found by the container's ID on their command lines. When conmon is killed, its runtime
    ends, too (PDEATHSIG). The container's process then ends by itself, or is found in the cgroup.
    """
    for _ in range(_SCANS_MAX):
        pids = procfs.find_by_argument(_PROGRAMS, container_id)
        if not pids:
            return
        for pid in pids:
            started = procfs.start_time(pid)
            if started is not None:
                _end(pid, started, 0.0)
        time.sleep(_SCAN_PAUSE_SECONDS)
    raise RuntimeFailedError(f"processes of container {container_id[:12]} did not exit")


def _reap_monitor(pid: int | None) -> None:
    """Reap an ending monitor, if the daemon has inherited it as a child."""
    if pid is None or not procfs.is_child(pid, "conmon"):
        return
    descriptor = procfs.pidfd_of(pid)
    if descriptor is None:
        return
    poll = select.poll()
    poll.register(descriptor, select.POLLIN)
    if poll.poll(_KILLED_SECONDS_MAX * 1000):
        with contextlib.suppress(ChildProcessError):
            os.waitpid(pid, os.WNOHANG)
    os.close(descriptor)


def _end(pid: int, started: int, patience_seconds: float) -> None:
    """Wait for `patience_seconds` until a process has ended, and then kill it."""
    descriptor = procfs.open_pidfd(pid, started)
    if descriptor is not None:
        try:
            _end_opened(descriptor, pid, patience_seconds)
        finally:
            os.close(descriptor)
    procfs.reap(pid, started)


def _end_opened(descriptor: int, pid: int, patience_seconds: float) -> None:
    poll = select.poll()
    poll.register(descriptor, select.POLLIN)
    if patience_seconds and poll.poll(patience_seconds * 1000):
        return
    with contextlib.suppress(ProcessLookupError):
        linux.pidfd_send_signal(descriptor, signal.SIGKILL)
    for _ in range(_REAPS_MAX):
        # The first process of a container only ends after all others were killed and reaped.
        procfs.reap_orphans()
        if poll.poll(_KILLED_SECONDS_MAX * 1000 / _REAPS_MAX):
            return
    raise RuntimeFailedError(f"process {pid} was killed but did not exit")


def delete(path: Path) -> None:
    """Delete a directory with its content, if it exists.

    Raises:
        RuntimeFailedError: a file cannot be deleted.
    """
    try:
        tree.remove(path)
    except OSError as error:
        raise RuntimeFailedError(
            f"cannot delete {error.filename or path} in {path.name}: {error.strerror}"
        ) from error
