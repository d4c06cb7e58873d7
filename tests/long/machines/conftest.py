"""Hosts with a Debian of their own, for what can only be tried where something is installed.

`make machines` runs these tests; they are no part of `make test`. The bare systems and what Swarm
depends on are fetched once and kept in `dist/systems`; hosts reach only the lab's mirror.
"""

import pytest

from tests.support import needs
from tests.support.labnames import remove_leftovers


@pytest.fixture(scope="session", autouse=True)
def _root():
    needs.root()
    remove_leftovers()


@pytest.fixture(params=["bookworm", "trixie"])
def suite(request):
    """A release of Debian."""
    return request.param
