"""The cluster with two teams, for the tests of image policies."""

from tests.unit.access.conftest import world

__all__ = ["world"]
