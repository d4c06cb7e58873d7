"""Labs of whole machines, as the tests here use them."""

from __future__ import annotations

import contextlib
import functools
import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from lab.lab import Lab
from lab.processes import wait_for
from tests.support.labnames import own_name
from tests.support.mockregistry import MACHINE
from tests.support.packages import ROOT

SWARM = Path(sys.executable).with_name("swarm")
STACK = Path(__file__).with_name("stack.yml")
APT = "DEBIAN_FRONTEND=noninteractive apt-get -qy --no-install-recommends"
PYTHON = "/usr/lib/swarm/bin/python3 -I"
PAGE = "hello from swarm\n"


def run(*command: object, fails: bool = False, **more) -> str:
    """Run a command that has to succeed, or has to fail; return all that it printed."""
    done = subprocess.run(
        list(map(str, command)),
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
        timeout=3600,
        **{"cwd": ROOT, "input": "", **more},
    )
    # Ansible goes on with the other hosts, so the cause can be far from the end.
    causes = "\n".join(re.findall(r"^fatal: .*(?:\n .*){0,40}", done.stdout, re.MULTILINE))
    assert bool(done.returncode) == fails, f"{command}: {causes}\n{done.stdout[-6000:]}"
    return done.stdout


def eventually(condition, what: str) -> None:
    """Wait until a condition holds."""
    wait_for(condition, f"in vain: {what}", seconds=180, poll_seconds=0.5)


@functools.cache
def build_package() -> Path:
    """Build the package of the last commit, or take one from the directory SWARM_PACKAGES."""
    if built := os.environ.get("SWARM_PACKAGES"):
        (package,) = Path(built).absolute().glob(f"*_{MACHINE}.deb")
        return package
    return ROOT / run("tools/deb").splitlines()[-1]


def successor_of(package: Path, directory: Path) -> Path:
    """Make a package with a higher version, whose programs call their commit `next`."""
    tree = directory / "tree"
    directory.mkdir(exist_ok=True)
    run("dpkg-deb", "-R", package, tree)
    run("sed", "-i", "/^Version:/s/$/.1/", tree / "DEBIAN/control")
    next(tree.rglob("commit.txt")).write_text("next\n")
    run("dpkg-deb", "-Znone", "-b", tree, directory)
    shutil.rmtree(tree)
    return next(directory.glob("*.deb"))


class Machines:
    """A lab of whole machines, and the operator's machine with its directory `home`."""

    def __init__(self, lab: Lab, home: Path) -> None:
        self.lab = lab
        self.home = home
        self.environment = {**os.environ, "DOCKER_CONFIG": str(home / ".docker")}

    def on(self, host: str, script: str, **more) -> str:
        """Run a script in a host."""
        found = self.lab.host(host)
        return run(*found.enter(["sh", "-ec", script]), env=found.environment, **more)

    def outside(self, *command: object, **more) -> str:
        """Run a command on the operator's machine."""
        enter = (SWARM, "lab", "exec", "--name", self.lab.name, "outside", "--")
        return run(*enter, *command, env=self.environment, **more)

    def page(self, host: str) -> str:
        """Return what a host answers at the stack's published port."""
        return self.outside("timeout", 60, "busybox", "wget", "-qO-", f"http://{host}:8080/")

    def nodes(self, asked: str) -> list[tuple[str, str, bool]]:
        """List name and state of each node, and whether it is a manager with a vote."""
        rows = map(json.loads, self.on(asked, "swarm node ls --format json").splitlines())
        return sorted(
            (row["Hostname"], row["Status"], row["ManagerStatus"] in {"Leader", "Reachable"})
            for row in rows
        )

    def reboot(self, host: str) -> None:
        """Cut a host's power and start it again."""
        self.lab.kill(host)
        self.lab.start(host)

    def give_systemd(self, host: str) -> None:
        """Install systemd in a host, and boot with it."""
        self.on(host, f"{APT} update; {APT} install systemd-sysv dbus")
        self.reboot(host)
        assert self.lab.host(host).has_systemd


@contextlib.contextmanager
def whole_lab(name: str, home: Path, *options: object, suite="bookworm") -> Iterator[Machines]:
    """Make a lab of bare machines by `swarm lab up`, and end it afterwards."""
    tree = run("tools/system", suite).splitlines()[-1]
    lab = Lab(own_name(name))
    run(SWARM, "lab", "up", "--name", lab.name, "--root", tree, *options)
    try:
        yield Machines(lab, home)
    finally:
        lab.down()
