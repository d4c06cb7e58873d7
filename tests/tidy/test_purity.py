"""A module decides or acts; those that act are named in `tests/tidy/shells.toml`."""

from functools import cache

import pytest

from tests.support.packages import PACKAGES, ROOT
from tests.tidy.purity import SHELLS, impurities

GENERATED = "proto/v1"


@cache
def modules():
    """Return what each module of the product does that a pure one must not, by room and name."""
    return {
        (str(path.parent.relative_to(ROOT)), path.stem): impurities(path.read_text())
        for package in PACKAGES
        for path in sorted((ROOT / package).rglob("*.py"))
        if not path.is_relative_to(ROOT / GENERATED)
    }


def is_named(room, name):
    """Tell whether the list has the module, or its whole room."""
    names = SHELLS[room]["modules"].split() if room in SHELLS else []
    return names == ["*"] or name in names


def test_a_module_that_is_no_shell_is_pure():
    """It has no clock, no randomness, no sockets, no files, no logging and no `async`."""
    acting = [
        f"{room}/{name}.py uses {', '.join(found)}"
        for (room, name), found in modules().items()
        if found and not is_named(room, name)
    ]
    assert acting == [], (
        "these modules act on the world and are not in tests/tidy/shells.toml. A module "
        "that decides takes what it needs as arguments (now, rng, the text of a file) and leaves "
        "waiting to its caller. If the module is there to act, add its name there, to its room."
    )


def test_the_list_of_shells_names_only_shells():
    """A module that became pure is taken off the list, and then stays pure."""
    found = modules()
    idle = []
    for room, shells in SHELLS.items():
        assert shells["why"]
        for name in shells["modules"].split():
            acts = is_a_shell_in(room) if name == "*" else found.get((room, name))
            if not acts:
                idle.append(f"{room}/{name}")
    assert idle == [], "pure or gone: remove these names from tests/tidy/shells.toml"


def is_a_shell_in(room):
    """Tell whether any module of a room acts."""
    return any(uses for (place, _), uses in modules().items() if place == room)


@pytest.mark.parametrize(
    ("source", "found"),
    [
        ("import time\ntime.monotonic()", ["time.monotonic"]),
        ("from pathlib import Path", ["pathlib.Path"]),
        ("import os.path\nos.path.exists('x')", ["os.path"]),
        ("import random\nrng = random.Random(1)\nrandom.random()", ["random.random"]),
        ("async def wait(): ...", ["async"]),
        ("print('x')", ["print()"]),
        ("from http import HTTPStatus\nfrom urllib.parse import quote", []),
        ("if TYPE_CHECKING:\n    import asyncio\n    from pathlib import Path", []),
        ("class Store(Protocol):\n    async def read(self): ...", []),
    ],
)
def test_what_a_module_does_is_seen_in_its_syntax(source, found):
    """What acts is named; types, constants and what others have to do are not."""
    assert found == impurities(source)
