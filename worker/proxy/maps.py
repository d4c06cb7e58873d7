"""The contents of the maps in which HAProxy looks up routes and their options. Pure.

Maps can be changed in a running process, and a lookup costs the same for any number of routes.
`rules.py` reads them.

    hosts    HOST or *.DOMAIN              ENTRY, or paths:HOST if the host has routes with paths
    paths    HOST/PATH/                    ENTRY
    guards   HOST/path/ in lower case      the length of the path, for routes that restrict access
    allowed  LIST:DIGITS:PREFIX            1, for each prefix of the clients' addresses in hex
    turns    BACKEND                       the number of its turns, if the route uses its pool
             BACKEND:NUMBER                a turn; see `pools.plan_turns`

An ENTRY is the name of a backend. For a route with a path or options, it has these fields too:

    BACKEND:TIMEOUT:PATH:LIST:RATE:PERIOD:FLAGS
"""

from __future__ import annotations

import functools
import ipaddress
from collections.abc import Mapping

from proto.routing.proxy import ProxyRoute
from proto.routing.routes import RouteOptions
from worker.proxy import pools
from worker.proxy.target import Target, digest_of, needs_login

HOSTS, PATHS, GUARDS, ALLOWED = "hosts.map", "paths.map", "guards.map", "allowed.map"
TURNS = "turns.map"
NAMES = (TURNS, ALLOWED, GUARDS, PATHS, HOSTS)
"""An entry only depends on maps before its own, so entries are added in this order."""
FAILURES = "failures.map"
"""HAProxy itself writes this one: BACKEND/SERVER/VISITOR, and the number of failed requests."""
DAEMON, SEEN = "daemon.map", "seen"
"""The daemon keeps setting this entry to 1, and HAProxy resets it."""

BACKEND, TIMEOUT, PATH, LIST, RATE, PERIOD, FLAGS = range(1, 8)
"""The positions of an entry's fields."""
ABSENT = "-"
ALLOWS_HTTP, STICKY, STRIPS_PATH, REMOVES_IDENTITY, SHARES = "h", "s", "p", "i", "c"
UNAVAILABLE = "unavailable"
"""The backend of a route that has none of its own in this process."""

Maps = dict[str, dict[str, str]]

_NO_OPTIONS = RouteOptions()
_CACHED_LISTS_MAX = 1024


def maps_of(target: Target, backends: Mapping[str, str], *, has_pool_names: bool) -> Maps:
    """Return the entries of all maps, given the names of backends by the keys of routes."""
    maps: Maps = {name: {} for name in NAMES}
    # An authentication service may have rules for paths, so its hosts need the same checks.
    routes = (item.route for item in target.routes.values())
    with_paths = {route.host for route in routes if route.path or route.options.forward_auth}
    for item in target.routes.values():
        route, options = item.route, item.route.options
        entry = _entry(route, backends.get(item.key, UNAVAILABLE))
        if route.host in with_paths:
            maps[HOSTS][route.host] = f"paths:{route.host}"
            maps[PATHS][f"{route.name}/"] = entry
        else:
            maps[HOSTS][route.host] = entry
        if route.path and _restricts_access(route):
            maps[GUARDS][f"{route.name.lower()}/"] = str(len(route.path))
        if options.allowed:
            maps[ALLOWED].update(dict.fromkeys(_prefixes(options.allowed), "1"))
        backend = backends.get(item.key)
        if backend and pools.is_pooled(item, target.config, has_pool_names=has_pool_names):
            turns = pools.plan_turns(item.servers)
            maps[TURNS].update({f"{backend}:{i}": turn for i, turn in enumerate(turns)})
            maps[TURNS][backend] = str(len(turns))
    return maps


def _restricts_access(route: ProxyRoute) -> bool:
    """A route without backends is closed, because what it needs to admit clients is missing."""
    options = route.options
    has_login = needs_login(route) or options.forward_auth
    return bool(options.allowed or options.rate or has_login or not route.backends)


def _entry(route: ProxyRoute, backend: str) -> str:
    options = route.options
    if options == _NO_OPTIONS and not (route.path or route.users or route.removes_identity):
        return backend
    flags = (
        ALLOWS_HTTP * options.allows_http
        + SHARES * options.shares_connections
        + STICKY * options.is_sticky
        + STRIPS_PATH * (options.strips_path and bool(route.path))
        + REMOVES_IDENTITY * (route.removes_identity or bool(options.forward_auth))
    )
    fields = (
        backend,
        round(options.timeout_seconds * 1000),
        route.path,
        options.allowed and digest_of(options.allowed),
        options.rate,
        options.rate and options.rate_seconds,
        flags,
    )
    return ":".join(str(field or ABSENT) for field in fields)


@functools.lru_cache(maxsize=_CACHED_LISTS_MAX)
def _prefixes(networks: tuple[str, ...]) -> tuple[str, ...]:
    """Return the keys for a list of networks: each is split at the next hex digit."""
    name = digest_of(networks)
    keys = []
    for text in networks:
        network = ipaddress.ip_network(text, strict=False)
        digits = -(-network.prefixlen // 4)
        for subnet in network.subnets(new_prefix=4 * digits):
            address = subnet.network_address.packed.hex().upper()
            keys.append(f"{name}:{len(address)}:{address[:digits]}")
    return tuple(keys)
