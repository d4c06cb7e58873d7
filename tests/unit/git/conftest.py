"""The cluster in memory with the teams of alice and bob."""

from tests.unit.access.conftest import world

__all__ = ["world"]
