"""What the proxy of one node serves, and what it counts. Pure, and never stored."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import override

import msgspec

from proto.ids import ContainerID, ServiceID, TaskID
from proto.routing.outcomes import VISITORS_MAX, Counts
from proto.routing.routes import RouteOptions

PROXY_UID = 64_880
"""HAProxy's user and group. Debian allocates this range centrally, so no local account has it."""

PART_BYTES = 1024 * 1024
"""From this size on, an update goes on in another message."""

REQUEST_SECONDS = 10.0
"""How long a request may hold up the stop of its task, unless the service has a longer grace period
and another task serves meanwhile."""

ServerKey = tuple[ServiceID, int]
"""A service, and the container port that a route of it names."""


class ProxyConfig(msgspec.Struct, frozen=True, kw_only=True):
    """The settings that all routes share.

    Attributes:
        trusted: the networks of load balancers that use the PROXY protocol, in CIDR notation.
        acme_thumbprint: of the ACME account's key, for HTTP-01; "" without an account.
        forwarded_from: the networks whose `X-Forwarded-For` and `X-Forwarded-Proto` count.
        has_webhooks: whether a stack follows git, so that webhooks are passed to the managers.
    """

    http_port: int = 80
    https_port: int = 443
    trusted: tuple[str, ...] = ()
    has_access_log: bool = False
    acme_thumbprint: str = ""
    forwarded_from: tuple[str, ...] = ()
    has_webhooks: bool = False


class Backend(msgspec.Struct, frozen=True, kw_only=True):
    """A service behind a route. Its share of the requests does not depend on its replicas.

    Attributes:
        weight: relative to the route's other backends that have servers; with 0 it gets none.
        protocol: one of `proto.routing.routes.PROTOCOLS`.
    """

    service_id: ServiceID
    service_name: str
    port: int
    weight: int = 100
    protocol: str = "http"


class ProxyRoute(msgspec.Struct, frozen=True, kw_only=True):
    """An accepted route; `host` and `path` are as in `proto.routing.routes.Route`.

    An exact host comes before a wildcard, and then the longest path wins. A request for a host that
    has a route never falls through to a wildcard, which may be another team's.

    Attributes:
        users: the names and crypt(3) hashes for basic authentication; not empty if `options.auth`.
        authenticator: the service that `options.forward_auth` names.
        removes_identity: whether a service of it has `forward-auth` on some route, and so trusts
            the identity headers.
        page: the content of `options.maintenance_page`.
    """

    host: str
    path: str = ""
    options: RouteOptions = RouteOptions()
    backends: tuple[Backend, ...] = ()
    users: tuple[tuple[str, str], ...] = ()
    authenticator: Backend | None = None
    removes_identity: bool = False
    page: bytes = b""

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
        awaited: the removed tasks whose routes are down until they have ended.
    """

    config: ProxyConfig = ProxyConfig()
    routes: Mapping[str, ProxyRoute] = {}
    servers: Mapping[ServerKey, tuple[Server, ...]] = {}
    certificates: Mapping[str, HostCertificate] = {}
    awaited: frozenset[TaskID] = frozenset()


class RoutedServer(msgspec.Struct, frozen=True, array_like=True):
    """A server of a service's routed port."""

    service_id: ServiceID
    port: int
    server: Server

    @property
    def key(self) -> tuple[ServiceID, int, TaskID]:
        """What identifies it in updates."""
        return self.service_id, self.port, self.server.task_id


