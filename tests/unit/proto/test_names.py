"""Names of objects, volumes and tasks."""

import pytest

from proto.errors import InvalidError
from proto.parsing.names import (
    check_own_network_name,
    check_volume_name,
    is_volume_name,
    parse_task_name,
    task_name,
)


def test_a_task_is_named_after_its_place():
    """The slot, or the node where a service has one task per node; the ID makes the name full."""
    assert task_name("web", 2, "n1") == "web.2"
    assert task_name("web", 2, "n1", "t1") == "web.2.t1"
    assert task_name("agent", 0, "n1", "t1") == "agent.n1.t1"


@pytest.mark.parametrize("parts", [("web", "2", ""), ("web", "n1", "t1"), ("web", "", "")])
def test_a_name_is_taken_apart_as_it_was_made(parts):
    """A text without dots is a service."""
    assert parts == parse_task_name(".".join(part for part in parts if part))


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("data", True),
        ("a1", True),
        ("A_b.c-d", True),
        ("a" * 255, True),
        ("a" * 256, False),
        ("a", True),
        ("", False),
        (".hidden", False),
        ("a/b", False),
        ("/etc", False),
        ("ab\n", False),
    ],
)
def test_names_of_volumes(name, expected):
    """A volume is a directory of its name."""
    assert expected is is_volume_name(name)
    if not expected:
        with pytest.raises(InvalidError, match=r"invalid volume name .*, use a bind mount"):
            check_volume_name(name)


@pytest.mark.parametrize("name", ["", " ", "a/b", "container:web", "a\nb", "a\0", "a" * 256])
def test_a_node_s_network_cannot_have_every_name(name):
    """What would not be found again, or not be printed, is refused."""
    check_own_network_name("Café 1, the 'second'")
    with pytest.raises(InvalidError):
        check_own_network_name(name)
