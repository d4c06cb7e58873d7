"""Finds Swarm's Debian package for each release: among the user's files, or by building it."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path

from lab.machines import packages_in
from lab.processes import run
from lab.state import NATIVE_ARCHITECTURE
from lab.vm.disks import Release, build_step
from lab.vm.options import match_packages
from proto.errors import InvalidError, RuntimeFailedError
from worker.files import tree

CHECKOUT = Path(__file__).resolve().parents[2]
_NAME = "swarm-orchestrator"
_FIELDS = "${Package} ${Version} ${Architecture}"


def given_packages(
    suites: Sequence[str], paths: Sequence[Path], architecture: str = NATIVE_ARCHITECTURE
) -> dict[str, Path]:
    """Return the package for each release, from files and directories that the user named.

    Raises:
        InvalidError: a file is not Swarm's package, or a release has none or several.
    """
    versions = {}
    for path in packages_in(paths):
        try:
            fields = run(["dpkg-deb", "--show", f"--showformat={_FIELDS}", str(path)])
        except RuntimeFailedError as error:
            raise InvalidError(f"{path} is not a Debian package: {error.message}") from error
        name, version, built_for = fields.split(" ")
        if name != _NAME:
            raise InvalidError(f"--package takes {_NAME}, but {path} contains {name}")
        if built_for in {architecture, "all"}:
            versions[path] = version
    return match_packages(suites, versions, architecture)


def check_checkout(checkout: Path = CHECKOUT) -> None:
    """Check that a package can be built.

    Raises:
        InvalidError: this program does not run from a git checkout.
    """
    if not all((checkout / name).exists() for name in ("tools/deb", ".git")):
        raise InvalidError(
            "a VM lab needs Swarm's Debian package, and can build it only in a git checkout; "
            f"pass --package {_NAME}_VERSION.deb"
        )


def build_package(release: Release, say: Callable[[str], object]) -> Path:
    """Return the package of the checkout's last commit. Hold the release's lock.

    It is built once for each architecture, and each release keeps its own link to it.
    """
    commit = run(["git", "-C", str(CHECKOUT), "rev-parse", "--short=12", "HEAD"]).strip()
    built = release.directory / f"build-{commit}"
    if not built.exists():
        for older in release.directory.glob("build-*"):
            tree.remove(older)
        unfinished, architecture = release.directory / "build-unfinished", release.architecture
        if other := next(
            release.directory.parent.glob(f"*/{built.name}/*_{architecture}.deb"), None
        ):
            unfinished.mkdir()
            (unfinished / other.name).hardlink_to(other)
        else:
            say(f"Building the package of commit {commit} for {architecture}")
            command = [str(CHECKOUT / "tools/deb"), "", str(unfinished), architecture]
            build_step(f"build the package for {architecture}", command)
        unfinished.rename(built)
    return next(built.glob("*.deb"))
