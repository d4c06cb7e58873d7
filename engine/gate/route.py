"""The declaration of an API route. The gate and the API reference read nothing else about it."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Iterator, Mapping
from enum import Enum
from functools import cache
from typing import Any

import msgspec
from aiohttp import web
from aiohttp.typedefs import Handler

from engine.consistency.attempts import Kind
from engine.gate.targets import Scope, Target
from engine.http.requests import BODY_BYTES_MAX, json_body
from proto.errors import InvariantViolationError

_ACTION = re.compile(r"[a-z]+\.[a-z]+(-[a-z]+)*")
_PARAMETER_PATTERN = re.compile(r"\{(\w+):[^}]*\}")
_FIXED_PARAMETER = re.compile(r"\{\w+:(\w+)\}")
BUFFERED_BYTES_MAX = 32 * 1024 * 1024
"""The largest body that a route may have read into memory."""
REGISTRY_ROOT = "/v2/"
NODE_PARAMETER = "node"
ALL_NODES = "*"
_READS = frozenset({"GET", "HEAD"})


class Place(Enum):
    """Where the handler runs."""

    HERE = "the node that is asked"
    LEADER = "the leader"
    TASK_NODE = "the container's node"


class Consistency(Enum):
    """How current the node's copy of the cluster state has to be."""

    LOCAL = "local"
    """No requirement: the request is served without a quorum."""
    FRESH = "fresh"
    """Linearizable. Without a quorum it is served from the local state, with a warning."""
    QUORUM = "quorum"
    """A caller with a certificate is checked against a state that a majority has confirmed."""
    STRICT = "strict"
    """Both `QUORUM` and linearizable."""

    @property
    def is_linearized(self) -> bool:
        """Whether the handler first waits for everything that was committed before the request."""
        return self is Consistency.FRESH or self is Consistency.STRICT

    @property
    def needs_quorum(self) -> bool:
        """Whether a manager without a quorum rejects the request on its API port."""
        return self is Consistency.QUORUM or self is Consistency.STRICT


class Audience(Enum):
    """Who may call a route on the API port."""

    AUTHORIZED = "clients and managers, as the policy allows"
    OWN_NODE = "the node that the parameter id names"
    NODES = "the nodes of the cluster, as the handler allows"
    ANYONE = "anyone"
    SIGN_IN = "managers that forward it; anyone may call it on the HTTPS port"


class Body(msgspec.Struct, frozen=True):
    """The request body of a route.

    Attributes:
        decode: returns the body as the handler uses it; decorate it with `once_per_request`.
        bytes_max: the limit; None for an upload of any size.
        is_streamed: whether the handler reads the body piece by piece, and applies the limit.
        is_direct: whether a thread may read it from the socket; see `engine.gate.uploads`.
    """

    decode: Callable[[web.Request], Awaitable[object]] | None = None
    bytes_max: int | None = BODY_BYTES_MAX
    is_streamed: bool = False
    is_direct: bool = False


JSON = Body(json_body)
UPLOAD = Body(bytes_max=None, is_streamed=True)


class Doc(msgspec.Struct, frozen=True):
    """What the OpenAPI document says about a route that Docker's API does not have.

    Attributes:
        query: the description of each query parameter; `headers` has those of request headers.
        request: the type of the JSON body, or a media type; `response` is the same for the result.
    """

    summary: str
    query: Mapping[str, str] = {}
    headers: Mapping[str, str] = {}
    request: object = None
    response: object = None
    status: int = 200


