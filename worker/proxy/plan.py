"""Decides how a running HAProxy gets from its `Layout` to a `Target`. Pure.

HAProxy cannot add backends at run time, so it starts with spare ones. Within one process, a backend
never passes to another route and a server is disabled but never deleted: counters keep their
meaning, and HAProxy 2.6 can crash when it deletes a server that a connection still refers to.
A reload drops what is unused.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

import msgspec

from worker.proxy import maps, pools
from worker.proxy.target import Certificate, Endpoint, Target, digest_of, needs_own_rules

SPARE_BACKENDS_MIN = 48
PAYLOAD_BYTES_MAX = 15_000
"""A command must fit into one buffer of HAProxy; a larger certificate needs a reload."""
DISABLED_SERVERS_MAX = 1000
"""With more than these, and more than enabled ones, a reload is due."""
CLUTTER_MAX = 3
"""With this many times as many, the reload no longer waits for a pause in the changes."""

# Checks are passive: two failed connections mark a server down, and only then is it probed often.
_CHECKS = (
    "check inter 5m fastinter 250ms downinter 250ms rise 1 fall 2 "
    "observe layer4 error-limit 2 on-error mark-down"
)

# In HAProxy 2.6 a server that is added at run time has no defaults for these. Idle connections are
# closed soon: they occupy the workers of some tasks, and delay the shutdown of others.
# Without `pool-low-conn`, it would keep only as many as are in use at once, not one per client.
_POOL = "pool-max-conn -1 pool-low-conn 10000 pool-purge-delay 500ms"

# The proxy reaches a task by the cluster's own path, and tasks mostly sign their own certificates.
_TLS = " ssl verify none sni req.fhdr(host),field(1,:)"

ServerName = tuple[str, str]
"""The names of a backend and of a server in it."""


class Layout(msgspec.Struct, frozen=True, kw_only=True):
    """What one process of HAProxy holds. It contains no secret.

    Attributes:
        base: a hash of all that only a reload can change.
        backends: their names, by the keys of routes.
        spare: the names of backends that no route has yet.
        servers: by the names of their backends or pools, and by their own.
        certificates: their names in HAProxy, by their keys.
        certificate_list: the name of the crt-list.
        has_pool_names: whether its version has `pool-conn-name`.
    """

    base: str
    ports: tuple[int, int]
    backends: Mapping[str, str]
    spare: tuple[str, ...]
    servers: Mapping[str, Mapping[str, Endpoint]]
    maps: maps.Maps
    certificates: Mapping[str, str] = {}
    certificate_list: str = ""
    has_pool_names: bool = False


class Plan(msgspec.Struct, frozen=True):
    """Commands for HAProxy's socket, and the layout after them.

    Attributes:
        disabled: the servers that get no more requests.
        is_complete: False if only a reload can reach the target.
    """

    commands: list[str]
    layout: Layout
    disabled: list[ServerName]
    is_complete: bool


def fresh_layout(target: Target, base: str, *, has_pool_names: bool = False) -> Layout:
    """Return the layout of a process that starts with a target, but without its certificates."""
    backends = {item.key: f"r{i}" for i, item in enumerate(target.routes.values())}
    count = len(backends)
    return Layout(
        base=base,
        ports=(target.config.http_port, target.config.https_port),
        backends=backends,
        spare=tuple(f"r{count + i}" for i in range(max(SPARE_BACKENDS_MIN, count // 2))),
        servers=_place_servers(target, backends, has_pools=True, has_pool_names=has_pool_names),
        maps=maps.maps_of(target, backends, has_pool_names=has_pool_names),
        has_pool_names=has_pool_names,
    )


def _place_servers(
    target: Target, backends: Mapping[str, str], *, has_pools: bool, has_pool_names: bool
) -> dict[str, Mapping[str, Endpoint]]:
    servers = {}
    for item in target.routes.values():
        if backend := backends.get(item.key):
            servers[backend] = item.servers
            if has_pools and pools.is_pooled(item, target.config, has_pool_names=has_pool_names):
                servers[backend + pools.SUFFIX] = item.servers
    return servers


def is_worn(layout: Layout) -> bool:
    """Tell whether a reload is due soon, so that it can happen while nothing waits for it."""
    return _clutter(layout) > 1 or len(layout.spare) < SPARE_BACKENDS_MIN // 4


def _clutter(layout: Layout) -> float:
    """Return the disabled servers as a multiple of those that a process should hold."""
    by_route = (layout.servers.get(backend, {}) for backend in layout.backends.values())
    weights = [server.weight for servers in by_route for server in servers.values()]
    disabled = weights.count(0)
    return disabled / max(DISABLED_SERVERS_MAX, len(weights) - disabled)


def server_words(server: Endpoint, layout: Layout, *, is_pooled: bool) -> str:
    """Return what follows a server's name, both in the configuration and in `add server`."""
    protocol = " proto h2" * server.is_http2 + _TLS * server.is_tls
    if is_pooled:
        protocol += pools.owner_words(server, has_pool_names=layout.has_pool_names)
    weight = 0 if is_pooled else server.weight
    return f"{server.address} weight {weight}{protocol} {_POOL} {_CHECKS}"


