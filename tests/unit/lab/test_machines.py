"""What a lab of whole machines is made of is checked before anything is made."""

import pytest

from lab.machines import check_system, packages_in
from proto.errors import InvalidError


def test_a_tree_needs_an_ssh_server(tmp_path):
    """The message says how to make one."""
    with pytest.raises(InvalidError, match="debootstrap"):
        check_system(tmp_path)


def test_packages_are_named_by_files_and_directories(tmp_path):
    """Each is served once, and a path without one is refused."""
    for name in ("a.deb", "b.deb", "notes"):
        (tmp_path / name).touch()
    assert packages_in([tmp_path, tmp_path / "a.deb"]) == [tmp_path / "a.deb", tmp_path / "b.deb"]
    for name in ("notes", "c.deb"):
        with pytest.raises(InvalidError, match=name):
            packages_in([tmp_path / name])
