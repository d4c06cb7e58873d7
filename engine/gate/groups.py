"""Serves groups of routes, each of which is imported at the first request that may be for it.

aiohttp's routers still match the paths, one for each first segment that has been asked for.
"""

from __future__ import annotations

import importlib
import re
from collections.abc import Callable, Iterator, Sequence
from typing import Any, override

from aiohttp import web
from yarl import URL

from engine.gate.route import Route
from proto.late import split_name

VERSION_PREFIX = "/v{version:[0-9]{1,4}\\.[0-9]{1,4}}"
_ROOT = re.compile(r"(/v[0-9]{1,4}\.[0-9]{1,4}(?=/))?/([^/]*)")


def find_root(route: Route) -> str:
    """Return the first segment of a route's path."""
    return route.pattern.split("/")[1]


class RouteGroup:
    """The routes of one module, which is not loaded yet."""

    def __init__(self, routes: Sequence[Route], *roots: str) -> None:
        """Take the `LateName` of the module's table, and the first segments of its paths."""
        self._module, self._name = split_name(routes)
        self.roots = roots

    def load(self) -> Sequence[Route]:
        """Import the routes."""
        routes: Sequence[Route] = getattr(importlib.import_module(self._module), self._name)
        assert {*map(find_root, routes)} == {*self.roots}, f"wrong roots for {self._module}"
        return routes


def load_root(groups: Sequence[RouteGroup], root: str) -> Iterator[Route]:
    """Yield the routes whose paths begin with a segment, in the order of the groups."""
    for group in groups:
        if root in group.roots:
            yield from (route for route in group.load() if find_root(route) == root)


class GroupResource(web.AbstractResource):
    """All paths of some groups, each also below `/v1.NN`."""

    def __init__(
        self, groups: Sequence[RouteGroup], add: Callable[[web.UrlDispatcher, Route, str], None]
    ) -> None:
        """Load nothing yet; `add` puts a route into a router, below a prefix."""
        super().__init__()
        self._groups = groups
        self._add = add
        self._roots = dict.fromkeys(root for group in groups for root in group.roots)
        self._routers: dict[tuple[str, str], web.UrlDispatcher] = {}

    @override
    async def resolve(
        self, request: web.Request
    ) -> tuple[web.UrlMappingMatchInfo | None, set[str]]:
        parts = _ROOT.match(request.rel_url.path_safe)
        if parts is None or parts[2] not in self._roots:
            return None, set()
        router = self._load_router(VERSION_PREFIX if parts[1] else "", parts[2])
        match = await router.resolve(request)
        if match.http_exception is None:
            return match, set()
        if isinstance(match.http_exception, web.HTTPMethodNotAllowed):
            return None, match.http_exception.allowed_methods
        return None, set()

    def _load_router(self, prefix: str, root: str) -> web.UrlDispatcher:
        router = self._routers.get((prefix, root))
        if router is None:
            router = web.UrlDispatcher()
            for route in load_root(self._groups, root):
                self._add(router, route, prefix)
            self._routers[prefix, root] = router
        return router

    def list_declared(self) -> list[Route]:
        """Load and return all declarations."""
        return [route for group in self._groups for route in group.load()]

    @override
    def __iter__(self) -> Iterator[web.AbstractRoute]:
        for root in self._roots:
            for prefix in ("", VERSION_PREFIX):
                yield from self._load_router(prefix, root).routes()

    @override
    def __len__(self) -> int:
        return sum(1 for _ in self)

    @property
    @override
    def canonical(self) -> str:
        return "/"

    @override
    def url_for(self, **kwargs: str) -> URL:
        raise RuntimeError("groups of routes have no single URL")

    @override
    def add_prefix(self, prefix: str) -> None:
        raise RuntimeError("the API cannot be a sub-application")

    @override
    def get_info(self) -> Any:
        return {}

    @override
    def raw_match(self, path: str) -> bool:
        return False
