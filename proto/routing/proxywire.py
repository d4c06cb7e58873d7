"""The JSON of the API's routes for the proxy, HTTP routes and domains. Pure."""

from __future__ import annotations

import msgspec

from proto.routing.issuer import IssuerChange, IssuerInfo, WireCertificate

PROXY_PATH = "/proxy/v1"
ROUTES_PATH = "/proxy/v1/routes"
DOMAINS_PATH = "/proxy/v1/domains"
LOG_PATH = "/proxy/v1/log"


class _Wire(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    pass


class ProxySpec(_Wire, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Settings of the proxy. One that is left out stays as it is, or gets its default."""

    node_label: str | None = None
    http_port: int | None = msgspec.field(default=None, name="HTTPPort")
    https_port: int | None = msgspec.field(default=None, name="HTTPSPort")
    trusted_proxies: tuple[str, ...] | None = None
    access_log: bool | None = None
    issuer: IssuerChange | None = None
    forwarded_from: tuple[str, ...] | None = None


class WireProxyNode(_Wire, frozen=True, kw_only=True):
    """A node that is to run the proxy. `State` is `running`, `pending`, `failed` or `down`."""

    node_id: str = msgspec.field(name="NodeID")
    name: str
    address: str
    state: str
    error: str = ""


class WireDnsName(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """A name that follows the nodes. It is pending until its records were first read."""

    name: str
    addresses: tuple[str, ...] = ()
    ttl_seconds: int = 0
    is_pending: bool = False
    has_failed: bool = False


class WireProxy(_Wire, frozen=True, kw_only=True):
    """The proxy's settings, and its nodes."""

    enabled: bool
    node_label: str
    http_port: int = msgspec.field(name="HTTPPort")
    https_port: int = msgspec.field(name="HTTPSPort")
    trusted_proxies: tuple[str, ...]
    access_log: bool
    issuer: IssuerInfo = IssuerInfo()
    nodes: tuple[WireProxyNode, ...] = ()
    dns_names: tuple[WireDnsName, ...] = ()
    dns_problems: tuple[str, ...] = ()
    forwarded_from: tuple[str, ...] = ()


class WireRequest(msgspec.Struct, frozen=True, kw_only=True):
    """A request, with the members of its line in the access log."""

    time: str
    client: str
    scheme: str
    method: str
    host: str
    path: str
    status: int
    bytes: int
    milliseconds: int
    retries: str
    termination: str


class WireTraffic(_Wire, frozen=True, kw_only=True):
    """The recent requests through all proxies: their rate, share of errors and mean latency.

    `Answered` and `Failed` count the last 10 s. `Waiting` are those in flight since whose arrival
    their task has answered none.
    """

    requests_per_second: float = 0.0
    error_ratio: float = 0.0
    latency_seconds: float = 0.0
    answered: int = 0
    failed: int = 0
    waiting: int = 0


class WireRouteTask(_Wire, frozen=True, kw_only=True):
    """What the clients of a route's task have got, as in its traffic.

    `IsAvoided` if a proxy sends it almost no requests, since it answers none.
    """

    task_id: str = msgspec.field(name="TaskID")
    name: str
    answered: int
    failed: int
    waiting: int
    is_avoided: bool


class WireRoute(_Wire, frozen=True, kw_only=True):
    """A route of one service.

    Attributes:
        host: "" for a label that cannot be read.
        options: as in the label, such as `sticky` or `rate=10/s`.
        healthy_tasks: how many tasks get its requests.
        closed_tasks: how many others run, but do not listen on its port.
        error: why it is not served; "" if it is.
        failure: what is wrong with its requests although it has tasks; "" if nothing.
        tasks: those that serve it or have had requests lately, if the caller may list tasks.
    """

    host: str = ""
    path: str = ""
    url: str = msgspec.field(default="", name="URL")
    service_id: str = msgspec.field(name="ServiceID")
    service_name: str
    port: int = 0
    options: tuple[str, ...] = ()
    healthy_tasks: int = 0
    closed_tasks: int = 0
    desired_tasks: int = 0
    error: str = ""
    failure: str = ""
    traffic: WireTraffic = WireTraffic()
    certificate: WireCertificate | None = None
    tasks: tuple[WireRouteTask, ...] = ()


class WireDomain(_Wire, frozen=True, kw_only=True):
    """A domain, and the collection that may route it and the names under it."""

    domain: str
    collection: str
