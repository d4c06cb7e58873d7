"""Keeps the released import paths in `moved.py` working. Our own code uses none of them.

The table is read only after Python has failed to find one of our modules or names.
"""

from __future__ import annotations

import importlib
import sys
from collections.abc import Callable
from importlib.machinery import ModuleSpec, SourceFileLoader
from types import CodeType, ModuleType
from typing import Any

# ruff: noqa: PLC0415 -- see above

_packages: set[str] = set()


def keep_released_paths(package: str) -> None:
    """Let the former modules of a top-level package be imported."""
    if not _packages:
        sys.meta_path.append(_AliasFinder())
    _packages.add(package)


def module_getattr(module: str) -> Callable[[str], Any]:
    """Return the `__getattr__` of a module that no longer defines some released names."""

    def find(name: str) -> Any:
        if not name.startswith("_"):
            from proto.moved import NAMES

            if path := NAMES.get(f"{module}.{name}"):
                source, _, attribute = path.rpartition(".")
                return getattr(importlib.import_module(source), attribute)
        raise AttributeError(f"module {module!r} has no attribute {name!r}")

    return find


def released_property(module: str, name: str) -> property:
    """Return a property of a class, for which the table names a function of the object."""

    def get(self: object) -> Any:
        return module_getattr(module)(name)(self)

    return property(get)


def find_present_path(name: str) -> str:
    """Return the present path of a module that has moved; "" for any other."""
    from proto.moved import MODULES

    former = name
    while former and former not in MODULES:
        former = former.rpartition(".")[0]
    return former and MODULES[former] + name.removeprefix(former)


class _AliasFinder:
    def find_spec(self, name: str, _path: object, _target: object = None) -> ModuleSpec | None:
        if name.partition(".")[0] not in _packages or not (present := find_present_path(name)):
            return None
        from importlib.util import find_spec

        if (spec := find_spec(present)) is None:
            return None
        is_package = spec.submodule_search_locations is not None
        return ModuleSpec(name, self, is_package=is_package)  # type: ignore[arg-type] # importlib.abc is slow to load

    def create_module(self, _spec: ModuleSpec) -> None:
        """Use an ordinary module."""

    def get_code(self, name: str) -> CodeType | None:
        """Return the present module's code, for `python -m` with a former path."""
        from importlib.util import find_spec

        spec = find_spec(find_present_path(name))
        assert spec is not None
        assert isinstance(spec.loader, SourceFileLoader)
        return spec.loader.get_code(spec.name)

    def exec_module(self, module: ModuleType) -> None:
        """Put the present module in its place.

        A package stays empty: with the present one's `__path__`, its modules would be loaded twice.
        """
        if not hasattr(module, "__path__"):
            name = module.__name__
            sys.modules[name] = importlib.import_module(find_present_path(name))
