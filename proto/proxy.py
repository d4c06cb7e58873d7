"""What the proxy of one node serves, and what it counts. Pure, and never stored."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec
from typing_extensions import override

from proto.ids import ServiceID, TaskID
from proto.routes import RouteOptions

PROXY_UID = 64_880
"""HAProxy's user and group. Debian allocates this range centrally, so no local account has it."""

ServerKey = tuple[ServiceID, int]
"""A service, and the container port that a route of it names."""


class ProxyConfig(msgspec.Struct, frozen=True, kw_only=True):
    """The settings that all routes share.

    Attributes:
        trusted: the networks of load balancers that use the PROXY protocol, in CIDR notation.
        acme_thumbprint: of the ACME account's key, for HTTP-01; "" without an account.
    """

    http_port: int = 80
    https_port: int = 443
    trusted: tuple[str, ...] = ()
    has_access_log: bool = False
    acme_thumbprint: str = ""


class Backend(msgspec.Struct, frozen=True, kw_only=True):
    """A service behind a route. Its share of the requests does not depend on its replicas.

    Attributes:
        weight: relative to the route's other backends that have servers; with 0 it gets none.
        protocol: one of `proto.routes.PROTOCOLS`.
    """

    service_id: ServiceID
    service_name: str
    port: int
    weight: int = 100
    protocol: str = "http"


class ProxyRoute(msgspec.Struct, frozen=True, kw_only=True):
    """An accepted route; `host` and `path` are as in `proto.routes.Route`.

    An exact host comes before a wildcard, and then the longest path wins. A request for a host that
    has a route never falls through to a wildcard, which may be another team's.

    Attributes:
        users: the names and crypt(3) hashes for basic authentication; not empty if `options.auth`.
    """

    host: str
    path: str = ""
    options: RouteOptions = RouteOptions()
    backends: tuple[Backend, ...] = ()
    users: tuple[tuple[str, str], ...] = ()

    @property
    def name(self) -> str:
        """Host and path, which identify the route."""
        return self.host + self.path

    @override
    def __repr__(self) -> str:
        """Hide the password hashes."""
        return f"ProxyRoute({self.name!r})"


class Server(msgspec.Struct, frozen=True, kw_only=True):
    """A task that takes new requests, and where this node's proxy connects to reach it."""

    task_id: TaskID
    address: str
    port: int


class HostCertificate(msgspec.Struct, frozen=True, kw_only=True):
    """The chain and the private key for a host or a wildcard, both in clean PEM."""

    host: str
    chain_pem: str
    key_pem: str

    @override
    def __repr__(self) -> str:
        """Hide the key."""
        return f"HostCertificate({self.host!r})"


class ProxyState(msgspec.Struct, frozen=True, kw_only=True):
    """All that a node's proxy is to serve.

    Attributes:
        routes: by their names.
        certificates: by their hosts. A new route may lack one for a moment.
    """

    config: ProxyConfig = ProxyConfig()
    routes: Mapping[str, ProxyRoute] = {}
    servers: Mapping[ServerKey, tuple[Server, ...]] = {}
    certificates: Mapping[str, HostCertificate] = {}


class RouteCounters(msgspec.Struct, frozen=True, array_like=True):
    """What one proxy has counted for one task of a route since the previous reading.

    Attributes:
        route: the route's name.
        task_id: "" for the requests that the proxy answered itself.
        errors: the responses with a status of 500 or more, and requests that got no response.
        seconds: the sum of the requests' response times.
    """

    route: str
    task_id: TaskID = TaskID("")
    requests: int = 0
    errors: int = 0
    seconds: float = 0.0
