"""Makes and removes the control groups of a lab, which the kernel keeps when a host ends."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence
from pathlib import Path

from worker.files import tree
from worker.runtime.linux import cgroups

CGROUP_ROOT = Path("/sys/fs/cgroup")
CGROUP_PREFIX = "swarm-lab-"


def hierarchies() -> list[Path]:
    """Return the root directories of all hierarchies. Version 2 of control groups has one."""
    if (CGROUP_ROOT / "cgroup.procs").exists():
        return [CGROUP_ROOT]
    return [path for path in CGROUP_ROOT.iterdir() if path.is_dir() and not path.is_symlink()]


def make_cgroup(path: str) -> list[Path]:
    """Make a control group in every hierarchy; return its directories."""
    made = [one / path.lstrip("/") for one in hierarchies()]
    for group in made:
        if group.is_dir():
            continue
        group.mkdir()
        # In version 1 a group takes no process before it has processors and memory.
        for name in ("cpuset.cpus", "cpuset.mems") if (group / "tasks").exists() else ():
            if (group / name).exists():
                (group / name).write_text((group.parent / name).read_text())
    return made


def joining(groups: Sequence[Path], command: Sequence[str]) -> list[str]:
    """Return the command line that runs `command` as a member of control groups."""
    moves = "".join(f"echo 0 >{shlex.quote(str(group))}/cgroup.procs; " for group in groups)
    return ["sh", "-ec", f'{moves}exec "$@"', "join", *command]


def remove_cgroup(parent: str) -> bool:
    """Remove a control group and its children from every hierarchy.

    Returns:
        False if the kernel still uses one of them; try again later.
    """
    is_gone = True
    for hierarchy in hierarchies():
        top = hierarchy / parent.lstrip("/")
        if not top.is_dir():
            continue
        try:
            tree.remove_directories(top)
        except OSError:
            is_gone = False
    return is_gone


def thaw(parent: str) -> None:
    """Let the paused containers of a host go on: with version 1, even SIGKILL waits for that."""
    for group in (CGROUP_ROOT / "freezer").glob(f"{parent.lstrip('/')}/*/"):
        cgroups.thaw(cgroups.detect(), f"{parent}/{group.name}")


def named(prefix: str) -> Iterator[str]:
    """Return the names of the top-level control groups that begin with a prefix."""
    names = {path.name for root in hierarchies() for path in root.glob(f"{prefix}*")}
    return iter(sorted(names))


def remove_stale_cgroups() -> None:
    """Remove the control groups of hosts whose program ended without a call of `Host.stop`.

    The names of these groups end with the process ID of that program. Those of a lab that
    `swarm lab up` made do not.
    """
    for name in named(CGROUP_PREFIX):
        owner = name.rpartition("-")[2]
        if owner.isdigit() and not Path(f"/proc/{owner}").exists():
            remove_cgroup(f"/{name}")
