"""Finds the value of the variable `COMPOSE_PROJECT_NAME`. Pure."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Sequence

from stack.document import read_document
from stack.report import Report
from stack.variables.interpolation import Variables, expand

PROJECT_NAME = "COMPOSE_PROJECT_NAME"
_MAY_HAVE_NAME = re.compile(r"\bname\b|\\[xuU\r\n]")
"""The word, or an escape that could spell it. The YAML parser takes long to load."""


def find_project_name(
    files: Sequence[tuple[str, str]], variables: Variables, directory: str
) -> str:
    """Return the variable itself, else the last `name` in the files, else that of the directory."""
    if PROJECT_NAME in set(variables) and variables[PROJECT_NAME]:
        return variables[PROJECT_NAME]
    for path, text in reversed(files):
        if not _MAY_HAVE_NAME.search(text):
            continue
        value = read_document(text, path, Report()).value
        if isinstance(value, dict) and (name := expand(str(value.get("name") or ""), variables)):
            return name
    return re.sub(r"[^a-z0-9_-]", "", posixpath.basename(directory).lower()).lstrip("_-")
