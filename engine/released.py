"""Keeps the released names of path lists importable. The daemon itself uses none of them.

Their values are derived from the route table, which imports the modules that offer them; so they
are computed when somebody asks.
"""

from __future__ import annotations

import importlib
import re
from collections.abc import Callable, Mapping
from typing import Any


def _routes() -> tuple[Any, ...]:
    routes: tuple[Any, ...] = importlib.import_module("engine.app").ROUTES
    return routes


def _kind_of(method: str, path: str, query: Mapping[str, str]) -> object:
    """Return the kind of a request for the leader; None if any manager can answer it."""
    for route in _routes():
        pattern = re.sub(
            r"\{\w+(?::([^}]*))?\}", lambda found: f"({found[1] or '[^/]+'})", route.path
        )
        if route.method == method.replace("HEAD", "GET") and re.fullmatch(pattern, path):
            is_stale = route.is_read and route.is_local and query.get("consistency") == "stale"
            return None if route.retry is None or is_stale else route.retry_for(query)
    return None


def _patterns(has: Callable[[Any], bool]) -> frozenset[str]:
    return frozenset(route.pattern for route in _routes() if has(route))


_NAMES: Mapping[str, Callable[[], object]] = {
    "engine.attempts.kind_of": lambda: _kind_of,
    "engine.access.JOIN_PATHS": lambda: _patterns(lambda route: route.audience.name == "ANYONE"),
    "engine.middleware.CLUSTER_READS": lambda: frozenset(
        path.split("/")[1] for path in _patterns(lambda route: route.consistency.is_linearized)
    ),
    "engine.quorum.STALE_ROUTES": lambda: _patterns(
        lambda route: not route.consistency.needs_quorum
    ),
    "engine.quorum.RELAYED_STALE_ROUTE": lambda: "/containers/{name}/json",
    "engine.relaylistener.RELAYED": lambda: frozenset(
        (route.method, route.pattern) for route in _routes() if route.place.name == "TASK_NODE"
    ),
}


def module_getattr(module: str) -> Callable[[str], Any]:
    """Return the `__getattr__` of a module that has offered such names."""

    def getattr_(name: str) -> Any:
        make = _NAMES.get(f"{module}.{name}")
        if make is None:
            raise AttributeError(f"module {module!r} has no attribute {name!r}")
        return make()

    return getattr_
