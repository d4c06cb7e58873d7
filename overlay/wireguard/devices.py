"""Creates, reads and changes WireGuard devices in the thread's network namespace. Blocking.

This does not use the program `wg`. It takes a private key only from a file, and Ubuntu's AppArmor
profile limits it to those in /etc/wireguard, where the key would be on a disk.
"""

from __future__ import annotations

import shutil
import socket
import subprocess
from typing import Literal

from overlay.gwbridge.links import has_link_kind
from overlay.kernel import rtnetlink as rt
from overlay.kernel.netlink import NetlinkSocket
from overlay.wireguard import messages
from overlay.wireguard.tunnel_config import DeviceChange, DeviceState
from proto.errors import RuntimeFailedError

PROGRAM = "wireguard-go"
_KIND = "wireguard"
_SECONDS_MAX = 30.0


def find_wireguard() -> Literal["kernel", "program"] | None:
    """Return what would give this machine a device; None if it cannot have one."""
    if has_link_kind(_KIND):
        return "kernel"
    return None if shutil.which(PROGRAM) is None else "program"


def create_device(route: NetlinkSocket, name: str) -> None:
    """Create a device, in the kernel if that has WireGuard.

    Raises:
        OSError, RuntimeFailedError: the kernel or the program refused.
    """
    if has_link_kind(_KIND):
        route.request(rt.create_link(_KIND, name))
        return
    try:
        done = subprocess.run(
            [PROGRAM, name],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=_SECONDS_MAX,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise RuntimeFailedError(f"cannot run {PROGRAM}: {error}") from error
    if done.returncode:
        raise RuntimeFailedError(f"{PROGRAM} failed: {done.stderr.strip()[-500:]}")


def read_device(name: str) -> DeviceState:
    """Return a device's key and peers.

    Raises:
        OSError, RuntimeFailedError: the kernel or the program refused.
    """
    if not _is_in_kernel(name):
        return messages.parse_program(_ask_program(name, "get=1\n\n"))
    with NetlinkSocket(messages.NETLINK_GENERIC) as kernel:
        return messages.parse_kernel(kernel.dump(messages.ask_kernel(_find_family(kernel), name)))


def change_device(name: str, change: DeviceChange) -> None:
    """Apply a change.

    Raises:
        OSError, RuntimeFailedError: the kernel or the program refused.
    """
    if not _is_in_kernel(name):
        _ask_program(name, messages.write_program(change))
        return
    with NetlinkSocket(messages.NETLINK_GENERIC) as kernel:
        for message in messages.write_kernel(_find_family(kernel), name, change):
            kernel.request(message)


def _is_in_kernel(name: str) -> bool:
    with NetlinkSocket() as route:
        (body,) = route.request(rt.get_link(name))
    return rt.parse_link(body).kind == _KIND


def _find_family(kernel: NetlinkSocket) -> int:
    (body,) = kernel.request(messages.ask_family())
    return messages.parse_family(body)


def _ask_program(name: str, request: str) -> str:
    """Return an answer of wireguard-go without its last line, which has the result."""
    with socket.socket(socket.AF_UNIX) as program:
        program.settimeout(_SECONDS_MAX)
        program.connect(f"/var/run/wireguard/{name}.sock")
        program.sendall(request.encode())
        program.shutdown(socket.SHUT_WR)
        with program.makefile() as file:
            answer, _, result = file.read().rpartition("errno=")
    if result.strip() != "0":
        # The text is not quoted, since it may have the private key.
        raise RuntimeFailedError(f"{PROGRAM} has refused a request for the device {name}")
    return answer
