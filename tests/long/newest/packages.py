"""Prints the packages that `tools/debian-testing` unpacks."""

import re
import tomllib
from pathlib import Path

ROOT = Path(__file__).parents[3]
_GROUPS = tomllib.loads((ROOT / "packaging/programs.toml").read_text())["packages"]
# firewalld would bring a Python that cannot run .venv, and Debian has no nvidia-container-toolkit.
_LEFT_OUT = {"firewalld", "nvidia-container-toolkit"}
PROGRAMS = {
    package: programs.split()
    for group in _GROUPS.values()
    for package, programs in group.items()
    if package not in _LEFT_OUT
}


def list_packages():
    """Return the packages of the host's programs, and those that Swarm's package asks for."""
    control = (ROOT / "packaging/debian/control").read_text()
    relations = ",".join(re.findall(r"(?m)^(?:Depends|Recommends):(.*(?:\n .*)*)", control))
    # Since Debian 13, `docker` is no longer in docker.io.
    named = {"coreutils", "docker-cli", *re.findall(r",\s*([a-z][\w.+-]*)", relations)}
    return sorted(named | PROGRAMS.keys())


if __name__ == "__main__":
    print(",".join(list_packages()))