def plan_routes(layout: Layout, target: Target) -> Plan:
    """Plan servers and maps. New servers come first and old ones go last, so none is missed."""
    backends, spare = dict(layout.backends), list(reversed(layout.spare))
    for item in target.routes.values():
        if item.key not in backends and spare and not needs_own_rules(item.route):
            backends[item.key] = spare.pop()
    # A process that version 0.2.0 has started has neither pools nor their map.
    has_pools, has_names = maps.TURNS in layout.maps, layout.has_pool_names
    wanted = _place_servers(target, backends, has_pools=has_pools, has_pool_names=has_names)
    all_entries = maps.maps_of(target, backends, has_pool_names=has_names)
    entries = {name: new for name, new in all_entries.items() if name in layout.maps}
    changed = msgspec.structs.replace(
        layout, backends=backends, spare=tuple(reversed(spare)), maps=entries
    )
    plan = _plan_servers(changed, wanted, _map_commands(layout.maps, entries))
    has_backends = all(item.key in backends for item in target.routes.values())
    has_room = has_backends and _clutter(layout) <= CLUTTER_MAX
    is_complete = plan.is_complete and has_room
    return msgspec.structs.replace(plan, is_complete=is_complete)


def route_name(key: str) -> str:
    """Return the name of the route with this key."""
    return key.partition(" ")[0]


def _plan_servers(
    layout: Layout, wanted: Mapping[str, Mapping[str, Endpoint]], between: list[str]
) -> Plan:
    commands: list[str] = []
    disabled: list[ServerName] = []
    servers = dict(layout.servers)
    is_complete = True
    for backend in {**layout.servers, **wanted}:
        old, new = servers.get(backend, {}), wanted.get(backend, {})
        if old == new:
            continue
        is_pooled = backend.endswith(pools.SUFFIX)
        if is_pooled and not old:
            for name, words in pools.FALLBACK_SERVERS.items():
                commands += [
                    f"add server {backend}/{name} {words}",
                    f"enable server {backend}/{name}",
                ]
        merged = dict(old)
        for name, server in new.items():
            if name in old and old[name].address != server.address:
                is_complete = False
            else:
                commands += _server_commands(
                    f"{backend}/{name}", old.get(name), server, layout, is_pooled=is_pooled
                )
                merged[name] = server
        for name, server in old.items():
            if server.weight and name not in new:
                disabled.append((backend, name))
                merged[name] = msgspec.structs.replace(server, weight=0)
        servers[backend] = merged
    commands += between
    commands += [f"disable server {backend}/{name}" for backend, name in disabled]
    return Plan(commands, msgspec.structs.replace(layout, servers=servers), disabled, is_complete)


def _server_commands(
    name: str, old: Endpoint | None, new: Endpoint, layout: Layout, *, is_pooled: bool
) -> list[str]:
    if old is None:
        added = f"add server {name} {server_words(new, layout, is_pooled=is_pooled)}"
        return [added, f"enable health {name}", f"enable server {name}"]
    if old.weight == new.weight:
        return []
    weighted = [] if is_pooled else [f"set weight {name} {new.weight}"]
    return weighted + [f"enable server {name}"] * (not old.weight)


def _map_commands(old: maps.Maps, new: maps.Maps) -> list[str]:
    changed = [name for name in maps.NAMES if old.get(name) != new.get(name)]
    commands = [
        f"{'set' if key in old[name] else 'add'} map {name} {key} {value}"
        for name in changed
        for key, value in new[name].items()
        if old[name].get(key) != value
    ]
    for name in reversed(changed):
        commands += [f"del map {name} {key}" for key in old[name] if key not in new[name]]
    return commands


def plan_certificates(
    layout: Layout, target: Target, rejected: Collection[str]
) -> tuple[list[Certificate], list[str]]:
    """Return the certificates to add, and the keys of those to remove afterwards."""
    wanted = {c.key: c for c in target.certificates.values() if c.key not in rejected}
    added = [certificate for key, certificate in wanted.items() if key not in layout.certificates]
    return added, [key for key in layout.certificates if key not in wanted]


def certificate_name(certificate: Certificate) -> str:
    """Return the name of a certificate that is added at run time."""
    return f"{digest_of(certificate.key)}.pem"


def add_certificate(layout: Layout, certificate: Certificate) -> list[str]:
    """Return the commands that add a certificate. They contain its private key."""
    name = certificate_name(certificate)
    return [
        f"new ssl cert {name}",
        f"set ssl cert {name} <<\n{certificate.pem}",
        f"commit ssl cert {name}",
        f"add ssl crt-list {layout.certificate_list} <<\n{name} {certificate.filters}\n",
    ]


def remove_certificate(layout: Layout, key: str) -> list[str]:
    """Return the commands that remove a certificate."""
    name = layout.certificates[key]
    return [f"del ssl crt-list {layout.certificate_list} {name}", f"del ssl cert {name}"]
