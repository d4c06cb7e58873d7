"""Compiles the daemon's modules for the Debian package, so that they need less memory.

Python keeps a second function for each one that has annotations. This bytecode has neither
the annotations nor the docstrings of functions. Classes keep theirs, which define fields, and
assertions stay. The sources are not changed, and work without this step.
"""

from __future__ import annotations

import ast
import sys
from importlib.machinery import SourceFileLoader
from importlib.util import cache_from_source, find_spec
from pathlib import Path
from types import CodeType
from typing import Any, override

# None of them may read a function's annotations; `tests/unit/node/test_bytecode.py` checks that.
_PACKAGES = (
    *("disk", "engine", "manager", "node", "nodeport", "overlay", "pki", "proto", "raft"),
    *("scheduler", "worker", "aiohttp", "cryptography", "grpc", "structlog"),
)


def _strip_functions(block: ast.AST) -> None:
    if isinstance(block, ast.FunctionDef | ast.AsyncFunctionDef):
        block.returns = None
        for argument in ast.iter_child_nodes(block.args):
            if isinstance(argument, ast.arg):
                argument.annotation = None
        if ast.get_docstring(block, clean=False) is not None:
            block.body[0] = ast.copy_location(ast.Pass(), block.body[0])
    for child in ast.iter_child_nodes(block):
        if isinstance(child, ast.stmt):
            _strip_functions(child)


class _Loader(SourceFileLoader):
    @override
    def source_to_code(self, data: Any, path: Any, *_: Any, **__: Any) -> CodeType:  # type: ignore[override]
        tree = ast.parse(data, path)
        _strip_functions(tree)
        return compile(tree, path, "exec", dont_inherit=True)


def _list_sources(package: str) -> list[Path]:
    spec = find_spec(package)
    if spec is None or spec.origin is None:
        sys.exit(f"the Python package {package} is not installed")
    return sorted(Path(spec.origin).parent.rglob("*.py"))


def _compile_packages(packages: tuple[str, ...]) -> None:
    sys.dont_write_bytecode = False
    for package in packages:
        for path in map(str, _list_sources(package)):
            # A loader writes the bytecode that it does not find.
            Path(cache_from_source(path)).unlink(missing_ok=True)
            _Loader(package, path).get_code(package)


if __name__ == "__main__":
    _compile_packages(_PACKAGES)
