"""Adds declared routes to an application, and keeps it from starting with any other."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial

from aiohttp import web

from engine.gate.groups import VERSION_PREFIX, GroupResource, RouteGroup
from engine.gate.route import Route
from proto.errors import InvariantViolationError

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
            _add_route(app[DECLARED], app.router, route, prefix)


def add_groups(app: web.Application, groups: Sequence[RouteGroup]) -> None:
    """Serve routes that are loaded late. `add_routes` must have been called."""
    app.router.register_resource(GroupResource(groups, partial(_add_route, app[DECLARED])))


def list_declared(app: web.Application) -> list[Route]:
    """Return each route that an application serves once, which loads all groups."""
    late = [
        route
        for resource in app.router.resources()
        if isinstance(resource, GroupResource)
        for route in resource.list_declared()
    ]
    return list({id(route): route for route in (*late, *app[DECLARED].values())}.values())


def _add_route(
    declared: dict[web.AbstractRoute, Route], router: web.UrlDispatcher, route: Route, prefix: str
) -> None:
    for path in (route.path, *route.aliases):
        declared[router.add_route(route.method, prefix + path, route.handler)] = route


def _check_type(route: object) -> None:
    if not isinstance(route, Route):
        raise InvariantViolationError(f"{route!r} is not declared as a Route")


async def _check_declared(app: web.Application) -> None:
    for resource in app.router.resources():
        for served in () if isinstance(resource, GroupResource) else resource:
            if served not in app[DECLARED]:
                name = f"{served.method} {resource.canonical}"
                raise InvariantViolationError(f"{name} is not declared as a Route")
