"""What would spoil `make deb`, which CI does not run, after a change of the libraries."""

from importlib.metadata import metadata, requires

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.support.packages import ROOT
from tools.bundle import find_license


def list_pinned():
    """Return the names of the libraries in the package."""
    lines = (ROOT / "packaging/constraints.txt").read_text().splitlines()
    return [canonicalize_name(line.partition("==")[0]) for line in lines if "==" in line]


def test_each_bundled_library_has_a_licence():
    """requests-unixsocket has only the file."""
    assert [name for name in list_pinned() if not find_license(metadata(name))] == []
    assert find_license(metadata("msgspec")) == "BSD-3-Clause"


def test_the_dependencies_of_each_bundled_library_are_pinned():
    """Apprise needs click, which Swarm itself does not import."""
    pinned = list_pinned()
    needed = {
        canonicalize_name(requirement.name)
        for name in ("swarm-orchestrator", *pinned)
        for requirement in map(Requirement, requires(name) or ())
        if not requirement.marker or requirement.marker.evaluate()
    }
    assert needed - set(pinned) == set()
