"""Compiles the daemon's modules for the Debian package, so that they need less memory.

    python3 -X no_debug_ranges -m node.install.bytecode [--standard-library]

Python keeps a second function for each one that has annotations. This bytecode has neither
the annotations of functions nor docstrings, and with the option `-X` no column numbers. Classes
keep their annotations, which define fields, and assertions and line numbers stay. The sources are
not changed, and work without this step. `--standard-library` is for a Python that only Swarm uses.
"""

from __future__ import annotations

import ast
import sys
from collections.abc import Iterable
from importlib.machinery import SourceFileLoader
from importlib.util import cache_from_source, find_spec
from pathlib import Path
from types import CodeType
from typing import Any, override

# None of them may read a function's annotations; `tests/unit/node/test_bytecode.py` checks that.
_PACKAGES = (
    *("disk", "engine", "gotext", "manager", "node", "nodeport", "overlay", "pki", "proto", "raft"),
    *("resolver", "scheduler", "worker"),
    *("aiohttp", "cryptography", "grpc", "immutables", "multidict", "structlog", "yarl"),
)
# These lose only their docstrings, as the standard library does.
_ANNOTATED_PACKAGES = ("attr", "google.protobuf", "msgspec", "typing_extensions")
_STANDARD_LIBRARY = "--standard-library"

type _Function = ast.FunctionDef | ast.AsyncFunctionDef


def _clear_docstring(block: ast.Module | ast.ClassDef | _Function) -> None:
    """Leave an empty text, since some libraries extend or format their docstrings."""
    if ast.get_docstring(block, clean=False) is not None:
        block.body[0] = ast.fix_missing_locations(
            ast.copy_location(ast.Expr(ast.Constant("")), block.body[0])
        )


def _clear_annotations(function: _Function) -> None:
    function.returns = None
    for argument in ast.iter_child_nodes(function.args):
        if isinstance(argument, ast.arg):
            argument.annotation = None


class _Loader(SourceFileLoader):
    keeps_annotations = False

    @override
    def source_to_code(self, data: Any, path: Any, *_: Any, **__: Any) -> CodeType:  # type: ignore[override]
        tree = ast.parse(data, path)
        if b"__doc__" not in data:  # A program may print it as its help.
            _clear_docstring(tree)
        self._strip(tree)
        return compile(tree, path, "exec", dont_inherit=True)

    def _strip(self, block: ast.AST) -> None:
        if isinstance(block, ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef):
            _clear_docstring(block)
            if not self.keeps_annotations and not isinstance(block, ast.ClassDef):
                _clear_annotations(block)
        for child in ast.iter_child_nodes(block):
            if isinstance(child, ast.stmt):
                self._strip(child)


def _list_sources(package: str) -> list[Path]:
    spec = find_spec(package)
    if spec is None or spec.origin is None:
        sys.exit(f"the Python package {package} is not installed")
    if spec.submodule_search_locations is None:
        return [Path(spec.origin)]
    return sorted(Path(spec.origin).parent.rglob("*.py"))


def _list_standard_packages() -> list[str]:
    """Leave out those that are built in, frozen, written in C or not installed."""
    specs = map(find_spec, sorted(sys.stdlib_module_names))
    return [spec.name for spec in specs if spec and isinstance(spec.loader, SourceFileLoader)]


def _compile_packages(packages: Iterable[str], *, keeps_annotations: bool = False) -> None:
    sys.dont_write_bytecode = False
    for package in packages:
        for path in map(str, _list_sources(package)):
            # A loader writes the bytecode that it does not find.
            Path(cache_from_source(path)).unlink(missing_ok=True)
            loader = _Loader(package, path)
            loader.keeps_annotations = keeps_annotations
            loader.get_code(package)


if __name__ == "__main__":
    _compile_packages(_PACKAGES)
    _compile_packages(_ANNOTATED_PACKAGES, keeps_annotations=True)
    if _STANDARD_LIBRARY in sys.argv:
        _compile_packages(_list_standard_packages(), keeps_annotations=True)
