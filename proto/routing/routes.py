"""The labels that give a service its HTTP routes, and their grammar. Pure.

`swarm.route` and every `swarm.route.NAME` hold routes of the form `HOST[/PATH]:PORT`, each followed
by its options; commas or white space separate them all. Every part is checked against a narrow
pattern here, so that a parsed `Route` is safe to write into the proxy's configuration.
"""

from __future__ import annotations

import functools
import ipaddress
import re
import urllib.parse
from collections.abc import Callable, Iterable, Mapping

import msgspec

from proto.errors import InvalidError
from proto.parsing.address import PORT_MAX
from proto.parsing.units.durations import read_seconds
from proto.routing.forwardauth import parse_auth_address
from proto.states import CLOSED_PORTS
from proto.text import did_you_mean, quoted, whole_number

ROUTE_LABEL = "swarm.route"

ROUTES_MAX = 1000
"""How many routes one service may have."""
PORTS_MAX = 16
"""How many different container ports the routes of one service may name."""
ALLOWED_MAX = 100
"""How many `allow` options one route may have."""
PATH_CHARACTERS_MAX = 200
# Source: RFC 1035, section 2.3.4.
HOST_CHARACTERS_MAX = 253
WEIGHT_DEFAULT, WEIGHT_MAX = 100, 256
TIMEOUT_SECONDS_DEFAULT, TIMEOUT_SECONDS_MAX = 60.0, 86_400.0
RATE_MAX = 1_000_000
RATE_PERIODS: Mapping[str, int] = {"s": 1, "m": 60, "h": 3600}
HEADER_CHARACTERS_MAX = 3000
"""How long the `header` options of one route may be together."""
PAGE_BYTES_MAX = 65_536
"""The size of a maintenance page, which has to fit into one buffer of HAProxy."""
HTTP2_PROTOCOLS = ("h2c", "grpc")
PROTOCOLS = ("http", *HTTP2_PROTOCOLS, "https")
ISSUERS = ("acme", "cluster")

_DNS_LABEL = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")
_SEGMENT = re.compile(r"[A-Za-z0-9._~@+-]+")
_SECRET_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,63}")
_TARGET = re.compile(r"([^/:]*)(/[^:]*)?:([^/:]*)(/[^:]*)?")
_HEADER = re.compile(r"([A-Za-z][A-Za-z0-9-]{0,99}):([!-~]+)")
_FRAMING_HEADERS = ("connection", "content-length", "keep-alive", "transfer-encoding", "upgrade")
_EXAMPLE = "write HOST[/PATH]:PORT with the container's port, such as shop.example.com:8000"


