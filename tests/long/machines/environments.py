"""Programs from conda-forge, installations by pipx, and lab hosts that run them."""

from __future__ import annotations

import contextlib
import fcntl
import os
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from lab.host import HOST_ADDRESS, Host
from lab.image import make_rootfs_tar
from tests.long.machines.whole import run
from tests.support.packages import ROOT

PYTHON_VERSION = (ROOT / ".python-version").read_text().strip()


def conda_program(name: str, version: str = "", package: str = "") -> Path:
    """Return a program from conda-forge, which is fetched once into `dist/conda`."""
    prefix = ROOT / "dist/conda" / f"{name}{version}"
    prefix.parent.mkdir(parents=True, exist_ok=True)
    with Path(f"{prefix}.lock").open("w") as lock:  # Tests in other processes may want it too.
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (prefix / "bin" / name).exists():
            wanted = (package or name) + (f"={version}" if version else "")
            run("micromamba", "create", "-qy", "-p", prefix, "-c", "conda-forge", wanted)
    return prefix / "bin" / name


def pipx_install(source: object, python: object, home: Path) -> Path:
    """Install Swarm below `home`, as the README does; return the directory with its programs."""
    tool = ROOT / "dist/pipx-tool"
    if not (tool / "bin/pipx").exists():
        run(sys.executable, "-m", "venv", tool)
        run(tool / "bin/pip", "install", "--quiet", "pipx")
    places = {"PIPX_BIN_DIR": str(home / "bin"), "PIPX_MAN_DIR": str(home / "man")}
    environment = os.environ | places | {"PIPX_HOME": str(home)}
    run(tool / "bin/pipx", "install", "--python", python, source, env=environment, cwd="/")
    return home / "bin"


class InstalledHost(Host):
    """A host of namespaces whose `swarm` and `swarmd` are those of an installation."""

    programs = Path(sys.executable).parent

    @property
    def environment(self) -> dict[str, str]:
        """The usual one, with the installation first on the PATH."""
        usual = super().environment
        return usual | {"PATH": f"{self.programs}:{usual['PATH']}"}

    def sh(self, script: str) -> str:
        """Run a script in the host."""
        return self.exec("sh", "-ec", script, timeout=600).stdout

    def page(self, port: int, *options: str) -> str:
        """Return what a client outside gets from a port; "" after an error."""
        curl = f'curl -sf -m 5 --noproxy "*" "$@" http://{HOST_ADDRESS}:{port}/ || true'
        return run(*self.enter_client(["sh", "-c", curl, "sh", *options]))


@contextlib.contextmanager
def manager_of(programs: Path = InstalledHost.programs) -> Iterator[InstalledHost]:
    """Run a swarm of one node, which has the image `web:1`."""
    host = InstalledHost("installed", Path(tempfile.mkdtemp(prefix="swi-")))
    host.programs = programs
    try:
        host.start()
        host.start_daemon()
        make_rootfs_tar(host.root / "web.tar")
        host.sh(f"swarm init --advertise-addr {HOST_ADDRESS}")
        host.sh(f"swarm image import {host.root}/web.tar web:1")
        yield host
    finally:
        host.stop()
