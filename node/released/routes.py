"""Released names of the API's routes. The lists of paths are derived from the route table."""

from __future__ import annotations

import re
from collections.abc import Mapping

from aiohttp import web

from engine.app import ROUTES
from engine.consistency.attempts import Kind
from engine.gate.route import Audience, Place
from engine.routes import build

JOIN_PATHS = frozenset(
    r.pattern for r in ROUTES if r.audience is Audience.ANYONE and r.pattern.startswith("/join/")
)
CLUSTER_READS = frozenset(r.pattern.split("/")[1] for r in ROUTES if r.consistency.is_linearized)
STALE_ROUTES = frozenset(route.pattern for route in ROUTES if not route.consistency.needs_quorum)
RELAYED_STALE_ROUTE = "/containers/{name}/json"
RELAYED = frozenset((r.method, r.pattern) for r in ROUTES if r.place is Place.TASK_NODE)


def kind_of(method: str, path: str, query: Mapping[str, str]) -> Kind | None:
    """Return the kind of a request for the leader; None if any manager can answer it."""
    for route in ROUTES:
        pattern = re.sub(
            r"\{\w+(?::([^}]*))?\}", lambda found: f"({found[1] or '[^/]+'})", route.path
        )
        if route.method == method.replace("HEAD", "GET") and re.fullmatch(pattern, path):
            is_stale = route.is_read and route.is_local and query.get("consistency") == "stale"
            return None if route.retry is None or is_stale else route.retry_for(query)
    return None


async def prune_build_cache(
    _request: web.Request | None = None, *, request: web.Request | None = None
) -> web.StreamResponse:
    """Prune the build cache. Two releases have different names for the parameter."""
    given = request if _request is None else _request
    if given is None:
        raise TypeError("prune_build_cache() needs a request")
    return await build.prune(given)
