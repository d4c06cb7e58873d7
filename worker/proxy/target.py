"""Translates a `ProxyState` to what HAProxy is to hold: servers, users and certificates. Pure.

Every text that reaches HAProxy's configuration or its socket is checked here once more, so that
the other modules need no quoting. What fails the check is left out and named in `problems`.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import ipaddress
import re
from collections.abc import Iterable, Mapping, Sequence
from typing import override

import msgspec

from proto.errors import InvalidError
from proto.ids import TaskID
from proto.parsing.address import PORT_MAX
from proto.routing.forwardauth import AUTH_ROUTE_PREFIX, AUTH_SECONDS_MAX, parse_auth_address
from proto.routing.proxy import (
    Backend,
    HostCertificate,
    ProxyConfig,
    ProxyRoute,
    ProxyState,
    Server,
)
from proto.routing.routes import (
    HTTP2_PROTOCOLS,
    PAGE_BYTES_MAX,
    RATE_PERIODS,
    RouteOptions,
    parse_header,
    parse_host,
    parse_network,
)
from proto.text import quoted

# Source: HAProxy's configuration manual, "weight".
SERVER_WEIGHT_MAX = 256

_HOST = re.compile(r"(\*\.)?[a-z0-9-]+(\.[a-z0-9-]+)*")
_AUTHENTICATOR = re.compile(AUTH_ROUTE_PREFIX + "[0-9a-f]+")
_PATH = re.compile(r"(/[A-Za-z0-9._~@+-]+)*")
_USER = re.compile(r"[^\x00-\x20\x7f':]{1,255}")
_HASH = re.compile(r"[A-Za-z0-9./$=,]{13,255}")
_PEM = re.compile(r"-----BEGIN ([A-Z ]+)-----\n([A-Za-z0-9+/=\n]+)-----END \1-----")
_RSA_OID = bytes.fromhex("2a864886f70d010101")


class Endpoint(msgspec.Struct, frozen=True, array_like=True):
    """A server of HAProxy. With weight 0 it is disabled."""

    task_id: TaskID
    address: str
    is_http2: bool
    weight: int
    is_tls: bool = False


class TargetRoute(msgspec.Struct, frozen=True):
    """A route with its servers.

    Attributes:
        key: identifies the route's backend in HAProxy. It changes with the users and the
            backend's own rules, because these cannot be changed in a running process.
        source: the servers from which `servers` was computed, for each of the route's backends.
        servers: by their names, which are the same on all nodes and serve as sticky cookies.
    """

    route: ProxyRoute
    key: str
    source: tuple[tuple[Server, ...], ...]
    servers: Mapping[str, Endpoint]


class Certificate(msgspec.Struct, frozen=True):
    """A chain with its key, and the SNI filters that say for which names it is served."""

    source: HostCertificate
    pem: str
    digest: str
    is_rsa: bool
    filters: str

    @property
    def key(self) -> str:
        """Identifies the contents together with the filters."""
        return f"{self.digest} {self.filters}"

    @override
    def __repr__(self) -> str:
        """Hide the key."""
        return f"Certificate({self.filters!r})"


class Target(msgspec.Struct, frozen=True):
    """All that HAProxy is to serve: routes by their names, and certificates by their hosts."""

    config: ProxyConfig = ProxyConfig()
    routes: Mapping[str, TargetRoute] = {}
    certificates: Mapping[str, Certificate] = {}
    problems: tuple[str, ...] = ()


def digest_of(*parts: object) -> str:
    """Return a short hash of strings, numbers and tuples of them."""
    return hashlib.sha256(msgspec.json.encode(parts)).hexdigest()[:20]


def needs_login(route: ProxyRoute) -> bool:
    """Tell whether a route has basic authentication. Without users, it admits nobody."""
    return bool(route.options.auth or route.users) and not route.options.forward_auth


def authenticator_name(backend: Backend) -> str:
    """Return the host of the internal route to an authentication service.

    Clients cannot reach it, since their hosts end at the first colon. It is the same in all
    processes, since a question may reach the next process during a reload.
    """
    return AUTH_ROUTE_PREFIX + digest_of(backend.service_id, backend.port, backend.protocol)


def _authenticator_routes(routes: Iterable[ProxyRoute]) -> dict[str, ProxyRoute]:
    options = RouteOptions(timeout_seconds=AUTH_SECONDS_MAX)
    backends = filter(None, (route.authenticator for route in routes))
    named = {authenticator_name(backend): backend for backend in backends}
    return {n: ProxyRoute(host=n, options=options, backends=(b,)) for n, b in named.items()}


def needs_own_rules(route: ProxyRoute) -> bool:
    """Tell whether a route cannot use a spare backend, and so needs a reload."""
    return needs_login(route) or route.options.shapes_responses


def valid_users(route: ProxyRoute) -> list[tuple[str, str]]:
    """Return the users of a route that can be written between single quotes."""
    users = dict(route.users).items()
    return [(name, text) for name, text in users if _USER.fullmatch(name) and _HASH.fullmatch(text)]


def target_of(state: ProxyState, previous: Target) -> Target:
    """Return the target for a state, reusing the unchanged parts of the previous one."""
    routes: dict[str, TargetRoute] = {}
    problems: list[str] = []
    for name, route in {**state.routes, **_authenticator_routes(state.routes.values())}.items():
        source = tuple([state.servers.get((b.service_id, b.port), ()) for b in route.backends])
        known = previous.routes.get(name)
        if known is not None and known.route == route and known.source == source:
            routes[name] = known
            continue
        try:
            routes[name] = _target_route(route, source)
        except InvalidError as error:
            problems.append(f"route {quoted(name)} is not served: {error.message}")
    certificates: dict[str, Certificate] = {}
    for host, given in state.certificates.items():
        loaded = previous.certificates.get(host)
        if loaded is None or loaded.source != given:
            loaded = certificate_of(given)
        if loaded is None:
            problems.append(f"the certificate for {quoted(host)} is not valid PEM")
        else:
            certificates[host] = loaded
    return Target(state.config, routes, _with_exclusions(certificates), tuple(problems))


def _target_route(route: ProxyRoute, source: tuple[tuple[Server, ...], ...]) -> TargetRoute:
    is_named = _HOST.fullmatch(route.host) or _AUTHENTICATOR.fullmatch(route.host)
    if not is_named or not _PATH.fullmatch(route.path):
        raise InvalidError("its host or path is invalid")
    if len(route.page) > PAGE_BYTES_MAX:
        raise InvalidError("its maintenance page is too large")
    if route.options.rate and route.options.rate_seconds not in RATE_PERIODS.values():
        raise InvalidError("the period of its rate limit is invalid")
    for network in route.options.allowed:
        parse_network(network)
    key = f"{route.name} {digest_of(route.users)}" if needs_login(route) else route.name
    if (options := route.options).allowed:
        # Another backend, so that the servers and the list change in one step.
        key += f" {digest_of(options.allowed)}"
    if options.shapes_responses:
        redirect = options.redirect and parse_host(options.redirect)
        headers = [parse_header(header) for header in options.headers]
        address = options.forward_auth and parse_auth_address(options.forward_auth)
        parts = (redirect, options.has_hsts, options.compresses, headers, route.page)
        key += f" {digest_of(*parts, address, route.authenticator)}"
    return TargetRoute(route, key, source, dict(_endpoints(route.backends, source)))


def _endpoints(
    backends: Sequence[Backend], source: Sequence[Sequence[Server]]
) -> Iterable[tuple[str, Endpoint]]:
    """Yield the servers, with weights that give each service its share whatever its replicas."""
    serving = [(b, servers) for b, servers in zip(backends, source, strict=True) if servers]
    heaviest = max((backend.weight / len(servers) for backend, servers in serving), default=0)
    for backend, servers in serving:
        if backend.weight <= 0:
            continue
        total = max(1, round(backend.weight * SERVER_WEIGHT_MAX / heaviest))
        each, remainder = divmod(total, len(servers))
        is_http2, is_tls = backend.protocol in HTTP2_PROTOCOLS, backend.protocol == "https"
        kind = backend.protocol if is_tls else is_http2
        for i, server in enumerate(sorted(servers, key=lambda server: server.task_id)):
            # A tiny share that is spread over many tasks leaves some of them without requests.
            if weight := each + (i < remainder):
                endpoint = Endpoint(server.task_id, _address(server), is_http2, weight, is_tls)
                yield digest_of(server.task_id, backend.port, kind), endpoint


def _address(server: Server) -> str:
    try:
        address = ipaddress.IPv4Address(server.address)
    except ValueError:
        raise InvalidError(f"{quoted(server.address)} is not the address of a task") from None
    if not 0 < server.port <= PORT_MAX:
        raise InvalidError(f"{server.port} is not the port of a task")
    return f"{address}:{server.port}"


def certificate_of(given: HostCertificate) -> Certificate | None:
    """Return a certificate in the form that HAProxy's socket takes; None if it is malformed."""
    chain, keys = list(_PEM.finditer(given.chain_pem)), list(_PEM.finditer(given.key_pem))
    if not chain or len(keys) != 1 or not _HOST.fullmatch(given.host):
        return None
    try:
        is_rsa = "RSA" in keys[0][1] or _RSA_OID in base64.b64decode(keys[0][2])[:32]
    except binascii.Error:
        return None
    # An empty line would end the payload, and turn the rest into commands.
    pem = re.sub(r"\n+", "\n", "".join(block[0] + "\n" for block in chain + keys))
    return Certificate(given, pem, digest_of(pem), is_rsa, _spellings(given.host))


def _spellings(name: str) -> str:
    """Return the SNI filters for a name: browsers keep a trailing dot of the URL's host."""
    return f"{name} {name}."


def _with_exclusions(certificates: dict[str, Certificate]) -> dict[str, Certificate]:
    """Exclude hosts with RSA keys from wildcards: HAProxy prefers ECDSA to an exact name."""
    excluded: dict[str, list[str]] = {}
    for host, certificate in certificates.items():
        if certificate.is_rsa and not host.startswith("*"):
            excluded.setdefault("*." + host.partition(".")[2], []).append(_spellings("!" + host))
    for host, certificate in certificates.items():
        if host.startswith("*"):
            filters = " ".join([_spellings(host), *sorted(excluded.get(host, ()))])
            certificates[host] = msgspec.structs.replace(certificate, filters=filters)
    return certificates
