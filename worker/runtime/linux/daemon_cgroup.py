"""Moves the processes that outlive the daemon out of the cgroup of its systemd unit.

conmon, the resolver and wireguard-go keep running across a restart of the daemon. In the unit's
cgroup, systemd would report each of them as a left-over process, count their memory as the
daemon's, and signal them on `systemctl kill`.

The running daemon moves them by name, and nothing else: another process may be a container's, which
the runtime is just moving to the cgroup with its limits. After the daemon has exited, the unit
moves whatever is left, which includes the helpers of an older version.

On a node with reserves (`node/reserves`), the helpers that serve traffic go to a protected cgroup,
and short-lived programs start in an unprotected one.

This module uses only the standard library, since it runs at each stop of the unit.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

CGROUP = "swarm/helpers"
DAEMON_CGROUP = "swarm.daemon"
SERVERS_CGROUP = "swarm.servers"
TOOLS_CGROUP = "swarm.tools"
_MOUNT_POINT = Path("/sys/fs/cgroup")
_SERVERS = frozenset({b"haproxy", b"wireguard-go"})
_PYTHON_SERVERS = (
    b"from resolver.process import main",
    b"from resolver.opener import main",
    b"node/standin/program.py",
)


def is_run_by_systemd() -> bool:
    """Tell whether systemd itself started this process, so that its cgroup is that of its unit."""
    return os.environ.get("SYSTEMD_EXEC_PID") == str(os.getpid())


def find_own_cgroup() -> Path:
    """Return the directory of this process's cgroup, on a machine with version 2."""
    lines = Path("/proc/self/cgroup").read_text().splitlines()
    paths = (line.removeprefix("0::/") for line in lines if line.startswith("0::/"))
    return _MOUNT_POINT / next(paths, "")


def has_own_cgroup() -> bool:
    """Tell whether this process's cgroup has only the daemon and what it has started."""
    return is_run_by_systemd() or find_own_cgroup() == _MOUNT_POINT / DAEMON_CGROUP


def build_tool_prefix() -> tuple[str, ...]:
    """Return the start of a command line that runs a program without the daemon's reserves.

    The process moves itself, so none of its children stays behind, and the daemon does not wait.
    """
    members = _MOUNT_POINT / TOOLS_CGROUP / "cgroup.procs"
    if not members.exists() or not has_own_cgroup():
        return ()
    return ("/bin/sh", "-c", 'echo 0 >"$0"; exec "$@"', str(members))


def unit_cgroups(memberships: str, mount_point: Path, *, is_unified: bool) -> dict[Path, Path]:
    """Return the cgroup of a service in each hierarchy that has one, by the hierarchy's root.

    Args:
        memberships: the text of /proc/PID/cgroup of one of its processes.
        mount_point: where the hierarchies are mounted.
        is_unified: whether the machine has only version 2.
    """
    found = {}
    for line in memberships.splitlines():
        # With Delegate=, systemd runs ExecStopPost= in this subgroup.
        _, controllers, path = line.removesuffix("/.control").split(":", 2)
        if path.endswith((".service", f"/{DAEMON_CGROUP}")) and not (is_unified and controllers):
            name = "" if is_unified else controllers.removeprefix("name=") or "unified"
            found[mount_point / name] = mount_point / name / path.lstrip("/")
    return found


def move_out(*, has_daemon_exited: bool = False) -> None:
    """Move the helpers in this process's unit to their own cgroup. This blocks for a moment.

    Raises:
        OSError: the kernel refuses.
    """
    is_unified = (_MOUNT_POINT / "cgroup.controllers").exists()
    memberships = Path("/proc/self/cgroup").read_text()
    for root, unit in unit_cgroups(memberships, _MOUNT_POINT, is_unified=is_unified).items():
        if not (unit / "cgroup.procs").exists():
            continue  # This hierarchy is not mounted.
        has_reserves = (root / SERVERS_CGROUP).exists()
        for pid, words in _list_host_processes(unit):
            if _is_server(words):
                _move(pid, root / (SERVERS_CGROUP if has_reserves else CGROUP))
            elif has_daemon_exited or words[0].rpartition(b"/")[2] == b"conmon":
                _move(pid, root / CGROUP)


def adopt_servers() -> None:
    """Move the servers that a daemon without reserves has started to the protected cgroup.

    Raises:
        OSError: the kernel refuses.
    """
    if (_MOUNT_POINT / CGROUP).exists():
        for pid, words in _list_host_processes(_MOUNT_POINT / CGROUP):
            if _is_server(words):
                _move(pid, _MOUNT_POINT / SERVERS_CGROUP)


def _is_server(words: list[bytes]) -> bool:
    line = b" ".join(words)
    return words[0].rpartition(b"/")[2] in _SERVERS or any(s in line for s in _PYTHON_SERVERS)


def _move(pid: int, cgroup: Path) -> None:
    cgroup.mkdir(parents=True, exist_ok=True)
    with contextlib.suppress(ProcessLookupError):
        (cgroup / "cgroup.procs").write_text(str(pid))


def _list_host_processes(cgroup: Path) -> Iterator[tuple[int, list[bytes]]]:
    """Yield the PID and command line of the other processes that are in no container."""
    own_namespace = Path("/proc/self/ns/pid").readlink()
    for pid in map(int, (cgroup / "cgroup.procs").read_text().split()):
        try:
            words = Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")
            is_outside = Path(f"/proc/{pid}/ns/pid").readlink() == own_namespace
        except FileNotFoundError, ProcessLookupError:
            continue
        if pid != os.getpid() and is_outside:
            yield pid, words
