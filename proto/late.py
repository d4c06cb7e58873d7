"""Names code without loading it, so that mypy and the import contracts still check the name.

For one or two names, put an ordinary `import` into a function. A table of many writes:

    if TYPE_CHECKING:
        import cli.commands.clusters.ca
    else:
        cli = LateName("cli")

`cli.commands.clusters.ca.CA` then has its real type for mypy, and at run time only records its
path.
"""

from __future__ import annotations

import importlib
from collections.abc import Awaitable, Callable, Iterable
from typing import override


class LateName:
    """Stands for a package, and its attributes for the modules and names in it."""

    def __init__(self, path: str) -> None:
        """Begin with a dotted path."""
        self._path = path

    @override
    def __str__(self) -> str:
        """Return the path."""
        return self._path

    def __getattr__(self, name: str) -> LateName:
        """Extend the path."""
        if name.startswith("_"):
            raise AttributeError(name)
        return LateName(f"{self._path}.{name}")


def split_name(late: object) -> tuple[str, str]:
    """Return the module that a `LateName` is in, and its name there."""
    assert isinstance(late, LateName)
    module, _, name = str(late).rpartition(".")
    return module, name


def export_late(package: str, names: Iterable[object]) -> Callable[[str], object]:
    """Return the `__getattr__` of a package that imports these `LateName`s at their first use."""
    modules = {name: module for module, name in map(split_name, names)}

    def load(name: str) -> object:
        if name not in modules:
            raise AttributeError(f"module {package!r} has no attribute {name!r}")
        return getattr(importlib.import_module(modules[name]), name)

    return load


def call_late[**P, R](function: Callable[P, Awaitable[R]]) -> Callable[P, Awaitable[R]]:
    """Return a function that imports the one with this `LateName` at its first call."""
    module, name = split_name(function)

    async def call(*args: P.args, **kwargs: P.kwargs) -> R:
        loaded: Callable[P, Awaitable[R]] = getattr(importlib.import_module(module), name)
        return await loaded(*args, **kwargs)

    return call
