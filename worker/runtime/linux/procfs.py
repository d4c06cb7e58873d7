"""Reads facts about processes from /proc, and sends signals safely.

A PID alone does not identify a process, since the kernel uses it again after the process has ended.
So a process is identified by its PID, its start time (in ticks since boot) and the ID of the boot.
"""

from __future__ import annotations

import contextlib
import errno
import os
import re
from collections.abc import Collection
from pathlib import Path
from typing import NamedTuple

from proto.system import linux
from proto.text import lines_of

_NETWORK = re.compile(r"nfs4?|cifs|smb3|ceph|9p|lustre|autofs|glusterfs|fuse\.(?!mergerfs).+")
_OCTAL = re.compile(r"\\([0-7]{3})")
_STATE, _START = 0, 19  # of the fields after the command's name in /proc/PID/stat
_PARENT, _SESSION, _FLAGS = 1, 3, 6
_FORKED_WITHOUT_EXEC = 0x40  # Source: ps(1), "PROCESS FLAGS"; PF_FORKNOEXEC.
_ENDED = frozenset({b"Z", b"X"})
# The errors for a PID that does not exist, or that belongs to a thread (ENOENT since Linux 6.9,
# before that EINVAL). Source: pidfd_open(2).
_NO_PROCESS = frozenset({errno.ESRCH, errno.ENOENT, errno.EINVAL})
_DELETED = " (deleted)"


def boot_id() -> str:
    """Return the ID of this boot."""
    return Path("/proc/sys/kernel/random/boot_id").read_text().strip()


def is_child(pid: int, program: str) -> bool:
    """Tell whether a process is a child of this one (or a zombie) that runs `program`."""
    status = _status(pid)
    return status.get("Name") == program and status.get("PPid") == str(os.getpid())


def _status(pid: int) -> dict[str, str]:
    """Return the fields of /proc/PID/status; empty if the process does not exist."""
    fields = (line.partition(":\t") for line in _lines(pid, "status"))
    return {name: value for name, _, value in fields}


def _lines(pid: int, file: str) -> list[str]:
    """Return the lines of a process's file; empty if the process does not exist.

    A process can have any name. The kernel escapes only the line feed in it, but Python's
    `str.splitlines` also splits at other characters. So the lines are split as bytes.
    """
    try:
        data = Path(f"/proc/{pid}/{file}").read_bytes()
    except FileNotFoundError, ProcessLookupError:
        return []
    return lines_of(data.decode(errors="replace"))


def _stat_fields(pid: int) -> list[bytes] | None:
    """Return the fields of /proc/PID/stat after the name; None if the process does not exist."""
    try:
        data = Path(f"/proc/{pid}/stat").read_bytes()
    except FileNotFoundError, ProcessLookupError:
        return None
    # The name is in parentheses, and may contain spaces and parentheses itself.
    return data[data.rindex(b")") + 2 :].split()


def _stat(pid: int) -> tuple[bytes, int] | None:
    """Return the state and the start time of a process; None if it does not exist."""
    fields = _stat_fields(pid)
    return None if fields is None else (fields[_STATE], int(fields[_START]))


class Lineage(NamedTuple):
    """A process with its start time, its parent and its session."""

    pid: int
    started: int
    parent: int
    session: int


def lineage(pid: int) -> Lineage | None:
    """Return where a process comes from; None if it has ended."""
    fields = _stat_fields(pid)
    if fields is None or fields[_STATE] in _ENDED:
        return None
    return Lineage(pid, int(fields[_START]), int(fields[_PARENT]), int(fields[_SESSION]))


def exists(pid: int, started: int) -> bool:
    """Tell whether a process still has its PID, if only as a zombie."""
    found = _stat(pid)
    return found is not None and found[1] == started


def has_executed(pid: int, started: int) -> bool:
    """Tell whether a process exists, and has executed a program since it was forked."""
    fields = _stat_fields(pid)
    if fields is None or int(fields[_START]) != started:
        return False
    return not int(fields[_FLAGS]) & _FORKED_WITHOUT_EXEC


def start_time(pid: int) -> int | None:
    """Return the start time of a process in ticks since boot; None if it has ended."""
    found = _stat(pid)
    return None if found is None or found[0] in _ENDED else found[1]


def reap(pid: int, started: int) -> None:
    """Reap a process if it is a zombie and a child of this one.

    Monitors are children of the daemon only if it is the first process of a PID namespace (as on a
    host of the lab), which inherits all processes without a parent.
    """
    found = _stat(pid)
    if found is not None and found[0] in _ENDED and found[1] == started:
        with contextlib.suppress(ChildProcessError):
            os.waitpid(pid, os.WNOHANG)


def reap_orphans() -> None:
    """Reap ended processes of containers that this process has inherited.

    A container only ends when all processes in its PID namespace are reaped. A command that was run
    in it has a parent outside: the runtime, or after its end the first process of the namespace
    around, which may be this daemon. The daemon's own child processes are not in a PID namespace
    of their own, so this function does not take their exit codes.
    """
    if os.getpid() != 1:
        return
    for word in Path("/proc/1/task/1/children").read_text().split():
        found = _stat(int(word))
        if found is not None and found[0] in _ENDED and _depth(int(word)) > _depth(1):
            with contextlib.suppress(ChildProcessError):
                os.waitpid(int(word), os.WNOHANG)


