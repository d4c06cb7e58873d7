"""Reads this machine's boot, and has it rebooted.

Only a daemon that systemd runs as a service of the machine asks that systemd. In a lab it asks the
lab. Any other, as one that a test or a developer has started, has no way to reboot anything.
"""

from __future__ import annotations

import asyncio
import os
import re
from collections.abc import Iterable
from pathlib import Path

from proto.errors import RuntimeFailedError
from proto.objects.reboots import Boot
from proto.system.machine import LAB_REBOOTS_VARIABLE, read_hostname
from proto.system.nesting import is_lxc
from proto.system.paths import path_exists
from proto.world import external
from worker.runtime.linux import procfs

_KERNELS, _KERNEL_PREFIX = Path("/boot"), "vmlinuz-"
_MARKER = Path("/run/reboot-required")
"""Source: Debian Policy, 9.12. On Debian, only unattended-upgrades creates it for a kernel."""


def find_newer_kernel(running: str, installed: Iterable[str]) -> str:
    """Return the newest installed release of the running kernel's flavour, if it is another."""

    def read_flavour(release: str) -> list[str]:
        return [part for part in release.split("-")[1:] if part[:1].isalpha()]

    def read_numbers(release: str) -> list[int]:
        return [int(digits) for digits in re.findall(r"[0-9]+", release)]

    same = (release for release in installed if read_flavour(release) == read_flavour(running))
    newest = max(running, running, *same, key=read_numbers)
    return "" if newest == running else newest


def _find_need() -> str:
    names = () if is_lxc() else (path.name for path in _KERNELS.glob(f"{_KERNEL_PREFIX}*"))
    if newer := find_newer_kernel(os.uname().release, (n[len(_KERNEL_PREFIX) :] for n in names)):
        return f"kernel {newer} is installed"
    return "an update asks for it" if path_exists(_MARKER) else ""


def _is_system_service() -> bool:
    """Source: systemd.exec(5), `$SYSTEMD_EXEC_PID`."""
    return os.getppid() == 1 and os.environ.get("SYSTEMD_EXEC_PID") == str(os.getpid())


@external
def read_boot() -> Boot:
    """Describe the present boot. A container may share the kernel's ID, but not its init."""
    return Boot(
        id=f"{procfs.boot_id()}.{procfs.start_time(1)}",
        need=_find_need(),
        is_rebootable=LAB_REBOOTS_VARIABLE in os.environ or _is_system_service(),
    )


@external
async def request_reboot() -> None:
    """Have the machine shut down in order, and boot again.

    Raises:
        RuntimeFailedError, OSError: the request was not taken.
    """
    if pipe := os.environ.get(LAB_REBOOTS_VARIABLE):
        with os.fdopen(os.open(pipe, os.O_WRONLY | os.O_NONBLOCK), "w") as lab:
            lab.write(f"{read_hostname()}\n")
        return
    if not _is_system_service():
        raise RuntimeFailedError("swarmd is not run by systemd")
    process = await asyncio.create_subprocess_exec(
        *("systemctl", "reboot"), stdin=asyncio.subprocess.DEVNULL, stderr=asyncio.subprocess.PIPE
    )
    _, errors = await process.communicate()
    if process.returncode and process.returncode > 0:  # The shutdown itself may end it by a signal.
        raise RuntimeFailedError(f"systemctl reboot: {errors.decode(errors='replace').strip()}")
