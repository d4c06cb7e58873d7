"""The releases, and how a test runs their code."""

import os
import subprocess
from unittest import mock

import pytest

from tests.support.packages import PACKAGES, ROOT

RELEASES = {
    "dd60347": 1,
    "7c2bdb07": 3,
    "69c3d727": 9,
    "de41b6a1": 13,
    "fa885199": 19,
    "de48d22e": 20,
}
"""The commit of each, oldest first, with its feature level."""
FIRST_RELEASE, *_, LAST_RELEASE = RELEASES
_FIRST_ENTRY_POINTS = {
    "cli": "from manager.cli.main import main\n",
    # The lab passes an option that this release lacks.
    "node": """\
import sys
from manager.daemon.main import main
if "--instance" in sys.argv:
    del sys.argv[(i := sys.argv.index("--instance")) : i + 2]
""",
}


def list_release_parameters(*older):
    """Return parameters for some commits and the last release, which `-k latest` selects."""
    return [*older, pytest.param(LAST_RELEASE, id="latest")]


def extract_release(commit, folder):
    """Write the packages of a commit to a folder, where today's programs find them; return that."""
    folder.mkdir(exist_ok=True)
    listed = subprocess.check_output(["git", "ls-tree", "--name-only", commit], cwd=ROOT, text=True)
    packages = [name for name in listed.split() if name in PACKAGES]
    archive = subprocess.check_output(["git", "archive", commit, *packages], cwd=ROOT)
    subprocess.run(["tar", "-x", "-C", folder], input=archive, check=True)
    if commit == FIRST_RELEASE:
        for package, source in _FIRST_ENTRY_POINTS.items():
            (folder / package).mkdir()
            (folder / package / "__init__.py").touch()
            (folder / package / "start.py").write_text(source)
    return folder


def using(code):
    """Let the daemons and clients that start meanwhile run the code in a folder."""
    needs_calls = not any((code / "proto").rglob("linux.py"))
    path = f"{code}:{ROOT}/tests/support/oldcalls" if needs_calls else str(code)
    return mock.patch.dict(os.environ, PYTHONPATH=path)


def prepare_downgrade(host):
    """Do what the package does before the last release starts again; the daemon is stopped."""
    host.exec(*host._daemon_command(["--prepare-downgrade"]))
