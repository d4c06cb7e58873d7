"""Decides what a VM lab is made of: the release and package of each host, and the accelerator."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from pathlib import Path

import msgspec

from lab.state import NATIVE_ARCHITECTURE
from proto.errors import InvalidError, UnavailableError

SUITES = ("bookworm", "trixie")
ARCHITECTURES = (NATIVE_ARCHITECTURE, "arm64")
ACCELERATORS = ("auto", "kvm", "tcg")
MEMORY_MIB = 1536
_MEMORY_MIB_MIN = 512
_PACKAGE_NAME = re.compile(r"[a-z0-9][a-z0-9+.-]+")


class VmOptions(msgspec.Struct, frozen=True, kw_only=True):
    """What the user asked for.

    Attributes:
        suites: Debian releases, which are assigned to the hosts in turn.
        packages: Swarm's packages, one for each release and architecture; if none, they are built.
        accelerator: one of `ACCELERATORS`.
        is_installed: whether Swarm is installed. If not, its package is in each host's /root.
        downloads: names of Debian packages that the lab's mirror serves as well.
        memory_mib: the memory of each VM.
        architectures: Debian's names of architectures, which are assigned to the hosts in turn.
        disk_mib_per_second: the bandwidth of each VM's disk; 0 for no limit.
        has_dependencies: whether VMs without Swarm have all that its package needs.
    """

    suites: tuple[str, ...] = SUITES[:1]
    packages: tuple[Path, ...] = ()
    accelerator: str = "auto"
    is_installed: bool = True
    downloads: tuple[str, ...] = ()
    memory_mib: int = MEMORY_MIB
    architectures: tuple[str, ...] = ARCHITECTURES[:1]
    disk_mib_per_second: int = 0
    has_dependencies: bool = False

    def check(self) -> None:
        """Validate the options.

        Raises:
            InvalidError: a value is not allowed.
        """
        for suite in self.suites:
            if suite not in SUITES:
                raise InvalidError(f"unknown --suite {suite!r}; use {' or '.join(SUITES)}")
        for name in self.architectures:
            if name not in ARCHITECTURES:
                raise InvalidError(f"unknown --arch {name!r}; use {' or '.join(ARCHITECTURES)}")
            if name != NATIVE_ARCHITECTURE and self.accelerator == "kvm":
                raise InvalidError(f"KVM cannot run {name} VMs on x86-64; use --accel auto or tcg")
        if self.accelerator not in ACCELERATORS:
            raise InvalidError(f"unknown --accel {self.accelerator!r}; use auto, kvm or tcg")
        for name in self.downloads:
            if not _PACKAGE_NAME.fullmatch(name):
                raise InvalidError(f"--download takes the name of a Debian package, not {name!r}")
        if self.memory_mib < _MEMORY_MIB_MIN:
            raise InvalidError(f"a VM needs a --memory of at least {_MEMORY_MIB_MIN} (MiB)")

    def suite_of(self, index: int) -> str:
        """Return the release of the host with this index."""
        return self.suites[index % len(self.suites)]

    def architecture_of(self, index: int) -> str:
        """Return the architecture of the host with this index."""
        return self.architectures[index % len(self.architectures)]


def choose_accelerator(wanted: str, kvm_problem: str) -> str:
    """Return "kvm" or "tcg". `kvm_problem` says why KVM is unusable, and is empty if it works.

    Raises:
        UnavailableError: KVM was asked for and is unusable.
    """
    if wanted == "kvm" and kvm_problem:
        raise UnavailableError(
            f"KVM is not usable: {kvm_problem}; use --accel tcg, which is slower"
        )
    return "tcg" if wanted == "tcg" or kvm_problem else "kvm"


def match_packages(
    suites: Sequence[str], versions: Mapping[Path, str], architecture: str = NATIVE_ARCHITECTURE
) -> dict[str, Path]:
    """Return the package for each release. A version ends with ~RELEASE, or is for all releases.

    `versions` has the packages for `architecture`.

    Raises:
        InvalidError: a release has no package, or several.
    """
    chosen = {}
    for suite in suites:
        found = [path for path, version in versions.items() if version.endswith(f"~{suite}")]
        found = found or [path for path, version in versions.items() if "~" not in version]
        if not found:
            raise InvalidError(
                f"no --package was built for {suite} on {architecture}; "
                f"build one with: make deb SUITE={suite} ARCH={architecture}"
            )
        if len(found) > 1:
            names = ", ".join(path.name for path in found)
            raise InvalidError(f"several packages are for {suite}, pass only one: {names}")
        chosen[suite] = found[0]
    return chosen
