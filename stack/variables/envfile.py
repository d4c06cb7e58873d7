"""Reads files of environment variables, for `--env-file` and `env_file`. Pure."""

from __future__ import annotations

from collections.abc import Mapping

from proto.errors import InvalidError
from proto.text import WHITE_SPACE, lines_of


def env_lines(text: str, inherited: Mapping[str, str], path: str) -> list[str]:
    """Return the variables in a file's text, as `NAME=value`.

    A name without a value gets the value that the variable has in `inherited`, if any.
    """
    found = []
    for line in lines_of(text):
        stripped = line.lstrip(WHITE_SPACE)
        if not stripped or stripped.startswith("#"):
            continue
        name, separator, value = stripped.partition("=")
        if not name:
            raise InvalidError(f"invalid env file ({path}): no variable name on line '{line}'")
        if " " in name or "\t" in name:
            raise InvalidError(f"invalid env file ({path}): variable '{name}' contains whitespaces")
        if separator:
            found.append(f"{name}={value}")
        elif name in inherited:
            found.append(f"{name}={inherited[name]}")
    return found
