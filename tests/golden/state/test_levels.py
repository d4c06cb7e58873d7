"""What each feature level may store never changes, and all that is new names its level.

`level-N.json` lists the fields of each stored struct in their order, and the values of each
enumeration. SWARM_REWRITE=1 writes only the file of a level that has none yet.
"""

import json
import os
import re
from enum import Enum
from pathlib import Path
from typing import get_args, get_type_hints

import pytest

from manager.store.levels import types_in
from proto.levels import LEVELS
from proto.objects import FileVersion, Network, Object, ServiceSpec


def schema_at(level):
    """Describe the stored types without what later levels add."""
    later = {name for number in LEVELS if number > level for name in LEVELS[number].additions}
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


@pytest.mark.parametrize("level", LEVELS)
def test_a_level_stays_what_it_was(level):
    """If this fails, name the new field, value or struct in a new level of `proto/levels.py`."""
    path = Path(__file__).with_name(f"level-{level}.json")
    if os.environ.get("SWARM_REWRITE") == "1" and not path.exists():
        path.write_text(json.dumps(schema_at(level), indent=1, sort_keys=True) + "\n")
    assert schema_at(level) == json.loads(path.read_text())


def test_a_level_that_adds_to_what_workers_run_waits_for_them():
    """An older worker would start a container without its new setting."""
    sent = {kind.__name__ for kind in types_in(ServiceSpec | Network | FileVersion)}
    needed = 1
    for number, level in LEVELS.items():
        additions = set(level.additions) - set(level.unneeded_by_workers)
        if any(name.partition(".")[0] in sent for name in additions):
            needed = number
        assert needed <= level.worker_level_min <= number