def _depth(pid: int) -> int:
    """Return in how many PID namespaces, as far as this process can see, a process has a PID."""
    return len(_status(pid).get("NSpid", "").split())


def open_pidfd(pid: int, started: int) -> int | None:
    """Open a pidfd of exactly this process; None if it has ended."""
    descriptor = pidfd_of(pid)
    if descriptor is None:
        return None
    # The open descriptor keeps the PID from being used again. So if the start time is right after
    # opening, it is the right process.
    if start_time(pid) == started:
        return descriptor
    os.close(descriptor)
    return None


def pidfd_of(pid: int) -> int | None:
    """Open a pidfd of the process that has this PID now; None if there is none.

    The PID may belong to a thread now, for which the kernel has another error.
    """
    try:
        return linux.pidfd_open(pid)
    except OSError as error:
        if error.errno in _NO_PROCESS:
            return None
        raise


def send_signal(pid: int, started: int, number: int) -> bool:
    """Send a signal to exactly this process; return False if it has ended."""
    descriptor = open_pidfd(pid, started)
    if descriptor is None:
        return False
    try:
        linux.pidfd_send_signal(descriptor, number)
    except ProcessLookupError:
        return False
    finally:
        os.close(descriptor)
    return True


def find_by_argument(programs: Collection[str], argument: str) -> list[int]:
    """Return the PIDs of processes that run a program with `argument` on their command line.

    This reads all of /proc. So it is only used after a crash, if no file has the PID.
    """
    found = []
    for entry in os.listdir("/proc"):  # noqa: PTH208 -- names only, of a large directory
        if not entry.isdecimal():
            continue
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            words = Path(f"/proc/{entry}/cmdline").read_bytes().split(b"\0")
            name = words[0].rpartition(b"/")[2].decode(errors="replace")
            if name in programs and argument.encode() in words:
                found.append(int(entry))
    return found


def list_deleted_code(pid: int) -> frozenset[str]:
    """Return the paths of the programs and libraries of a process that were replaced or removed.

    Shared mappings and memory files, as just-in-time compilers use, are left out.
    """
    rows = (line.split(maxsplit=5) for line in _lines(pid, "maps") if line.endswith(_DELETED))
    return frozenset(
        path.removesuffix(_DELETED)
        for _range, mode, _offset, _device, _inode, path in rows
        if mode.endswith("xp") and not path.startswith("/memfd:")
    )


def is_in_cgroup(pid: int, name: str) -> bool:
    """Tell whether a process is in a cgroup with this name, in any hierarchy."""
    return any(line.rpartition("/")[2] == name for line in _lines(pid, "cgroup"))


def is_shared(path: str) -> bool:
    """Tell whether mounts below a path are passed on between mount namespaces.

    Raises:
        OSError: the path does not exist.
    """
    descriptor = os.open(path, os.O_PATH | os.O_CLOEXEC)
    try:
        facts = Path(f"/proc/self/fdinfo/{descriptor}").read_bytes().split()
    finally:
        os.close(descriptor)
    number = facts[facts.index(b"mnt_id:") + 1]
    lines = Path("/proc/self/mountinfo").read_bytes().split(b"\n")
    return any(line.startswith(number + b" ") and b" shared:" in line for line in lines)


def mount_names(pid: int) -> frozenset[bytes]:
    """Return the last parts of the paths at which a process has mounts.

    Raises:
        OSError: it has ended.
    """
    return frozenset(point.rpartition(b"/")[2] for point in _read_mount_points(str(pid)))


def list_mounts_below(directory: Path) -> list[Path]:
    """Return this process's mount points below a directory, relative to it and oldest first."""
    prefix = os.fsencode(directory.resolve()) + b"/"
    points = (point for point in _read_mount_points("self") if point.startswith(prefix))
    return [Path(os.fsdecode(point.removeprefix(prefix))) for point in points]


def _read_mount_points(process: str) -> list[bytes]:
    lines = Path(f"/proc/{process}/mountinfo").read_bytes().split(b"\n")
    points = (line.split(b" ")[4] for line in lines if line)
    # Spaces, line breaks and backslashes are written as octal numbers.
    return [point.decode("unicode_escape").encode("latin-1") for point in points]


def is_remote(path: str) -> bool:
    """Tell whether a path is on a network file system, without looking inside that."""
    mounts = _read_mount_types()
    return _is_remote(mounts, Path(path)) or _is_remote(mounts, Path(os.path.realpath(path)))


def _read_mount_types() -> dict[Path, str]:
    """Return the type of the top file system at each mount point."""
    lines = Path("/proc/self/mounts").read_text("utf-8", "surrogateescape").splitlines()
    fields = (line.split(" ") for line in lines)
    return {Path(_OCTAL.sub(lambda m: chr(int(m[1], 8)), row[1])): row[2] for row in fields}


def _is_remote(mounts: dict[Path, str], path: Path) -> bool:
    kind = next((mounts[above] for above in (path, *path.parents) if above in mounts), "")
    return _NETWORK.fullmatch(kind) is not None