class RouteOptions(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """How requests of a route are handled.

    Attributes:
        is_sticky: whether a cookie keeps a client on one task.
        timeout_seconds: how long a task may be silent; 0 for `TIMEOUT_SECONDS_DEFAULT`.
        allowed: the networks of clients that are admitted, in CIDR notation; empty for all.
        rate: how many requests one client address may send to one proxy in `rate_seconds`; 0 for
            no limit.
        auth: the name of a secret with an htpasswd file.
        certificate: the name of a secret with a certificate chain, and with its key unless `key`
            names another secret.
        issuer: one of `ISSUERS`; "" for the proxy's default.
        allows_http: whether plain HTTP is served instead of redirected.
        strips_path: whether the route's path is removed from requests.
        redirect: the host to which all requests are redirected.
        has_hsts: whether responses tell browsers to use only HTTPS.
        compresses: whether responses with text are compressed.
        headers: to be set in responses, each as `parse_header` takes it.
        forward_auth: the service that admits requests, as `parse_auth_address` takes it.
        maintenance_page: the name of a config with the HTML for the proxy's 503.
        avoids_reuse: whether each request gets a new connection to its task.
        shares_connections: whether a connection to a task may serve several clients.
    """

    is_sticky: bool = False
    timeout_seconds: float = 0.0
    allowed: tuple[str, ...] = ()
    rate: int = 0
    rate_seconds: int = 0
    auth: str = ""
    certificate: str = ""
    key: str = ""
    issuer: str = ""
    allows_http: bool = False
    strips_path: bool = False
    redirect: str = ""
    has_hsts: bool = False
    compresses: bool = False
    headers: tuple[str, ...] = ()
    forward_auth: str = ""
    maintenance_page: str = ""
    avoids_reuse: bool = False
    shares_connections: bool = False

    @property
    def shapes_responses(self) -> bool:
        """Whether an option replaces or changes the tasks' responses."""
        replaces = self.redirect or self.forward_auth or self.maintenance_page
        return bool(replaces or self.has_hsts or self.compresses or self.headers)

    @property
    def secrets(self) -> tuple[str, ...]:
        """The names of the secrets that the options refer to."""
        return tuple(filter(None, (self.auth, self.certificate, self.key)))


class Route(msgspec.Struct, frozen=True, kw_only=True):
    """One route in the labels of a service.

    Attributes:
        host: a DNS name in lower case ASCII; `*.` before it matches exactly one more label.
        path: "" or a prefix of whole segments, such as `/api`, without a slash at its end.
        port: the container's port.
        weight: the service's share of a route that others have too; None if it names none.
        protocol: what the tasks speak, one of `PROTOCOLS`.
        is_internal: whether the service agrees to be routed although all its networks are internal.
        shares_auth: whether services in collections below may name this port in `forward-auth`.
    """

    host: str
    path: str = ""
    port: int
    weight: int | None = None
    protocol: str = PROTOCOLS[0]
    is_internal: bool = False
    shares_auth: bool = False
    options: RouteOptions = RouteOptions()

    @property
    def name(self) -> str:
        """Host and path, which identify a route in the cluster."""
        return self.host + self.path


def route_labels(labels: Mapping[str, str]) -> dict[str, str]:
    """Return the labels that hold routes, sorted by name."""
    names = [name for name in labels if name == ROUTE_LABEL or name.startswith(ROUTE_LABEL + ".")]
    return {name: labels[name] for name in sorted(names)} if names else {}


def read_routes(labels: Mapping[str, str]) -> tuple[tuple[Route, ...], tuple[str, ...]]:
    """Return the valid routes in a service's labels, and an error for each invalid label."""
    if not (texts := route_labels(labels)):
        return (), ()
    routes: dict[str, Route] = {}
    errors: list[str] = []
    for name, text in texts.items():
        try:
            parsed = parse_routes(text)
        except InvalidError as error:
            errors.append(f"the service label {quoted(name)} is invalid: {error.message}")
            continue
        for route in parsed:
            if route.name in routes:
                errors.append(f"the service has the route {route.name} twice")
            routes.setdefault(route.name, route)
        if len(routes) > ROUTES_MAX:
            return (), (f"the service has more than {ROUTES_MAX} routes",)
    if len({route.port for route in routes.values()}) > PORTS_MAX:
        return (), (f"the routes of the service name more than {PORTS_MAX} different ports",)
    return tuple(routes.values()), tuple(errors)


def check_routes(labels: Mapping[str, str]) -> tuple[Route, ...]:
    """Return the routes in a service's labels.

    Raises:
        InvalidError: a label is invalid.
    """
    routes, errors = read_routes(labels)
    if errors:
        raise InvalidError(errors[0])
    return routes


def split_routes(text: str) -> list[str]:
    """Return the text of each route in a label, with its options."""
    found: list[list[str]] = []
    for word in re.findall(r"[^,\s\ufeff]+", text):
        is_option = re.match(r"[A-Za-z-]+(=|$)", word) is not None
        if is_option and found:
            found[-1].append(word)
        else:
            found.append([word])
    return [",".join(words) for words in found]


def parse_routes(text: str) -> tuple[Route, ...]:
    """Return the routes in one label, which may be empty.

    Raises:
        InvalidError: the message names the route and the part that is wrong.
    """
    texts = split_routes(text)
    if len(texts) > ROUTES_MAX:
        raise InvalidError(f"it has more than {ROUTES_MAX} routes")
    return tuple(map(_parse_route, texts))


def parse_host(text: str) -> str:
    """Return a host name or wildcard in the form of `Route.host`.

    Raises:
        InvalidError: it is not a DNS name.
    """
    name = text.lower().removesuffix(".")
    prefix = "*." if name.startswith("*.") else ""
    labels = name.removeprefix(prefix).split(".")
    if not text.isascii():
        raise InvalidError(f"host {quoted(text)} is not ASCII: write it in Punycode (xn--)")
    if len(name) > HOST_CHARACTERS_MAX or not all(map(_DNS_LABEL.fullmatch, labels)):
        raise InvalidError(
            f"host {quoted(text)} is not a DNS name: use letters, digits, hyphens and dots, "
            "with *. at the start for a wildcard"
        )
    if labels[-1].isdecimal():
        raise InvalidError(f"host {quoted(text)} is an IP address: a route needs a DNS name")
    return name


def parse_network(text: str) -> str:
    """Return an IP address or network in CIDR notation.

    Raises:
        InvalidError: it is neither.
    """
    try:
        # A zone (`%eth0`) may hold any text, so it must not pass.
        return str(ipaddress.ip_network("" if "%" in text else text, strict=False))
    except ValueError:
        raise InvalidError(
            f"{quoted(text)} is not an IP address or a network such as 192.0.2.0/24"
        ) from None


def parse_header(text: str) -> tuple[str, str]:
    """Return the name and the value in `NAME:VALUE`, whose value may be percent-encoded.

    Raises:
        InvalidError: it is not a header that a route may set.
    """
    match = _HEADER.fullmatch(text)
    value = urllib.parse.unquote(match[2]) if match else ""
    if match is None or not (value.isascii() and value.isprintable()):
        raise InvalidError(
            f"header {quoted(text)} is not NAME:VALUE in printable ASCII: write a space as %20 "
            "and a comma as %2C"
        )
    if match[1].lower() in _FRAMING_HEADERS:
        raise InvalidError(f"header {match[1]} belongs to the connection, and cannot be set")
    return match[1], value


def with_routes(
    labels: Mapping[str, str], added: Iterable[str], removed: Iterable[str] = ()
) -> dict[str, str]:
    """Return labels without the `removed` routes, and with the `added` ones in `ROUTE_LABEL`.

    An added route replaces one with the same host and path.

    Raises:
        InvalidError: an added route is invalid, or the labels lack a removed one.
    """
    new = {_parse_route(text).name: text for given in added for text in split_routes(given)}
    gone = {_name_of(text): text for text in removed}
    changed, present = dict(labels), set[str]()
    for label, value in route_labels(labels).items():
        texts = {_name_of(text): text for text in split_routes(value)}
        present |= texts.keys()
        kept = [text for name, text in texts.items() if name not in new and name not in gone]
        if len(kept) < len(texts):
            changed[label] = " ".join(kept)
            if not kept:
                del changed[label]
    for name in sorted(gone.keys() - present):
        raise InvalidError(f"the service has no route {quoted(gone[name])}")
    if new:
        changed[ROUTE_LABEL] = " ".join(
            [*split_routes(changed.get(ROUTE_LABEL, "")), *new.values()]
        )
    return changed


def with_closed_ports(message: str, ports: Iterable[int]) -> str:
    """Add to a task's status message the routed ports on which it does not listen."""
    names = ",".join(map(str, ports))
    return f"{message}{CLOSED_PORTS}{names}" if names else message


def option_words(route: Route) -> tuple[str, ...]:
    """Return the options of a route that differ from the defaults, as a label has them."""
    default = Route(host=route.host, port=route.port)
    words = [f"allow={network}" for network in route.options.allowed]
    words += [f"header={header}" for header in route.options.headers]
    for name, (field, _) in _OPTIONS.items():
        is_own = field in Route.__struct_fields__
        value, usual = (getattr(r if is_own else r.options, field) for r in (route, default))
        if name == "timeout":
            value = f"{value:g}s" if value else usual
        elif name == "rate" and value:
            units = {seconds: unit for unit, seconds in RATE_PERIODS.items()}
            value = f"{value}/{units[route.options.rate_seconds]}"
        if value != usual:
            words.append(name if value is True else f"{name}={value}")
    return tuple(sorted(words))


def _name_of(text: str) -> str:
    """Return the host and path of a route that may be invalid, or lack its port."""
    host, slash, path = re.sub(r":[0-9]+", "", text.partition(",")[0]).partition("/")
    return host.lower().removesuffix(".") + (slash + path).rstrip("/")


@functools.lru_cache(maxsize=4 * ROUTES_MAX)
def _parse_route(text: str) -> Route:
    target, *words = text.split(",")
    match = _TARGET.fullmatch(target)
    if "://" in target or match is None or (match[2] and match[4]):
        is_network = re.fullmatch(r"[0-9.]+(/[0-9]+)?|[0-9a-f]*:.*:.*", target) is not None
        hint = "repeat allow= for each network" if is_network else _EXAMPLE
        raise InvalidError(f"{quoted(target)} is not a route: {hint}")
    try:
        route = Route(
            host=parse_host(match[1]),
            path=_path(match[2] or match[4] or ""),
            port=_number("the port", match[3], 1, PORT_MAX),
        )
        return _with_options(route, words)
    except InvalidError as error:
        raise InvalidError(f"route {quoted(target)}: {error.message}") from None


def _path(text: str) -> str:
    path = text.removesuffix("/")
    segments = path.split("/")[1:]
    if len(path) > PATH_CHARACTERS_MAX:
        raise InvalidError(f"the path has more than {PATH_CHARACTERS_MAX} characters")
    if not all(map(_SEGMENT.fullmatch, segments)) or {".", ".."} & set(segments):
        raise InvalidError(
            "the path must be a prefix such as /api/v1, of letters, digits and . _ ~ @ + -"
        )
    return path


def _with_options(route: Route, words: list[str]) -> Route:
    fields: dict[str, object] = {"headers": _headers(words)}
    allowed: list[str] = []
    for word in (word for word in words if not _is_header(word)):
        name, _, value = word.partition("=")
        if name == "allow":
            if len(allowed) == ALLOWED_MAX:
                raise InvalidError(f"it has more than {ALLOWED_MAX} allow options")
            allowed.append(parse_network(value))
        elif name not in _OPTIONS:
            known = sorted([*_OPTIONS, "allow", "header"])
            hint = did_you_mean(name, known) or f" (known: {', '.join(known)})"
            raise InvalidError(f"unknown option {quoted(name)}{hint}")
        else:
            field, read = _OPTIONS[name]
            if field in fields:
                raise InvalidError(f"option {name} is given twice")
            fields[field] = read(f"option {name}", value)
    if isinstance(rate := fields.get("rate"), tuple):
        fields["rate"], fields["rate_seconds"] = rate
    own = {name: fields.pop(name) for name in Route.__struct_fields__ if name in fields}
    options = msgspec.structs.replace(route.options, allowed=tuple(sorted(set(allowed))), **fields)
    _check_combination(route.host, options)
    return msgspec.structs.replace(route, options=options, **own)


def _check_combination(host: str, options: RouteOptions) -> None:
    if options.redirect == host:
        raise InvalidError("option redirect names the route's own host")
    if options.redirect and options.strips_path:
        raise InvalidError("options redirect and strip exclude each other")
    if options.auth and options.forward_auth:
        raise InvalidError("options auth and forward-auth exclude each other")
    if options.avoids_reuse and options.shares_connections:
        raise InvalidError("options no-reuse and share-connections exclude each other")
    if options.key and not options.certificate:
        raise InvalidError("option key needs option cert")
    if options.certificate and options.issuer:
        raise InvalidError("options cert and issuer exclude each other")


def _is_header(word: str) -> bool:
    return word.partition("=")[0] == "header"


def _headers(words: list[str]) -> tuple[str, ...]:
    headers = sorted(word.partition("=")[2] for word in filter(_is_header, words))
    if sum(map(len, headers)) > HEADER_CHARACTERS_MAX:
        raise InvalidError(f"its headers have more than {HEADER_CHARACTERS_MAX} characters")
    if len({parse_header(header)[0].lower() for header in headers}) < len(headers):
        raise InvalidError("a header is given twice: join its values with %2C")
    return tuple(headers)


def _number(what: str, text: str, least: int, most: int) -> int:
    number = whole_number(text)
    if number is None or not least <= number <= most:
        raise InvalidError(f"{what} is {quoted(text)}: use a number from {least} to {most}")
    return number


def _word(words: tuple[str, ...], what: str, text: str) -> str:
    if text not in words:
        raise InvalidError(f"{what} is {quoted(text)}: use {' or '.join(words)}")
    return text


def _flag(what: str, text: str) -> bool:
    return _word(("true", "false"), what, text or "true") == "true"


def _timeout(what: str, text: str) -> float:
    seconds = read_seconds(text)
    if seconds is None or not 1 <= seconds <= TIMEOUT_SECONDS_MAX:
        raise InvalidError(f"{what} is {quoted(text)}: use a duration from 1s to 24h, such as 5m")
    return seconds


def _rate(what: str, text: str) -> tuple[int, int]:
    count, _, period = text.partition("/")
    if (period or "s") not in RATE_PERIODS:
        raise InvalidError(f"{what} is {quoted(text)}: use a rate such as 10/s, 600/m or 5000/h")
    return _number(what, count, 1, RATE_MAX), RATE_PERIODS[period or "s"]


def _redirect(what: str, text: str) -> str:
    if (host := parse_host(text)).startswith("*"):
        raise InvalidError(f"{what} is {quoted(text)}: name one host")
    return host


def _auth_address(_what: str, text: str) -> str:
    parse_auth_address(text)
    return text


def _secret(what: str, text: str, kind: str = "secret") -> str:
    if not _SECRET_NAME.fullmatch(text):
        # The value is not shown: it may be a password that was written in place of a name.
        raise InvalidError(f"{what} takes the name of a {kind}")
    return text


_OPTIONS: Mapping[str, tuple[str, Callable[[str, str], object]]] = {
    "sticky": ("is_sticky", _flag),
    "timeout": ("timeout_seconds", _timeout),
    "no-reuse": ("avoids_reuse", _flag),
    "share-connections": ("shares_connections", _flag),
    "rate": ("rate", _rate),
    "auth": ("auth", _secret),
    "cert": ("certificate", _secret),
    "key": ("key", _secret),
    "issuer": ("issuer", functools.partial(_word, ISSUERS)),
    "http": ("allows_http", _flag),
    "strip": ("strips_path", _flag),
    "redirect": ("redirect", _redirect),
    "hsts": ("has_hsts", _flag),
    "compress": ("compresses", _flag),
    "forward-auth": ("forward_auth", _auth_address),
    "shared-auth": ("shares_auth", _flag),
    "maintenance-page": ("maintenance_page", functools.partial(_secret, kind="config")),
    "weight": ("weight", functools.partial(_number, least=0, most=WEIGHT_MAX)),
    "protocol": ("protocol", functools.partial(_word, PROTOCOLS)),
    "internal": ("is_internal", _flag),
}
