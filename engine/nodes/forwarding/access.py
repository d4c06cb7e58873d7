"""Decides who may make which requests on the API port.

On the unix socket, the mode of the socket's file decides who may connect. Over TLS, managers of
this cluster and clients to which it has issued a certificate are admitted; a certificate that is
bound to an account has that account's rights. Everybody else, workers included, may only make the
requests for joining and for the blobs of their tasks. The caller's certificate
proves its ID, and the cluster's state says whether that is still a manager, or a client that was
not revoked. This is checked at the beginning of a request, and again while a long answer is being
sent. `quorum.py` makes sure that this state is current.
"""

from __future__ import annotations

import asyncio
import contextlib
import ssl
from collections.abc import Callable
from functools import partial

from aiohttp import web
from aiohttp.typedefs import Handler

from engine.gate.call import CALL, declared
from engine.gate.entrances import reject_voucher, source_of
from engine.gate.route import Audience, Place
from engine.http.requests import BACKEND, CALLER, CLIENT, CLOCK, FRESHNESS, PEERS, STALE, backend_of
from engine.interfaces.backend import CoreBackend
from engine.interfaces.peers import Peers
from engine.interfaces.principal import PRINCIPAL_HEADER, Principal
from engine.nodes.forwarding.forward import FORWARDED_BY
from engine.nodes.forwarding.quorum import (
    RECHECK_SECONDS,
    STREAM_SECONDS_MAX,
    confirm_quorum,
    may_be_stale,
)
from nodeport.access.revocation import OpenCall, OpenCalls
from pki.contexts import peer_identity
from pki.identity import (
    CLIENTS,
    MANAGERS,
    NODES,
    CertificateIdentity,
    check_identity,
    check_manager,
    client_renewal_hint,
)
from proto.clock import Clock
from proto.errors import (
    DeniedError,
    InvalidError,
    NotFoundError,
    NotLeaderError,
    SwarmError,
    UnavailableError,
)
from proto.objects import ClientCertificate, Cluster, Node, NodeRole

# A request for a certificate takes 1 KiB.
JOIN_BYTES_MAX = 64 * 1024
WITHDRAW_PATH = "/join/v1/node"
STAND_IN_PATH = "/join/v1/stand-in"
CLIENTS_PATH = "/clients/v1"

_ONLY_READ = frozenset({"GET", "HEAD"})

_WITHOUT_CERTIFICATE = (
    "this port requires a client certificate issued by this cluster: on a manager, use the "
    "daemon's socket; for remote access, issue a certificate on a manager with: swarm client "
    "create NAME"
)


def check_caller(
    identity: CertificateIdentity, cluster: Cluster, node: Node | None, now: float
) -> None:
    """Refuse a caller that is not a manager of this cluster.

    Args:
        identity: the identity in the caller's certificate, whose chain was verified.
        cluster: this cluster.
        node: the caller's row in the cluster's state; None if there is none.
        now: seconds since the epoch.

    Raises:
        DeniedError: the caller is refused; the message has the reason.
    """
    check_manager(identity, cluster.id, now)
    if node is None:
        was_removed = any(removed.id == identity.node_id for removed in cluster.removed_nodes)
        what = "was removed from" if was_removed else "is not in"
        raise DeniedError(f"node {identity.node_id} {what} this cluster")
    if node.role is not NodeRole.MANAGER:
        raise DeniedError(f"node {identity.node_id} is no longer a manager")


def check_client(
    identity: CertificateIdentity, cluster: Cluster, row: ClientCertificate | None, now: float
) -> None:
    """Refuse a client whose certificate does not count any more.

    Args:
        identity: the identity in the client's certificate, whose chain was verified.
        cluster: this cluster.
        row: the client's row in the cluster's state; None if there is none.
        now: seconds since the epoch.

    Raises:
        DeniedError: the client is refused; the message has the reason.
    """
    from manager.control.clients import is_trusted  # noqa: PLC0415 -- late

    if identity.cluster_id != cluster.id:
        raise DeniedError(
            f"the client's certificate belongs to cluster {identity.cluster_id}, but this is "
            f"cluster {cluster.id}"
        )
    if row is None:
        hint = client_renewal_hint(identity.name or "NAME", identity.user)
        raise DeniedError(
            f"the certificate of client {identity.name or identity.node_id} was revoked; {hint}"
        )
    hint = client_renewal_hint(row.name, identity.user)
    if now >= identity.valid_until:
        raise DeniedError(f"the certificate of client {row.name} has expired; {hint}")
    if not is_trusted(row, cluster):
        raise DeniedError(
            f"the certificate of client {row.name} was issued by a root CA that has since been "
            f"rotated; {hint}"
        )


