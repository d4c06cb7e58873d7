"""Decides which routes in the services' labels the proxies serve. Pure.

Requests are checked by the same rules (`manager.control.specs.routes`), but the state can change
after that, and labels can be older than the rules. So the table judges every route again, and a
route that it rejects affects no other.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping

import msgspec

from manager.proxy import domains
from manager.proxy.htpasswd import read_users
from manager.proxy.references import find_authenticator
from manager.store import View
from manager.store.services.route_files import find_route_file
from manager.store.watch import Change
from proto.errors import InvalidError
from proto.ids import ServiceID
from proto.objects import (
    Config,
    DomainAssignment,
    ProxySettings,
    RetiringService,
    Secret,
    Service,
    ServiceSpec,
    file_version_id,
    ownership_of,
)
from proto.objects.proxy import PROXY_SETTINGS_ID
from proto.routing.proxy import Backend, ProxyRoute
from proto.routing.routes import (
    PAGE_BYTES_MAX,
    WEIGHT_DEFAULT,
    Route,
    RouteOptions,
    read_routes,
    route_labels,
)
from proto.text import quoted

KINDS = (Service, Secret, Config, DomainAssignment, ProxySettings)
"""The rows on whose changes the table depends; `affects_table` is more exact."""
# Each group comes from one service: a key is of no use with another service's certificate.
_FIELD_GROUPS = (frozenset({"certificate", "key", "issuer"}), frozenset({"auth", "forward_auth"}))


class Claim(msgspec.Struct, frozen=True, kw_only=True):
    """A route of one service, and the verdict on it.

    Attributes:
        route: None for a label that cannot be read.
        error: why the route is not served; "" if it is.
        is_closed: whether a secret or the authenticator of it is unusable. Its requests then get
            503: they must not fall through to a route without its password.
        lacks_authenticator: whether that is because of its `forward-auth`.
        page: its maintenance page; empty if that is unusable, which does not stop the route.
        secrets: the secrets that its options name, by these names.
    """

    service_id: ServiceID
    service_name: str
    route: Route | None
    error: str = ""
    is_closed: bool = False
    secrets: Mapping[str, Secret] = {}
    users: tuple[tuple[str, str], ...] = ()
    authenticator: Backend | None = None
    lacks_authenticator: bool = False
    page: bytes = b""


class RouteTable(msgspec.Struct, frozen=True, kw_only=True):
    """All routes of a cluster.

    Attributes:
        claims: of all services, the oldest first; also the rejected ones.
        routes: those that are served, by name. Their options name secrets by ID.
    """

    claims: tuple[Claim, ...] = ()
    routes: Mapping[str, ProxyRoute] = {}


def proxy_settings(view: View) -> ProxySettings | None:
    """Return the proxy's settings; None if it is off."""
    return view.table(ProxySettings).get(PROXY_SETTINGS_ID)


def format_url(route: Route, settings: ProxySettings | None) -> str:
    """Return the address at which clients reach a route."""
    is_default = settings is None or settings.https_port == ProxySettings().https_port
    port = "" if settings is None or is_default else f":{settings.https_port}"
    return f"https://{route.host}{port}{route.path}"


def route_table(view: View) -> RouteTable:
    """Return the routes of all services, whether or not the proxy is on."""
    routed = view.services.find("routed", True)
    claims: list[Claim] = []
    sharing: dict[str, list[Claim]] = {}
    for service in sorted(routed, key=lambda service: (service.created_at, service.id)):
        for found in claims_of(view, service.id, service.spec):
            claim = found
            if claim.route is not None and not claim.error:
                others = sharing.setdefault(claim.route.name, [])
                if error := conflict(claim.route, (other.route for other in others)):
                    claim = msgspec.structs.replace(claim, error=error)
                else:
                    others.append(claim)
            claims.append(claim)
    trusting = {c.service_id for c in claims if c.route and c.route.options.forward_auth}
    routes = {name: _served(sharing[name], trusting) for name in sorted(sharing)}
    for route in (claim.route for claim in claims if claim.route and claim.is_closed):
        routes[route.name] = ProxyRoute(host=route.host, path=route.path)
    return RouteTable(claims=tuple(claims), routes=routes)


def add_retiring_routes(view: View, table: RouteTable) -> RouteTable:
    """Return a table in which the services that a deployment has removed still get requests.

    One shares a route with its successor only if that protects the route as it did.
    """
    routes = dict(table.routes)
    for row in sorted(view.table(RetiringService), key=lambda row: row.id):
        claims = claims_of(view, ServiceID(row.id), row.spec)
        is_trusting = any(claim.route and claim.route.options.forward_auth for claim in claims)
        for claim in claims:
            if claim.route is None or claim.error:
                continue
            old = _served([claim], {claim.service_id} if is_trusting else ())
            new = routes.setdefault(claim.route.name, old)
            guards = [
                (r.users, r.authenticator, r.options.allowed, r.removes_identity)
                for r in (old, new)
            ]
            if new is not old and new.backends and (guards[0] == guards[1] or not any(guards[0])):
                backends = new.backends + old.backends
                routes[claim.route.name] = msgspec.structs.replace(new, backends=backends)
    return msgspec.structs.replace(table, routes=routes)


def affects_table(change: Change) -> bool:
    """Tell whether the table may differ after a change."""
    old, new = change.old, change.new
    if isinstance(old, Service) and isinstance(new, Service) and old.spec == new.spec:
        return False
    return any(
        bool(route_labels(row.spec.labels)) if isinstance(row, Service) else isinstance(row, KINDS)
        for row in (old, new)
    )


