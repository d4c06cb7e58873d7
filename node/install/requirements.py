"""Finds what the daemon needs and the machine lacks: programs, kernel features, Python modules.

A problem is fatal only if no container could run. Otherwise the daemon starts and logs a warning.
This module needs only the standard library, since it also explains why an import has failed.
"""

from __future__ import annotations

import errno
import importlib.util
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

MESH_KERNEL_MIN = (5, 16)
"""The routing mesh uses the egress hook of nftables, which came with this version."""
REINSTALL = "reinstall Swarm in its own virtual environment (pipx reinstall swarm-orchestrator)"

# Each has alternative programs, the Debian and Ubuntu package, and what fails without it.
_OPTIONAL_PROGRAMS = (
    (("nft",), "nftables", "containers have no networking"),
    (("skopeo",), "skopeo", "pulls with a signature policy or a SOCKS proxy fail"),
    (("docker-init", "tini-static", "catatonit"), "tini", "--init fails"),
    (("ps",), "procps", "docker top fails"),
)
_LINK_KINDS = {
    "bridge": "containers have no networking",
    "veth": "containers have no networking",
    "vxlan": "overlay networks and the routing mesh fail",
}
# Optional parts of Python, and dependencies that are loaded only when they are used.
_PYTHON_PARTS = ("_bz2", "_ctypes", "_lzma", "_ssl", "zlib")
_DEPENDENCIES = ("cronsim", "cryptography", "google.protobuf", "grpc", "h2", "immutables", "re2")
_EGRESS_TRIAL = (
    "add table netdev swarm-trial; add chain netdev swarm-trial sw_egress "
    '{ type filter hook egress device "lo" priority 0; }'
)
_TRIAL_SECONDS_MAX = 30


class Problem(NamedTuple):
    """Something that is missing, and what to do about it."""

    what: str
    remedy: str
    is_fatal: bool = False

    @property
    def text(self) -> str:
        """Both in one line."""
        return f"{self.what}; {self.remedy}"


def find_problems(runtimes: tuple[str, ...]) -> list[Problem]:
    """Check the machine for a daemon that may use one of some OCI runtimes. This blocks."""
    found = [*_python_problems(), *_kernel_problems(), *_program_problems(runtimes)]
    return [*found, mesh] if (mesh := mesh_problem()) else found


def link_problems(has_link_kind: Callable[[str], bool]) -> list[Problem]:
    """Check the kinds of network links, by a function that asks the kernel."""
    return [
        Problem(
            f"the kernel lacks {kind}, so {effect}",
            f"run modprobe {kind}, or boot your distribution's standard kernel",
        )
        for kind, effect in _LINK_KINDS.items()
        if not has_link_kind(kind)
    ]


def module_problem(name: str, reason: str) -> Problem:
    """Explain a module that cannot be imported."""
    if name.partition(".")[0] in sys.stdlib_module_names:
        what = f"the Python at {sys.executable} lacks the module {name} ({reason})"
        return Problem(what, "install Swarm with your distribution's python3", is_fatal=True)
    return Problem(f"cannot load the Python module {name} ({reason})", REINSTALL, is_fatal=True)


def mesh_problem() -> Problem | None:
    """Check that the kernel can run the routing mesh. This blocks."""
    release = os.uname().release
    # Some distributions have added the hook to an older kernel.
    if kernel_version(release) >= MESH_KERNEL_MIN or _has_egress_hook():
        return None
    return Problem(
        f"the routing mesh needs Linux 5.16 (the nftables egress hook), and this is {release}",
        "boot a newer kernel, or publish ports with mode=host",
    )


def kernel_version(release: str) -> tuple[int, ...]:
    """Return the major and minor version in a text such as `6.1.0-18-amd64`."""
    return tuple(map(int, re.findall(r"[0-9]+", release)[:2]))


def _has_egress_hook() -> bool:
    try:
        trial = subprocess.run(
            ["nft", "--check", _EGRESS_TRIAL],
            capture_output=True,
            check=False,
            timeout=_TRIAL_SECONDS_MAX,
        )
    except OSError, subprocess.TimeoutExpired:
        return False
    return trial.returncode == 0


def _python_problems() -> Iterator[Problem]:
    for name in (*_PYTHON_PARTS, *_DEPENDENCIES):
        try:
            is_found = importlib.util.find_spec(name) is not None
        except ModuleNotFoundError:  # Its parent is missing.
            is_found = False
        if not is_found:
            yield module_problem(name, "not installed")


def _kernel_problems() -> Iterator[Problem]:
    from proto.system import linux  # noqa: PLC0415 -- it cannot be loaded on other systems

    calls: tuple[tuple[str, Callable[[], int]], ...] = (
        ("pidfd_open", lambda: linux.pidfd_open(os.getpid())),
        ("memfd_create", lambda: linux.memfd_create("trial")),
    )
    for name, call in calls:
        try:
            os.close(call())
        except OSError as error:
            if error.errno not in {errno.ENOSYS, errno.EPERM}:
                raise
            yield Problem(
                f"the system call {name} is not available ({error.strerror})",
                "use Linux 5.16 and glibc 2.28 or newer, and no seccomp filter that blocks it",
                is_fatal=True,
            )
    for name, kind in (("mnt", "mount"), ("net", "network"), ("pid", "PID")):
        if not Path("/proc/self/ns", name).exists():
            yield Problem(
                f"the kernel has no {kind} namespaces, or /proc is not mounted",
                "boot your distribution's standard kernel",
                is_fatal=True,
            )


def _program_problems(runtimes: tuple[str, ...]) -> Iterator[Problem]:
    for names in (("conmon",), runtimes):
        if not any(map(shutil.which, names)):
            yield Problem(
                f"cannot run containers: {' or '.join(names)} is not installed",
                f"apt-get install {names[0]}",
                is_fatal=True,
            )
    for names, package, effect in _OPTIONAL_PROGRAMS:
        if not any(map(shutil.which, names)):
            what = f"{' or '.join(names)} is not installed, so {effect}"
            yield Problem(what, f"apt-get install {package}")
