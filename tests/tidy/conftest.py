"""What holds for the tests of the text itself."""

from pathlib import Path

from tests.tidy.syntax import parts_of


def pytest_runtest_teardown(nextitem):
    """Drop the syntax trees at the end: a gigabyte of them would slow down all other tests."""
    if nextitem is None or not nextitem.path.is_relative_to(Path(__file__).parent):
        parts_of.cache_clear()
