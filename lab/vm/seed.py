"""Writes a host's seed: a tar archive that the VM unpacks into / at its first boot.

The archive is the VM's second disk. It has everything that differs between hosts and labs.
"""

from __future__ import annotations

import io
import tarfile
from collections.abc import Mapping
from pathlib import Path

from lab.switch import CLIENT_ADDRESS, PREFIX_BITS, hardware_address, ipv6_address


def settings(name: str, address: str, suite: str, hosts: str) -> dict[str, str]:
    """Return a host's configuration files by path. `hosts` is the text of /etc/hosts."""
    return {
        "etc/hostname": f"{name}\n",
        "etc/hosts": hosts,
        "etc/resolv.conf": f"nameserver {CLIENT_ADDRESS}\n",
        "etc/apt/sources.list": f"deb [trusted=yes] http://{CLIENT_ADDRESS}/{suite} ./\n",
        "etc/systemd/network/10-lab.network": (
            f"[Match]\nMACAddress={hardware_address(address)}\n\n"
            f"[Network]\nAddress={address}/{PREFIX_BITS}\nGateway={CLIENT_ADDRESS}\n"
            f"Address={ipv6_address(address)}/64\nGateway={ipv6_address(CLIENT_ADDRESS)}\n"
            f"DNS={CLIENT_ADDRESS}\nIPv6AcceptRA=no\n"
        ),
    }


def write_seed(target: Path, texts: Mapping[str, str], files: Mapping[str, Path]) -> None:
    """Write the archive. Both mappings have the path in the VM as their key."""
    target.touch(mode=0o600)
    with tarfile.open(target, "w") as tar:
        for name, text in texts.items():
            info = tarfile.TarInfo(name)
            info.size = len(text.encode())
            tar.addfile(info, io.BytesIO(text.encode()))
        for name, path in files.items():
            info, status = tarfile.TarInfo(name), path.stat()
            info.size, info.mode = status.st_size, status.st_mode & 0o644
            with path.open("rb") as file:
                tar.addfile(info, file)
