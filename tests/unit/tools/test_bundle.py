"""What would stop `make deb`, which CI does not run, after a change of the libraries."""

from importlib.metadata import metadata

from tests.support.packages import ROOT
from tools.bundle import find_license


def test_each_bundled_library_has_a_licence():
    """requests-unixsocket has only the file."""
    lines = (ROOT / "packaging/constraints.txt").read_text().splitlines()
    names = [line.partition("==")[0] for line in lines if "==" in line]
    assert [name for name in names if not find_license(metadata(name))] == []
    assert find_license(metadata("msgspec")) == "BSD-3-Clause"
