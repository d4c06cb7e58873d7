"""Reads the short form of a service's volumes, `source:/target:ro`. Pure.

Source: docker/cli `cli/compose/loader/volume.go`.
"""

from __future__ import annotations

import posixpath
from typing import Any

from proto.errors import InvalidError
from proto.text import quoted

_PROPAGATIONS = frozenset({"rprivate", "private", "rshared", "shared", "rslave", "slave"})
_SHORTEST = 3


def parse_volume(text: str) -> dict[str, Any]:
    """Read a volume in the short form; unknown options are ignored.

    Raises:
        InvalidError: the text is empty, has an empty part, or has too many parts.
    """
    if not text:
        raise InvalidError("is empty")
    if len(text) < _SHORTEST:
        return {"type": "volume", "target": text}
    parts = _parts(text)
    if not all(parts):
        raise InvalidError(f"{quoted(text)} has an empty part between colons")
    if len(parts) > 3:  # noqa: PLR2004 -- source, target, options
        raise InvalidError(f"{quoted(text)} has too many colons")
    if len(parts) == 1:
        return {"type": "volume", "target": parts[0]}
    source, target, *options = parts
    kind = "bind" if is_path(source) else "volume"
    volume: dict[str, Any] = {"type": kind, "source": source, "target": target}
    for option in ",".join(options).split(","):
        if option in {"ro", "rw"}:
            volume["read_only"] = option == "ro"
        elif option == "nocopy":
            volume["volume"] = {"nocopy": True}
        elif option in _PROPAGATIONS:
            volume["bind"] = {"propagation": option}
    return {key: value for key, value in volume.items() if value is not False}


def ignored_options(text: str) -> list[str]:
    """Return the options in a volume's short form that have no effect, such as `z`."""
    options = ",".join(_parts(text)[2:3]).split(",")
    return [
        option for option in options if option not in {"", "ro", "rw", "nocopy", *_PROPAGATIONS}
    ]


def _parts(text: str) -> list[str]:
    """Split a text at colons, except after a single letter, which is a drive of Windows."""
    parts = [""]
    for letter in text:
        if letter == ":" and not (len(parts[-1]) == 1 and parts[-1].isalpha()):
            parts.append("")
        else:
            parts[-1] += letter
    return parts


def is_path(source: str) -> bool:
    """Tell whether a source is a path on the node, and not the name of a volume."""
    return source[0] in "./~" or _is_of_windows(source)


def _is_of_windows(path: str) -> bool:
    return path.startswith("\\\\") or (path[:1].isalpha() and path[1:2] == ":")


def is_relative(path: str) -> bool:
    """Tell whether a path is relative to the directory of its compose file."""
    return not path.startswith(("/", "~")) and not _is_of_windows(path)


def absolute(path: str, directory: str, home: str) -> str:
    """Return the absolute path for one relative to a directory or to the home directory (`~`)."""
    if path.startswith("~"):
        path = home + path[1:]
    if path.startswith("/") or _is_of_windows(path):
        return path
    return posixpath.normpath(posixpath.join(directory, path))
