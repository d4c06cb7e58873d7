"""Reads `x-generate`, before the files are loaded. Pure.

Its names count as secret variables of the stack, whether or not the leader has made them yet. So a
first deployment reads the files and `.env` exactly as all later ones do.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Any

import msgspec

from proto.deployments.generated import Recipe
from proto.errors import InvalidError
from stack.document import read_document
from stack.report import Report
from stack.schema.values import Spot, mapping

GENERATE = "x-generate"
_NAME = re.compile(r"[_a-zA-Z][_a-zA-Z0-9]*")


def _read_recipe(value: Any, spot: Spot) -> Recipe:
    try:
        return msgspec.convert({} if value is None else value, Recipe)
    except msgspec.ValidationError as error:
        example = "such as {length: 32} or {bytes: 32, encoding: base64}"
        raise spot.wrong(f"must be a recipe, {example}: {error}") from None


def read_section(value: Any, spot: Spot) -> dict[str, Recipe]:
    """Return the recipes of one file."""
    recipes: dict[str, Recipe] = mapping(_read_recipe, names=_NAME)(value or {}, spot)
    return recipes


def find_recipes(files: Iterable[tuple[str, str]]) -> dict[str, Recipe]:
    """Return the valid recipes of some files, later ones last; a load reports the errors."""
    found: dict[str, Recipe] = {}
    for name, text in (file for file in files if GENERATE in file[1]):
        report = Report()
        try:
            document = read_document(text, name, report).value
            section = document.get(GENERATE) if isinstance(document, dict) else None
            found |= read_section(section, Spot({}, (GENERATE,), report))
        except InvalidError:
            continue
    return found