@web.middleware
async def only_certified(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Refuse all requests of others than managers and clients, except those for joining."""
    route = request[CALL].route
    request[CALL].principal = Principal("anonymous", name="anonymous", source=source_of(request))
    # Joining nodes send no API version; with one, these paths are like any other.
    audience = (
        Audience.AUTHORIZED if route is None or "version" in request.match_info else route.audience
    )
    is_sign_in = route is not None and route.audience is Audience.SIGN_IN
    request[CALL].is_joining = is_sign_in or audience is not Audience.AUTHORIZED
    if audience is Audience.ANYONE:
        if PRINCIPAL_HEADER in request.headers:
            await checked_caller(request)
        await read_small_body(request)
        return await handler(request)
    if audience is Audience.OWN_NODE:
        await _check_own(request)
        await read_small_body(request)
        return await handler(request)
    if audience is Audience.NODES:
        _check_node(request)
        await read_small_body(request)
        return await handler(request)
    return await serve_caller(request, handler, await checked_caller(request))


async def serve_caller(
    request: web.Request,
    handler: Handler,
    caller: CertificateIdentity,
    check: Callable[[], None] | None = None,
) -> web.StreamResponse:
    """Serve an authenticated caller, as long as a quorum confirms that its credential counts.

    Args:
        request: the request, whose principal is set.
        handler: the rest of the gate.
        caller: its certificate's identity, or one that stands for its token.
        check: raises if the credential does not count now; by default it checks a certificate.
    """
    check = check or partial(_check_now, request, caller)
    request[CLIENT if caller.role in CLIENTS else CALLER] = caller
    await _check_current(request, caller, check)
    route = request[CALL].route
    # The caller was allowed to make the request when it began, so a change that has begun is
    # finished. But clients also make requests that last, such as uploads and terminals. A client
    # that revokes or renews its own certificate gets the answer.
    is_renewal = route is not None and route.outlives_revocation
    lasts = request.method != "DELETE" and not is_renewal and caller.role in CLIENTS
    if request.method not in _ONLY_READ and not lasts:
        return await handler(request)
    with request.app[CALLERS].opened(request, caller, check) as call:
        try:
            return await handler(request)
        finally:
            if call.refusal is not None and request.transport is not None:
                # A part of the answer may have been sent already, so the connection has to be
                # closed.
                request.transport.abort()


async def _check_current(
    request: web.Request, caller: CertificateIdentity, check: Callable[[], None]
) -> None:
    """Check a caller again by a state that a majority confirms, unless the request needs none."""
    peers, backend = request.app[PEERS], backend_of(request)
    if peers is None:
        return
    if may_be_stale(request):
        # A relay hands the whole connection to another node, so that needs a quorum after all.
        if declared(request).place is not Place.TASK_NODE:
            return
        request[STALE] = not await request.app[FRESHNESS].is_fresh(backend)
    elif caller.is_manager and FORWARDED_BY in request.headers:
        try:
            await backend.read_barrier()
        except UnavailableError as error:
            # Nothing was done, so the other manager may repeat the request at the next leader.
            raise NotLeaderError("") from error
    else:
        await confirm_quorum(backend, peers)
    check()


async def _check_own(request: web.Request) -> None:
    """Allow a node a request about itself, and a manager to forward such a request."""
    identity = _shown(request)
    if identity.is_manager and FORWARDED_BY in request.headers:
        request[CALLER] = await checked_caller(request)
        return
    request[CALL].principal = _principal_of(request, identity)
    reject_voucher(request)
    cluster = backend_of(request).control().cluster.get()
    check_identity(identity, cluster.id, request.app[CLOCK].wall(), roles=NODES)
    if request.query.get("id") != identity.node_id:
        what = (
            "withdraw its own join" if request.method == "DELETE" else "make requests about itself"
        )
        raise DeniedError(f"node {identity.node_id} may only {what}")


def _check_node(request: web.Request) -> None:
    """Admit any node with a certificate of this cluster; the handler decides by its row."""
    identity = _shown(request)
    request[CALL].principal = _principal_of(request, identity)
    reject_voucher(request)
    cluster = backend_of(request).control().cluster.get()
    check_identity(identity, cluster.id, request.app[CLOCK].wall(), roles=NODES)


class Callers:
    """Ends the answers to callers that are refused from now on, while the answers are being sent.

    These are managers that are demoted or removed, and clients whose certificates are revoked; and
    all callers when this manager has lost its quorum. It begins to watch the cluster's state at the
    first request, and stops with `close`.
    """

    def __init__(self, backend: CoreBackend, clock: Clock) -> None:
        """Begin without a watch."""
        self._backend = backend
        self._clock = clock
        self._calls = OpenCalls(clock)
        self._following: asyncio.Task[None] | None = None
        self._confirming: asyncio.Task[None] | None = None

    def opened(
        self,
        request: web.Request,
        caller: CertificateIdentity,
        check: Callable[[], None] | None = None,
    ) -> contextlib.AbstractContextManager[OpenCall]:
        """Register a request while it is being answered."""
        if self._following is None or self._following.done():
            watch = self._backend.watch(Node, ClientCertificate, Cluster)
            self._following = asyncio.create_task(self._calls.follow(watch))
        peers = request.app[PEERS]
        if peers is not None and (self._confirming is None or self._confirming.done()):
            self._confirming = asyncio.create_task(self._keep_confirming(peers))
        return self._calls.opened(caller, check or partial(_check_now, request, caller))

    async def _keep_confirming(self, peers: Peers) -> None:
        """End the requests that outlast the quorum; return when none is open."""
        while True:
            await asyncio.sleep(RECHECK_SECONDS)
            if not (calls := self._calls.snapshot()):
                return
            try:
                await confirm_quorum(self._backend, peers, lost_seconds=STREAM_SECONDS_MAX)
            except SwarmError as error:
                self._calls.end(calls, error)

    async def close(self) -> None:
        """Stop watching the cluster's state."""
        for task in (self._following, self._confirming):
            if task is not None:
                task.cancel()
                await asyncio.wait([task])


CALLERS: web.AppKey[Callers] = web.AppKey("callers", Callers)


async def read_small_body(request: web.Request) -> None:
    """Read a body without a manager's certificate, within the time limit for a request's head."""
    if not request.body_exists:
        return
    size, limit = request.content_length, declared(request).body.bytes_max
    assert limit is not None
    if size is None or size > limit:
        raise InvalidError(
            f"the request body is larger than {limit} bytes, or has no Content-Length"
        )
    await request.read()  # The request keeps the body for its handler.


def shown_identity(request: web.Request) -> CertificateIdentity | None:
    """Return the identity in the caller's certificate; None if it has shown none."""
    tls = request.transport.get_extra_info("ssl_object") if request.transport else None
    return peer_identity(tls) if isinstance(tls, ssl.SSLObject) else None


def _shown(request: web.Request) -> CertificateIdentity:
    identity = shown_identity(request)
    if identity is None:
        raise DeniedError(_WITHOUT_CERTIFICATE)
    return identity


async def checked_caller(request: web.Request) -> CertificateIdentity:
    """Check the caller's certificate, and set the principal: the caller, or whom it vouches for."""
    identity, call = _shown(request), request[CALL]
    try:
        await _check_proven(request, identity)
    finally:
        call.principal = _principal_of(request, identity)  # The audit log names a denied one too.
    if identity.is_manager and PRINCIPAL_HEADER in request.headers:
        call.accept_voucher(request.headers[PRINCIPAL_HEADER])
    else:
        reject_voucher(request)
    return identity


def _principal_of(request: web.Request, identity: CertificateIdentity) -> Principal:
    caller_id, source = identity.node_id, source_of(request)
    if identity.role not in CLIENTS:
        return Principal("node", caller_id, caller_id, source)
    control = request.app[BACKEND].control()
    row = control.clients.find(caller_id)
    if row is not None and row.account_id:
        account = control.view().accounts.get(row.account_id)
        name = row.account_id if account is None else account.name
        return Principal("user", row.account_id, name, source, f"client:{row.id}")
    return Principal(
        "client", caller_id, (identity.name or caller_id) if row is None else row.name, source
    )


async def _check_proven(request: web.Request, identity: CertificateIdentity) -> None:
    """Check again, by the newest state, a caller that does not seem to be allowed.

    This manager may have been cut off from the others, or may not know a new one or a new client.

    Raises:
        DeniedError: the caller is neither a manager nor a client of this cluster.
        UnavailableError: this manager cannot get the newest state now.
    """
    try:
        _check_now(request, identity)
    except DeniedError:
        backend = request.app[BACKEND]
        cluster_id = backend.control().cluster.get().id
        now = request.app[CLOCK].wall()
        if identity.role in CLIENTS and now >= identity.valid_until:
            raise  # No newer state can help, and this error has the client's name.
        check_identity(identity, cluster_id, now, roles=MANAGERS | CLIENTS)
        peers = request.app[PEERS] if identity.role in CLIENTS else None
        if peers is not None and peers.is_majority_lost:
            await confirm_quorum(backend, peers)  # Its error says what is the matter.
        await backend.read_barrier()
        _check_now(request, identity)


def _check_now(request: web.Request, identity: CertificateIdentity) -> None:
    """Raise `DeniedError` if this manager's present state does not allow the caller."""
    control = request.app[BACKEND].control()  # The caller of the request may not see this node.
    if identity.role in CLIENTS:
        row = control.clients.find(identity.node_id)
        check_client(identity, control.cluster.get(), row, request.app[CLOCK].wall())
        return
    try:
        node = control.nodes.get(identity.node_id)
    except NotFoundError:
        node = None
    if node is not None and node.id != identity.node_id:
        node = None  # `node` also finds names, but a certificate contains an ID.
    check_caller(identity, control.cluster.get(), node, request.app[CLOCK].wall())
