"""Reads the metadata of Python and npm packages. Pure."""

from __future__ import annotations

import re

from manager.scanning.formats.system import text_of
from manager.scanning.inventory import NPM, PYPI, Package, package
from proto.parsing.json_text import decode_json

_PYTHON_FIELD = re.compile(r"^(name|version)[ \t]*:(.*)", re.IGNORECASE | re.MULTILINE)


def python_metadata(data: bytes) -> list[Package]:
    """Read the beginning of `METADATA` or `PKG-INFO`."""
    pairs = _PYTHON_FIELD.findall(text_of(data).lstrip().partition("\n\n")[0])
    fields = {key.lower(): value for key, value in reversed(pairs)}
    if not fields.get("name", "").strip():
        raise ValueError("it has no package name")
    return [package(PYPI, fields["name"], fields.get("version", ""))]


def package_json(data: bytes, *, is_dependency: bool) -> list[Package]:
    """Read a `package.json`. Unless it is a dependency, it counts only if it can be published."""
    fields = decode_json(text_of(data), dict[str, object])
    name, version = fields.get("name"), fields.get("version")
    if not isinstance(name, str) or not name:
        return []
    if not is_dependency and (fields.get("private") or not isinstance(version, str)):
        return []
    return [package(NPM, name, version if isinstance(version, str) else "")]
