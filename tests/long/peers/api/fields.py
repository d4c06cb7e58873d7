"""Flattens JSON into comparable fields. Null, empty and absent are three different things."""

import re
from fnmatch import fnmatchcase

ABSENT = "(absent)"
_VARYING = (
    (re.compile(r"\b[0-9a-f]{64}\b"), "ID"),
    (re.compile(r"\b[0-9a-z]{25}\b"), "ID"),
    (re.compile(r"\b[0-9a-f]{12}\b"), "ID"),
    (re.compile(r"\b[2-9]\d{3}-\d\d-\d\dT[\d:.]+(Z|[+-]\d\d:\d\d)"), "TIME"),
    (re.compile(r"\b(10|172)(\.\d+){3}\b"), "IP"),
    (re.compile(r"\b[0-9a-f]{2}(:[0-9a-f]{2}){5}\b"), "MAC"),
)
# What differs between any two engines. Only the type is compared, and whether the value is empty.
_ANY_VALUE = (
    *("*.Index", "*.PID", "*.Pid", "*.time", "*.timeNano", "*list.Created", "*history.Created"),
    *("*TLSInfo.*", "*JoinTokens.*", "*vxlanid_list", "*.Hostname", "*list.Status", "*Size"),
    *(
        "*Version",
        "version.*",
        "*.Mountpoint",
        "*Path",
        "*.SandboxKey",
        "*.SandboxID",
        "*.Source",
        "*Dir",
    ),
    *("info.ID", "info.NFd", "info.NGoroutines", "info.OperatingSystem", "info.Containers*"),
)
_KEYS = ("Name", "Type", "NetworkID", "Destination", "Target")


def fields_of(name, value, names):
    """Yield the path and the value of each member; IDs are replaced by `names`."""
    if isinstance(value, dict) and value:
        yield name, "object"
        for key, member in value.items():
            yield from fields_of(f"{name}.{_steady(key, names)}", member, names)
    elif isinstance(value, list) and value:
        yield name, "array"
        if not any(isinstance(item, dict | list) for item in value):
            yield f"{name}.items", _shown(name, sorted(_steady(str(v), names) for v in value))
            return
        for number, item in enumerate(value):
            yield from fields_of(f"{name}.{_key(item, names) or number}", item, names)
    else:
        yield name, _shown(name, _steady(value, names) if isinstance(value, str) else value)


def _shown(name, value):
    if value and any(fnmatchcase(name, pattern) for pattern in _ANY_VALUE):
        return f"some {type(value).__name__}"
    return repr(int(value) if isinstance(value, float) and value.is_integer() else value)


def _key(item, names):
    if isinstance(item, list):
        return item[0]
    if "Network" in item:
        return item["Network"]["Spec"]["Name"]
    return "/".join(_steady(item[key], names) for key in _KEYS if key in item)


def _steady(text, names):
    for identifier, name in names.items():
        text = text.replace(identifier, name)
    for pattern, replacement in _VARYING:
        text = pattern.sub(replacement, text)
    return text


def _is_compatible(theirs, ours):
    """Swarm may have further members, and an empty list or object in place of null."""
    has_more = theirs == ABSENT or (theirs, ours) == ("{}", "object")
    return theirs == ours or has_more or (theirs == "None" and ours in {"[]", "{}"})


def differences(theirs, ours):
    """Return the paths that differ, each with both values; none below another that differs."""
    found = {}
    for path in sorted(theirs.keys() | ours.keys()):
        values = theirs.get(path, ABSENT), ours.get(path, ABSENT)
        parents = (path[:at] for at, letter in enumerate(path) if letter == ".")
        if not _is_compatible(*values) and not any(parent in found for parent in parents):
            found[path] = values
    return found
