"""What each feature level may store never changes, and all that is new names its level.

`level-N.json` lists the fields of each stored struct of a release in their order, and the values of
each enumeration. SWARM_REWRITE=1 writes the file of the previous level, if it has none yet.
"""

import json
import os
import re
from enum import Enum
from pathlib import Path
from typing import get_args, get_type_hints

import pytest

from manager.store.levels import types_in
from proto.levels import ADDITIONS, PREVIOUS_LEVEL
from proto.objects import FileVersion, Network, Object, ServiceSpec

SAFE_FOR_OLD_WORKERS = {"Ownership.is_fenced"}
"""The additions that an older worker may ignore, or of which the scheduler gives it no task."""


def describe_schema():
    """Describe the stored types without what the present level adds."""
    later = ADDITIONS
    found = {}
    for kind in types_in(Object):
        if issubclass(kind, Enum):
            members = {one.name: one.value for one in kind}
        else:
            hints = get_type_hints(kind)
            members = {name: plain(hints[name]) for name in kind.__struct_fields__}
        if kind.__name__ not in later:
            found[kind.__name__] = [
                f"{place} {name}: {value}"
                for place, (name, value) in enumerate(members.items())
                if f"{kind.__name__}.{name}" not in later
            ]
    return found


def plain(hint):
    """Write a type without modules, which may change, and alike in all versions of Python."""
    name = re.sub("Optional|Union", "", getattr(hint, "__name__", ""))
    parts = get_args(hint)
    return f"{name}[{', '.join(map(plain, parts))}]" if parts else name or repr(hint)


def read_schema(level):
    """Return the stored types of a release."""
    return json.loads(Path(__file__).with_name(f"level-{level}.json").read_text())


def test_all_that_is_new_is_an_addition():
    """If this fails, name the new field, value or struct in `ADDITIONS` of `proto/levels.py`."""
    path = Path(__file__).with_name(f"level-{PREVIOUS_LEVEL}.json")
    if os.environ.get("SWARM_REWRITE") == "1" and not path.exists():
        path.write_text(json.dumps(describe_schema(), indent=1, sort_keys=True) + "\n")
    assert describe_schema() == read_schema(PREVIOUS_LEVEL)


@pytest.mark.parametrize("level", [1, 3, 9, 13, 19])
def test_fields_of_each_release_keep_their_positions(level):
    """Rows are encoded by position, so a field that is no longer used has to stay."""
    present = describe_schema()
    for name, members in read_schema(level).items():
        assert set(members) <= set(present[name])


def test_workers_of_the_previous_release_can_ignore_the_additions():
    """Such a worker would start a container without its new setting."""
    sent = {kind.__name__ for kind in types_in(ServiceSpec | Network | FileVersion)}
    assert {name for name in ADDITIONS if name.partition(".")[0] in sent} == SAFE_FOR_OLD_WORKERS
