"""The released `proto.lazy`, which names exports by strings; see `proto.late.export_late`."""

from __future__ import annotations

import importlib
from collections.abc import Callable, Mapping, Sequence


def lazy_exports(package: str, modules: Mapping[str, Sequence[str]]) -> Callable[[str], object]:
    """Return the `__getattr__` function of a package (PEP 562).

    Args:
        package: the name of the package.
        modules: the exported names, by the name of the submodule that defines them.
    """
    sources = {name: module for module, names in modules.items() for name in names}

    def load(name: str) -> object:
        if name not in sources:
            raise AttributeError(f"module {package!r} has no attribute {name!r}")
        return getattr(importlib.import_module(f"{package}.{sources[name]}"), name)

    return load