class ProxyUpdate(msgspec.Struct, frozen=True, kw_only=True):
    """A change of a `ProxyState`; it is complete if the `NetworkUpdate` around it is.

    Attributes:
        settings_version: the version of the stored settings that `config` follows.
        is_part: whether this only carries some of the entries of the next update, which is
            too large for one message. Nothing else in the `NetworkUpdate` counts then.
        awaited: all of `ProxyState.awaited`.
    """

    config: ProxyConfig
    settings_version: int = 0
    routes: tuple[ProxyRoute, ...] = ()
    certificates: tuple[HostCertificate, ...] = ()
    servers: tuple[RoutedServer, ...] = ()
    removed_routes: tuple[str, ...] = ()
    removed_certificates: tuple[str, ...] = ()
    removed_servers: tuple[tuple[ServiceID, int, TaskID], ...] = ()
    is_part: bool = False
    awaited: frozenset[TaskID] = frozenset()

    def split(self) -> list[ProxyUpdate]:
        """Return the parts of this update in order; the last one is no `is_part`."""
        groups: list[list[object]] = [[]]
        size, encode = 0, msgspec.msgpack.Encoder().encode
        for entry in (*self.routes, *self.certificates, *self.servers):
            if size > PART_BYTES:
                groups.append([])
                size = 0
            groups[-1].append(entry)
            size += len(encode(entry))
        part = ProxyUpdate(config=self.config, is_part=True)
        return [
            msgspec.structs.replace(
                self if group is groups[-1] else part,
                routes=tuple(e for e in group if isinstance(e, ProxyRoute)),
                certificates=tuple(e for e in group if isinstance(e, HostCertificate)),
                servers=tuple(e for e in group if isinstance(e, RoutedServer)),
            )
            for group in groups
        ]

    def joined(self, parts: Sequence[ProxyUpdate]) -> ProxyUpdate:
        """Return this update together with the parts that came before it."""
        return msgspec.structs.replace(
            self,
            routes=tuple(route for part in (*parts, self) for route in part.routes),
            certificates=tuple(found for part in (*parts, self) for found in part.certificates),
            servers=tuple(server for part in (*parts, self) for server in part.servers),
        )


class Target(msgspec.Struct, frozen=True, kw_only=True):
    """A routed port of a task, as the task's node is told of it.

    Attributes:
        number: the port at the node's address on a proxy link that leads there; 0 until the leader
            has stored one.
        is_encrypted: whether that is the encrypted link.
        is_on_host: whether the task uses the node's own network.
    """

    container_id: ContainerID
    port: int
    number: int = 0
    is_encrypted: bool = False
    is_on_host: bool = False


class ProxyAccess(msgspec.Struct, frozen=True, kw_only=True):
    """What a node's kernel needs while the cluster's proxy is enabled.

    Attributes:
        needs_encryption: whether the node has encrypted targets, or is a proxy for some.
        listening: the TCP ports of its own proxy; empty if it runs none.
        own_servers: the node's tasks that its proxy serves once they run, without the leader.
    """

    targets: tuple[Target, ...] = ()
    needs_encryption: bool = False
    listening: tuple[int, ...] = ()
    own_servers: tuple[RoutedServer, ...] = ()


class RouteCounters(msgspec.Struct, frozen=True, array_like=True):
    """What one proxy has counted for one task of a route since the previous reading.

    Attributes:
        route: the route's name.
        task_id: "" for the requests that the proxy answered itself.
        errors: the responses with a status of 500 or more, and requests that got no response.
        seconds: the sum of the requests' response times.
        abandoned: the requests whose clients gave up before a task answered; not among `errors`.
        waiting: the requests in flight since whose arrival the task has answered none.
        is_avoided: whether this proxy has taken the task's share away, since it hangs.
        visitors: how many failed requests each visitor has had; see `outcomes.ANYBODY`.
    """

    route: str
    task_id: TaskID = TaskID("")
    requests: int = 0
    errors: int = 0
    seconds: float = 0.0
    abandoned: int = 0
    waiting: int = 0
    is_avoided: bool = False
    visitors: tuple[tuple[int, int], ...] = ()

    def to_counts(self) -> Counts:
        """Return what the clients have got."""
        answered = max(self.requests - self.errors - max(self.abandoned, 0), 0)
        visitors = tuple(row for row in self.visitors if 0 <= row[0] <= VISITORS_MAX and row[1] > 0)
        return Counts(answered, self.errors, max(self.waiting, 0), self.is_avoided, visitors)
