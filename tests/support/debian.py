"""Debian's Docker Engine, to be compared with and to run inside of."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

PACKAGES = ("docker.io", "containerd", "runc")


def engine_path(folder: Path) -> str:
    """Return a PATH with `dockerd` on it: the machine's, or one that is unpacked into a folder.

    Installing the package would start an engine.

    Raises:
        RuntimeError: there is none to be had.
    """
    path = f"{os.environ['PATH']}:/usr/sbin:/sbin"
    if shutil.which("dockerd", path=path):
        return path
    if not shutil.which("apt-get") or not shutil.which("dpkg-deb"):
        raise RuntimeError("there is no dockerd, and this is no Debian to get one from")
    got = subprocess.run(
        ["apt-get", "download", "-o", "APT::Sandbox::User=root", *PACKAGES],
        cwd=folder,
        capture_output=True,
        text=True,
        timeout=180,
        check=False,
    )
    if got.returncode:
        raise RuntimeError(f"Debian's docker.io cannot be had: {got.stderr.strip()[-200:]}")
    for package in folder.glob("*.deb"):
        subprocess.run(["dpkg-deb", "-x", package, folder / "root"], check=True, timeout=60)
        package.unlink()
    engine = folder / "root"
    return f"{engine}/usr/bin:{engine}/usr/sbin:{path}"