class Route(msgspec.Struct, frozen=True):
    """One method and path of the API.

    Attributes:
        action: the permission that the caller needs, as `kind.verb`.
        resource: what the action applies to; it must also be allowed on those of `related`.
        is_local: for `Place.LEADER`, tells which requests this node serves itself.
        retry: for `Place.LEADER`, whether a request may be sent again after a failover.
        is_once: tells by the query which requests must not be sent again, whatever `retry` says.
        is_audited: whether the audit log records it by default. None means: unless it is a read.
        audited_query: the query parameters that the audit log records. They must hold no secret.
        audit_details: returns further values for the audit log from the request and its body.
        outlives_revocation: whether a client gets the response although its certificate is revoked
            meanwhile, as by this request.
        aliases: other spellings of the path that Docker serves too.
        reaches_nodes: whether a manager sends it to the node that `NODE_PARAMETER` names.
        is_stream: whether the response may last as long as the client likes. Like an upload, it
            does not count towards the limit of requests in progress.
        has_values: whether the response has containers' commands or variables, or volumes' options.
        extra_seconds: how much longer than usual a manager waits for the leader's response.
    """

    method: str
    path: str
    handler: Handler
    action: str
    resource: Target
    place: Place = Place.HERE
    consistency: Consistency = Consistency.QUORUM
    retry: Kind | None = None
    body: Body = Body()
    audience: Audience = Audience.AUTHORIZED
    related: tuple[Target, ...] = ()
    is_local: Callable[[web.Request], Awaitable[bool]] | None = None
    is_once: Callable[[Mapping[str, str]], bool] | None = None
    is_audited: bool | None = None
    audited_query: tuple[str, ...] = ()
    audit_details: Callable[[web.Request, Any], Mapping[str, str]] | None = None
    outlives_revocation: bool = False
    doc: Doc | None = None
    aliases: tuple[str, ...] = ()
    reaches_nodes: bool = False
    is_stream: bool = False
    has_values: bool = False
    extra_seconds: float = 0.0

    def __post_init__(self) -> None:
        """Reject a declaration that is incomplete or contradicts itself."""
        limit = self.body.bytes_max
        rules = {
            "an action has the form kind.verb": _ACTION.fullmatch(self.action),
            "exactly the leader's routes declare retry": (self.place is Place.LEADER)
            == (self.retry is not None),
            "only a read is retried as a read": self.retry is not Kind.READ or self.is_read,
            "a write needs a quorum": self.is_read or self.consistency.needs_quorum,
            "a relayed route names an existing container": self.place is not Place.TASK_NODE
            or self.resource.scope is Scope.EXISTING,
            "a larger body must be streamed": self.body.is_streamed
            or (limit is not None and limit <= BUFFERED_BYTES_MAX),
            "a direct body is a PUT to a container": not self.body.is_direct
            or (self.method == "PUT" and self.path.startswith("/containers/")),
            "an upload is not forwarded to the leader": not self.body.is_streamed
            or self.place is not Place.LEADER,
            "only a node's own objects are reached on others": not self.reaches_nodes
            or self.place is not Place.LEADER,
            "a route of our own has a doc": "/v1" not in self.path or self.doc is not None,
        }
        for rule, holds in rules.items():
            if not holds:
                raise InvariantViolationError(f"{self.method} {self.path}: {rule}")

    def __iter__(self) -> Iterator[object]:
        """Unpack as `method, path, handler`."""
        return iter((self.method, self.path, self.handler))

    @property
    def pattern(self) -> str:
        """The path without the regular expressions of its parameters."""
        return _strip_expressions(self.path)

    @property
    def endpoint(self) -> str:
        """The method and the pattern."""
        return f"{self.method} {_strip_expressions(self.path)}"

    @property
    def is_read(self) -> bool:
        """Whether the method is GET or HEAD."""
        return self.method in _READS

    @property
    def is_registry(self) -> bool:
        """Whether it belongs to the OCI distribution API, which has its own tokens and errors."""
        return self.path.startswith(REGISTRY_ROOT)

    @property
    def is_recorded(self) -> bool:
        """Whether the audit log records its requests at the default level."""
        return not self.is_read if self.is_audited is None else self.is_audited

    def retry_for(self, query: Mapping[str, str]) -> Kind:
        """Return whether a request for the leader may be sent again."""
        assert self.retry is not None
        return Kind.ONCE if self.is_once is not None and self.is_once(query) else self.retry


@cache
def _strip_expressions(path: str) -> str:
    return _PARAMETER_PATTERN.sub(r"{\1}", _FIXED_PARAMETER.sub(r"\1", path))


def on_any_node(*routes: Route) -> tuple[Route, ...]:
    """Declare that routes reach other nodes; see `engine/nodes/resources/README.md`."""
    return tuple(msgspec.structs.replace(route, reaches_nodes=True) for route in routes)
