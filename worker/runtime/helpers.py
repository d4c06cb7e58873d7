"""Moves the processes that outlive the daemon out of the cgroup of its systemd unit.

conmon, the resolver and wireguard-go keep running across a restart of the daemon. In the unit's
cgroup, systemd would report each of them as a left-over process, count their memory as the
daemon's, and signal them on `systemctl kill`.

The running daemon moves them by name, and nothing else: another process may be a container's, which
the runtime is just moving to the cgroup with its limits. After the daemon has exited, the unit
moves whatever is left, which includes the helpers of an older version.

This module uses only the standard library, since it runs at each stop of the unit.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

CGROUP = "swarm/helpers"
_MOUNT_POINT = Path("/sys/fs/cgroup")
_PROGRAMS = frozenset({b"conmon", b"haproxy", b"wireguard-go"})
_RESOLVER = b"from resolver.process import main"


def is_run_by_systemd() -> bool:
    """Tell whether systemd itself started this process, so that its cgroup is that of its unit."""
    return os.environ.get("SYSTEMD_EXEC_PID") == str(os.getpid())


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
        if path.endswith(".service") and not (is_unified and controllers):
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
        for pid in _helpers_in(unit, has_daemon_exited=has_daemon_exited):
            (root / CGROUP).mkdir(parents=True, exist_ok=True)
            with contextlib.suppress(ProcessLookupError):
                (root / CGROUP / "cgroup.procs").write_text(str(pid))


def _helpers_in(cgroup: Path, *, has_daemon_exited: bool) -> Iterator[int]:
    own_namespace = Path("/proc/self/ns/pid").readlink()
    for pid in map(int, (cgroup / "cgroup.procs").read_text().split()):
        try:
            words = Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")
            is_outside = Path(f"/proc/{pid}/ns/pid").readlink() == own_namespace
        except (FileNotFoundError, ProcessLookupError):
            continue
        is_named = words[0].rpartition(b"/")[2] in _PROGRAMS or _RESOLVER in b" ".join(words)
        if pid != os.getpid() and is_outside and (is_named or has_daemon_exited):
            yield pid
