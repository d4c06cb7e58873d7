"""The last release, from which the tests upgrade."""

import subprocess

import pytest

from tests.support.packages import PACKAGES, ROOT

RELEASES = ("dd60347", "7c2bdb07", "69c3d727", "de41b6a1", "fa885199", "de48d22e")
LAST_RELEASE = RELEASES[-1]
LAST_RELEASE_LEVEL = 20
"""Its feature level, which may still be the present one."""


def list_release_parameters(*older):
    """Return parameters for some commits and the last release, which `-k latest` selects."""
    return [*older, pytest.param(LAST_RELEASE, id="latest")]


def extract_release(commit, folder):
    """Write the packages of a commit to a folder, and return that."""
    folder.mkdir(exist_ok=True)
    archive = subprocess.check_output(["git", "archive", commit, *PACKAGES], cwd=ROOT)
    subprocess.run(["tar", "-x", "-C", folder], input=archive, check=True)
    return folder
