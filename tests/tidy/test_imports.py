"""Every name that is imported exists, wherever the import stands.

mypy reads the product alone. What tests, benchmarks and the torture import is found only when they
run, and some of them run rarely.
"""

from __future__ import annotations

import ast
from functools import cache
from pathlib import Path

from tests.support.packages import PACKAGES, ROOT
from tests.tidy.syntax import find_parts
from tests.tidy.test_house import tracked


def file_of(module: str, importer: Path) -> Path | None:
    """Find a module of this repository: of a package, or beside a program that imports it."""
    first = module.partition(".")[0]
    in_house = first in PACKAGES or first == "tests"
    place = (ROOT if in_house else importer.parent) / module.replace(".", "/")
    candidates = (place.with_suffix(".py"), place / "__init__.py")
    return next((path for path in candidates if path.exists()), None)


@cache
def bound(path: Path) -> set[str] | None:
    """Return the names that a module has; None where only running it would tell."""
    names: set[str] = {"__doc__", "__file__", "__name__"}
    definitions = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)
    for node in find_parts(path.read_text(), ast.Name, ast.Import, ast.ImportFrom, *definitions):
        match node:
            case ast.Name():
                if isinstance(node.ctx, ast.Store):
                    names.add(node.id)
            case ast.FunctionDef(name="__getattr__") | ast.ImportFrom(names=[ast.alias(name="*")]):
                return None
            case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
                names.add(node.name)
            case ast.Import() | ast.ImportFrom():
                names |= {(one.asname or one.name).partition(".")[0] for one in node.names}
    return names


def test_what_is_imported_exists() -> None:
    """A name that moved is found by everybody who uses it."""
    missing = []
    for path in tracked("tests/*.py"):
        for node in find_parts(path.read_text(), ast.ImportFrom):
            if node.level or node.module is None:
                continue
            source = file_of(node.module, path)
            names = None if source is None else bound(source)
            if source is None or names is None:
                continue
            missing += [
                f"{path.relative_to(ROOT)}:{node.lineno}: {node.module} has no {one.name}"
                for one in node.names
                if one.name not in names and file_of(f"{node.module}.{one.name}", path) is None
            ]
    assert missing == []
