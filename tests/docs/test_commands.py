"""Every command of the tutorial and of the page on operations works as it is shown."""

import os
import subprocess

import pytest

from lab.host import path_inside
from lab.lab import Lab, known_names
from tests import needs
from tests.docs.pages import follow, steps_of
from tests.labnames import own_name, remove_leftovers


@pytest.mark.integration
@pytest.mark.parametrize("page", ["tutorial.md", "operations.md"])
def test_a_reader_can_follow(page, tmp_path):
    """In a checkout; `make machines` follows the tutorial from the installation of the package."""
    needs.root()
    remove_leftovers()
    name = own_name(page[:4])

    def run(line):
        return subprocess.run(
            ["sh", "-c", line],
            cwd=tmp_path,
            env={**os.environ, "PATH": path_inside(), "SHELL": "/bin/sh", "no_proxy": "*"},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=300,
            check=False,
        )

    steps = [step for step in steps_of(page) if not step.command.startswith("apt-get")]
    assert len(steps) > 20
    try:
        follow(steps, run, name)
    finally:
        if name in known_names():
            Lab(name).down()
