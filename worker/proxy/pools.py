"""Pools: the backends in which a route's reads reuse connections to its tasks. Pure.

A pool's tasks have weight 0, so only a rule can choose one. HAProxy's own balancing, which decides
where a failed request goes, finds just the fallback servers. A request takes only an idle
connection that has the same owner. README.md says why.
"""

from __future__ import annotations

from collections.abc import Mapping

from proto.routing.proxy import ProxyConfig
from proto.routing.routes import HTTP2_PROTOCOLS, TIMEOUT_SECONDS_DEFAULT
from worker.proxy.target import Endpoint, TargetRoute

SUFFIX = ".pool"
"""Follows the name of a route's backend in that of its pool."""
FALLBACK = "fallback"
"""The frontend that sends a pool's failed requests on new connections."""
# With one server only, HAProxy would pause for a second after a refused connection.
FALLBACK_SERVERS = {
    f"{FALLBACK}{i}": f"unix@/{FALLBACK}.sock weight 1 send-proxy-v2 pool-max-conn 0"
    for i in (1, 2)
}
TURN_PARTS = 1 << 16
"""Two tasks can share a turn, in this many parts."""
OWNER = "txn.owner"
"""The variable that names a request's client connection, or all clients of a route that shares."""

# A pool's timeout also runs while the fallback tries tasks that accept no connection.
_SHORT_TIMEOUT_SECONDS = 30


def owner_words(server: Endpoint, *, has_pool_names: bool) -> str:
    """Return the words that keep a server's idle connections apart by their owners.

    Before version 3.0, HAProxy has no `pool-conn-name`, but compares the SNI even without TLS.
    """
    if has_pool_names:
        return f" pool-conn-name var({OWNER})"
    return "" if server.is_tls else f" sni var({OWNER})"


def is_pooled(item: TargetRoute, config: ProxyConfig, *, has_pool_names: bool) -> bool:
    """Tell whether a route's reads go through its pool."""
    options = item.route.options
    has_tls = any(backend.protocol == "https" for backend in item.route.backends)
    return not (
        options.avoids_reuse
        # HAProxy does not log an attempt that it repeats.
        or config.has_access_log
        # The service may replace the credentials, so that the fallback could not ask it again.
        or options.forward_auth
        or (options.timeout_seconds or TIMEOUT_SECONDS_DEFAULT) < _SHORT_TIMEOUT_SECONDS
        # On a shared HTTP/2 connection, a slow client would hold up the others.
        or any(backend.protocol in HTTP2_PROTOCOLS for backend in item.route.backends)
        # The SNI has to name the host, and so cannot name the owner.
        or (has_tls and not has_pool_names and not options.shares_connections)
        or not item.servers
    )


def plan_turns(servers: Mapping[str, Endpoint]) -> list[str]:
    """Return a turn for each server: `NAME`, or `NAME:PARTS:OTHER` if it keeps only these parts.

    Source: Walker's alias method, whose table does not grow with the weights.
    """
    whole = sum(server.weight for server in servers.values())
    shares = {name: server.weight * len(servers) for name, server in servers.items()}
    light = [name for name, share in shares.items() if share < whole]
    heavy = [name for name, share in shares.items() if share > whole]
    turns = {name: name for name in servers}
    while light:
        name, other = light.pop(), heavy.pop()
        turns[name] = f"{name}:{shares[name] * TURN_PARTS // whole}:{other}"
        shares[other] -= whole - shares[name]
        if shares[other] != whole:
            (light if shares[other] < whole else heavy).append(other)
    return list(turns.values())