def claims_of(view: View, service_id: ServiceID, spec: ServiceSpec) -> list[Claim]:
    """Judge the routes of one spec, apart from conflicts with other services."""
    routes, errors = read_routes(spec.labels)
    blank = Claim(service_id=service_id, service_name=spec.name, route=None)
    claims = [msgspec.structs.replace(blank, error=error) for error in errors]
    for route in routes:
        claim = msgspec.structs.replace(blank, route=route, error=_refusal(view, spec, route))
        try:
            if not claim.error:
                claim = _with_secrets(view, spec, route, _with_page(view, spec, route, claim))
                claim = _with_authenticator(view, spec, route, claim)
            claims.append(claim)
        except InvalidError as error:
            claims.append(msgspec.structs.replace(claim, error=error.message, is_closed=True))
    return claims


def conflict(route: Route, others: Iterable[Route | None]) -> str:
    """Return why a route cannot join those with its host and path; "" if it can."""
    if route.weight is None and any(other and other.weight is None for other in others):
        return "another service has this route: add the option weight=N to share it"
    return ""


def secret_of(view: View, spec: ServiceSpec, name: str) -> Secret | None:
    """Return the secret that a route names: that of the service's stack, or else the cluster's."""
    return find_route_file(view, Secret, spec, name)


def content_of(view: View, secret_id: str) -> bytes:
    """Return the present content of a secret or config; empty if the cluster has none."""
    secret = view.secrets.get(secret_id) or view.configs.get(secret_id)
    row = secret and view.file_versions.get(file_version_id(secret.id, secret.content))
    return row.data if row else b""


def container_port(route_port: int, name: str, task_spec: ServiceSpec) -> int:
    """Return the port for a route on a task whose template is about to be replaced.

    Its container listens on the port that its own version of the spec gave the route.
    """
    routes, _ = read_routes(task_spec.labels)
    return next((route.port for route in routes if route.name == name), route_port)


def _refusal(view: View, spec: ServiceSpec, route: Route) -> str:
    if not route.is_internal and _is_internal(view, spec):
        return "all networks of the service are internal: add the option internal to route it"
    return domains.refusal(view, route.host, ownership_of(spec.task))


def _with_secrets(view: View, spec: ServiceSpec, route: Route, claim: Claim) -> Claim:
    secrets: dict[str, Secret] = {}
    for name in route.options.secrets:
        if (secret := secret_of(view, spec, name)) is None:
            raise InvalidError(f"secret {quoted(name)} not found")
        secrets[name] = secret
    users: tuple[tuple[str, str], ...] = ()
    if name := route.options.auth:
        try:
            users = read_users(content_of(view, secrets[name].id))
        except InvalidError as error:
            raise InvalidError(f"secret {quoted(name)}: {error.message}") from None
    return msgspec.structs.replace(claim, secrets=secrets, users=users)


def fits_page(data: bytes) -> bool:
    """Tell whether the content of a config can be a maintenance page."""
    return len(data) <= PAGE_BYTES_MAX


def _with_page(view: View, spec: ServiceSpec, route: Route, claim: Claim) -> Claim:
    name = route.options.maintenance_page
    config = find_route_file(view, Config, spec, name) if name else None
    if config is None or not fits_page(page := content_of(view, config.id)):
        return claim
    return msgspec.structs.replace(claim, page=page)


def _with_authenticator(view: View, spec: ServiceSpec, route: Route, claim: Claim) -> Claim:
    if not route.options.forward_auth:
        return claim
    try:
        found = find_authenticator(view, spec, route.options.forward_auth)
    except InvalidError as error:
        return msgspec.structs.replace(
            claim, error=error.message, is_closed=True, lacks_authenticator=True
        )
    return msgspec.structs.replace(claim, authenticator=found)


def _is_internal(view: View, spec: ServiceSpec) -> bool:
    networks = [
        view.networks.get(place.target) or next(view.networks.find("name", place.target), None)
        for place in spec.task.networks
    ]
    return bool(networks) and all(network and network.spec.is_internal for network in networks)


def _served(claims: list[Claim], trusting: Container[ServiceID]) -> ProxyRoute:
    """Merge the claims to one route. Each option is that of the oldest service which sets it."""
    fields: dict[str, object] = {}
    backends: list[Backend] = []
    for claim in claims:
        route = claim.route
        assert route is not None
        taken = set(fields).union(*(group for group in _FIELD_GROUPS if group & fields.keys()))
        given = _options_by_id(claim, route.options)
        fields |= {field: value for field, value in given.items() if value and field not in taken}
        backends.append(
            Backend(
                service_id=claim.service_id,
                service_name=claim.service_name,
                port=route.port,
                weight=WEIGHT_DEFAULT if route.weight is None else route.weight,
                protocol=route.protocol,
            )
        )
    first = claims[0].route
    assert first is not None
    login = next((claim for claim in claims if claim.users or claim.authenticator), claims[0])
    return ProxyRoute(
        host=first.host,
        path=first.path,
        options=msgspec.structs.replace(RouteOptions(), **fields),
        backends=tuple(backends),
        users=login.users,
        authenticator=login.authenticator,
        removes_identity=any(claim.service_id in trusting for claim in claims),
        page=next((claim.page for claim in claims if claim.page), b""),
    )


def _options_by_id(claim: Claim, options: RouteOptions) -> dict[str, object]:
    fields = msgspec.structs.asdict(options)
    named = (field for field in ("auth", "certificate", "key") if fields[field])
    return fields | {field: claim.secrets[fields[field]].id for field in named}
