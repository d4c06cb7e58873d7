"""Finds and prints what a deployment of a stack would change. Pure."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Any

from proto.images.storenames import STORE_LABEL
from proto.text import quoted

HIDDEN = frozenset({"Data"})
"""Fields whose content is not printed, as it may be secret."""

_SETTINGS = frozenset({"Env", "Options", "environment", "options"})
_CREDENTIAL = re.compile(
    r"(?:pass|passwd|password|secret|token|_key|credentials)=|://[^/:@\s]{0,99}:[^/@\s]{1,999}@",
    re.IGNORECASE,
)
_FORCED = ("TaskTemplate", "ForceUpdate")
_REPLICAS = ("Mode", "Replicated", "Replicas")
_SET_WHEN_ZERO = frozenset({"Replicas", "Init", "StopGracePeriod", "Parallelism"})
"""Fields for which 0 or false is not the same as leaving them out."""

_IN_STORE = ("TaskTemplate", "ContainerSpec", "Labels", STORE_LABEL)
_UNSAID = (("TaskTemplate", "Runtime"), _FORCED, _IN_STORE)
"""Fields that managers add to a spec."""
_DEFAULTS: Mapping[tuple[str, ...], str] = {
    ("TaskTemplate", "ContainerSpec", "Isolation"): "default",
    ("EndpointSpec", "Mode"): "vip",
    **{(policy, "FailureAction"): "pause" for policy in ("UpdateConfig", "RollbackConfig")},
    **{(policy, "Order"): "stop-first" for policy in ("UpdateConfig", "RollbackConfig")},
}
"""Values that the API shows for fields that a spec leaves out."""

Path = tuple[str, ...]


class Unquoted(str):
    """A number with its unit, which is printed as it is."""

    __slots__ = ()


def changes_of(former: Mapping[str, Any], wanted: Mapping[str, Any]) -> dict[Path, tuple[Any, Any]]:
    """Return the fields that differ, with the old and the new value; None means a missing one."""
    before, after = dict(_fields(former)), dict(_fields(wanted))
    for side, spec in ((before, former), (after, wanted)):
        for unsaid in _UNSAID:
            side.pop(unsaid, None)
        for path, default in _DEFAULTS.items():
            if side.get(path) == default:
                del side[path]
        if "Replicated" in spec.get("Mode", ()):
            side.setdefault(_REPLICAS, 1)
    return {
        path: (before.get(path), after.get(path))
        for path in sorted(before.keys() | after.keys())
        if before.get(path) != after.get(path)
    }


def lines_of(changes: Mapping[Path, tuple[Any, Any]]) -> Iterator[str]:
    """Yield a line for each changed field."""
    for path, (before, after) in changes.items():
        name = ".".join(path)
        if path[-1] in HIDDEN:
            yield f"{name}: content changed"
        elif _may_be_secret(path, before) or _may_be_secret(path, after):
            verb = "added" if before is None else "removed" if after is None else "changed"
            yield f"{name}: {verb}"
        elif before is None:
            yield f"{name}: {_shown(after)} is added"
        elif after is None:
            yield f"{name}: {_shown(before)} is removed"
        else:
            yield f"{name}: {_shown(before)} becomes {_shown(after)}"


def _may_be_secret(path: Path, value: Any) -> bool:
    """Tell whether a value looks like a credential; plans end up in the logs of CI systems."""
    if not isinstance(value, str) or not _SETTINGS.intersection(path[:-1]):
        return False
    return _CREDENTIAL.search(f"{path[-1]}={value}") is not None


def _fields(value: Any, path: Path = ()) -> Iterator[tuple[Path, Any]]:
    """Yield the path and the value of each text and number in a body, except empty ones."""
    if isinstance(value, Mapping):
        for key, item in value.items():
            yield from _fields(item, (*path, str(key)))
    elif isinstance(value, list):
        names: Counter[str] = Counter()
        for i, item in enumerate(value):
            name = _name_of(item, i)
            names[name] += 1
            yield from _fields(item, (*path, name if names[name] == 1 else f"{name}#{names[name]}"))
    elif value or (value is not None and path[-1] in _SET_WHEN_ZERO):
        yield path, value


def _name_of(item: Any, number: int) -> str:
    """Return a name for an item of a list that does not change if other items are added."""
    if isinstance(item, Mapping):
        for key in ("Target", "TargetPort", "SecretName", "ConfigName", "Name"):
            if item.get(key):
                return str(item[key])
    text = str(item)
    return text.partition("=")[0] if "=" in text else str(number)


def _shown(value: Any) -> str:
    if isinstance(value, Unquoted):
        return value
    return quoted(value) if isinstance(value, str) else str(value).lower()
