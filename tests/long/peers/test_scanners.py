"""The scanner agrees with syft and osv-scanner, and orders versions as dpkg and rpm do."""

import itertools
import random
import shutil
import subprocess

import pytest

from manager.scanning.versions import debian_key, rpm_key
from tests.long.peers import scanners
from tests.support import needs


def needing(*programs):
    """Skip a test without some programs that `make setup` does not install."""
    missing = [name for name in programs if shutil.which(name) is None]
    return pytest.mark.skipif(bool(missing), reason=f"install {' and '.join(missing)}")


@pytest.fixture(scope="module")
def compared(tmp_path_factory):
    """See `scanners.compare`."""
    needs.root()
    return scanners.compare(tmp_path_factory.mktemp("scan"), 3000)


@needing("micromamba", "mmdebstrap", "time")
def test_the_inventory_equals_that_of_syft(compared):
    """The image is a real Debian with Python packages from both apt and pip."""
    assert compared["packages"]["deb"] > 100
    assert compared["packages"]["pypi"] > 30
    assert (compared["packages_only_ours"], compared["packages_only_syft"]) == ([], [])


@needing("micromamba", "mmdebstrap", "time")
def test_findings_equal_those_of_osv_scanner(compared):
    """The advisories name source packages, and their bounds have epochs and tildes.

    `scanners.compare` counts the two intended differences separately.
    """
    assert 1000 <= compared["advisories_in_common"] <= compared["advisories"] - 1000
    assert (compared["findings_only_ours"], compared["findings_only_osv_scanner"]) == ([], [])


def neighbouring_pairs(key, marks):
    """Return the neighbours among sorted random versions, and whether their keys are equal."""
    rng, pieces = random.Random(1), ["0", "1", "01", "2", "10", "a", "rc", "Z", *marks]

    def part():
        return rng.choice("012") + "".join(rng.choices(pieces, k=rng.randrange(4)))

    found = {f"{rng.choice(['', '', '0:', '1:', '10:'])}{part()}-{part()}" for _ in range(2000)}
    ordered = sorted(sorted(found), key=key)
    return [(a, b, key(a) == key(b)) for a, b in itertools.pairwise(ordered)]


@needing("dpkg")
def test_debian_versions_sort_as_in_dpkg():
    """If all neighbours are in order, so are all pairs."""
    wrong = [
        (a, b)
        for a, b, is_equal in neighbouring_pairs(debian_key, ".+~")
        if subprocess.call(["dpkg", "--compare-versions", a, "eq" if is_equal else "lt", b])
    ]
    assert wrong == []


@needing("rpm")
def test_rpm_versions_sort_as_in_rpm():
    """If all neighbours are in order, so are all pairs."""
    pairs = neighbouring_pairs(rpm_key, "._+~^")
    macros = (f"--eval=%{{lua:print(rpm.vercmp('{a}', '{b}'))}}" for a, b, _ in pairs)
    signs = subprocess.check_output(["rpm", *macros], text=True).split()
    wrong = [
        (a, b)
        for (a, b, is_equal), sign in zip(pairs, signs, strict=True)
        if sign != ("0" if is_equal else "-1")
    ]
    assert wrong == []
