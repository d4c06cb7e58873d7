"""The generator of the web UI's types."""

from typing import Annotated, Any, Literal

import msgspec
import pytest

from proto.objects import NodeSpec
from tools.uitypes import format_object, select_objects


class WireFull(msgspec.Struct, rename="pascal"):
    """All members are written."""

    size: int | None = None
    modes: tuple[Literal["a", "b"], ...] = ()
    spec: Annotated[dict[str, Any], NodeSpec] = {}


class WireSparse(WireFull, omit_defaults=True):
    """Defaults are not written."""


@pytest.mark.parametrize(
    ("struct", "expected"),
    [
        (WireFull, 'Full { Size: number | null; Modes: ("a" | "b")[]; Spec: NodeSpec; }'),
        (WireSparse, 'Sparse { Size?: number; Modes?: ("a" | "b")[]; Spec?: NodeSpec; }'),
    ],
)
def test_a_member_is_optional_only_if_responses_omit_it(struct, expected):
    """An omitted None never arrives as null."""
    assert " ".join(format_object(struct).split()) == f"export interface {expected}"


def test_only_imported_types_and_their_parts_are_selected():
    """The order does not depend on that of sets."""
    assert [kind.__name__ for kind in select_objects(["Swarm"])] == ["_JoinTokens", "Swarm"]


def test_an_unknown_name_is_an_error():
    """A struct that is renamed does not silently vanish from the file."""
    with pytest.raises(SystemExit, match="does not have: Nothing"):
        select_objects(["Nothing", "Swarm"])
