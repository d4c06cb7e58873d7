"""Reads the files that a service names in `env_file` and `label_file`. Pure."""

from __future__ import annotations

import re
from collections.abc import Mapping

from proto.errors import InvalidError
from proto.text import printable
from stack.report import LimitError
from stack.schema.values import Spot
from stack.variables.dotenv import read_dotenv
from stack.variables.envfile import env_lines
from stack.variables.interpolation import SecretVariableError, Variables

NAMES_SHOWN_MAX = 5
_BARE_NAME = re.compile(r"^[ \t]*(?:export[ \t]+)?([\w.-]+)[ \t\r]*$", re.MULTILINE)
# What Docker Compose would remove from a value or replace in it.
_COMPOSE_SYNTAX = re.compile(r"""^\s*["']| #|\$\{""")


def variables_in(
    text: str, path: str, variables: Variables, spot: Spot, *, is_raw: bool = False
) -> dict[str, str]:
    """Return the variables of an `env_file`.

    Values are literal, as for `docker stack deploy`. A file that is not valid in that syntax, such
    as one with `export`, is read in the syntax of Docker Compose.

    Args:
        text: the file's content.
        path: its name, for messages; these never contain a value.
        variables: where a name without a value gets its value.
        spot: where the service names the file.
        is_raw: whether the file is declared as literal, so that no warning is needed.

    Raises:
        InvalidError: the file is valid in neither syntax.
    """
    variables.add(len(text))
    spot.add_values(text.count("\n"))
    try:
        lines = env_lines(text, variables, path)
    except LimitError, SecretVariableError:
        raise
    except InvalidError:
        return read_dotenv(text, variables, path)
    found = dict(line.split("=", 1) for line in lines)
    names = [] if is_raw else [name for name in found if _COMPOSE_SYNTAX.search(found[name])]
    if names and spot.report is not None:
        more = " and others" if len(names) > NAMES_SHOWN_MAX else ""
        spot.note_difference(
            f"{path}: env_file keeps quotes, comments and ${{…}} as part of a value; "
            f"check {printable(', '.join(names[:NAMES_SHOWN_MAX]), 200)}{more}"
        )
    return found


def read_compose_variables(
    text: str, path: str, variables: Variables, spot: Spot, earlier: Mapping[str, str]
) -> dict[str, str]:
    """Read an `env_file` as Docker Compose does; values may also use the `earlier` variables."""
    variables.add(len(text))
    spot.add_values(text.count("\n"))
    found = read_dotenv(text, variables, path, earlier)
    names = (name for name in _BARE_NAME.findall(text) if name not in found)
    return found | {name: value for name in names if (value := variables.get(name)) is not None}


def labels_in(text: str, path: str, variables: Variables, spot: Spot) -> dict[str, str]:
    """Return the labels of a `label_file`, which has the syntax of `.env`."""
    variables.add(len(text))
    spot.add_values(text.count("\n"))
    return read_dotenv(text, variables, path)
