"""Adds declared routes to an application, and keeps it from starting with any other."""

from __future__ import annotations

from collections.abc import Iterable

from aiohttp import web

from engine.gate.route import Route
from proto.errors import InvariantViolationError

VERSION_PREFIX = "/v{version:[0-9]{1,4}\\.[0-9]{1,4}}"
DECLARED: web.AppKey[dict[web.AbstractRoute, Route]] = web.AppKey("declared")


def add_routes(app: web.Application, routes: Iterable[Route], *, has_versions: bool = True) -> None:
    """Serve routes, each also below `/v1.NN` unless `has_versions` is false.

    Raises:
        InvariantViolationError: an entry is no declaration.
    """
    if DECLARED not in app:
        app[DECLARED] = {}
        app.on_startup.append(_check_declared)
    for route in routes:
        _check_type(route)
        for prefix in ("", VERSION_PREFIX) if has_versions else ("",):
            for path in (route.path, *route.aliases):
                added = app.router.add_route(route.method, prefix + path, route.handler)
                app[DECLARED][added] = route


def _check_type(route: object) -> None:
    if not isinstance(route, Route):
        raise InvariantViolationError(f"{route!r} is not declared as a Route")


async def _check_declared(app: web.Application) -> None:
    for served in app.router.routes():
        if served not in app[DECLARED]:
            path = "" if served.resource is None else served.resource.canonical
            raise InvariantViolationError(f"{served.method} {path} is not declared as a Route")
