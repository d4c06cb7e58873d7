"""Every command of the tutorial and of the page on operations works as it is shown."""

import pytest

from lab.lab import Lab, known_names
from tests.docs.pages import follow, shell_in, steps_of
from tests.support import needs
from tests.support.labnames import own_name, remove_leftovers

pytestmark = pytest.mark.long


@pytest.mark.integration
@pytest.mark.parametrize("page", ["tutorial.md", "operations.md"])
@pytest.mark.capability("the tutorial; autolock, rotation, backup and restore")
def test_a_reader_can_follow(page, tmp_path):
    """In a checkout; `make machines` follows the tutorial from the installation of the package."""
    needs.root()
    remove_leftovers()
    name = own_name(page[:4])

    steps = [step for step in steps_of(page) if not step.command.startswith("apt-get")]
    assert len(steps) > 20
    try:
        follow(steps, shell_in(tmp_path), name)
    finally:
        if name in known_names():
            Lab(name).down()
