"""Decides which nodes may make which calls on the node port.

The TLS handshake proves that a caller's certificate comes from this cluster's authority. A gRPC
interceptor checks the rest before a service sees the call: the role (`AUTHORIZED` has the allowed
roles of each RPC), the cluster, the dates of the certificate, and whether the node is still in the
cluster and still has this role (`revocation.py`). An RPC that is missing in the table is not
served, and a server with such an RPC refuses to start.

A stream is checked again when the cluster's state changes for its caller, and ended if the caller
may not make the call any more. A call that changes the state is checked once more by its service,
within the transaction.
"""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterator, Awaitable, Callable, Collection
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import TYPE_CHECKING, Any, override

import grpc
import structlog
from grpc import aio

from nodeport.access.log_throttle import Throttle
from nodeport.access.peer import Calls, identity_of
from nodeport.access.revocation import OpenCalls, Store, check_row
from nodeport.endpoints import Guard
from nodeport.errors import abort
from pki.identity import MANAGERS, NODES, CertificateIdentity, check_identity
from proto.clock import Clock
from proto.errors import (
    DeniedError,
    InvariantViolationError,
    NotImplementedYetError,
    SwarmError,
    UnavailableError,
)
from proto.ids import ClusterID, NodeID
from proto.objects import Node

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

AUTHORIZED: dict[str, frozenset[str]] = {
    "/swarm.v1.Raft/Messages": MANAGERS,
    "/swarm.v1.Raft/Snapshot": MANAGERS,
    "/swarm.v1.Dispatcher/Session": NODES,
    "/swarm.v1.Dispatcher/Uplink": MANAGERS,
    "/swarm.v1.CA/Renew": NODES,
    "/swarm.v1.Logs/Ask": MANAGERS,
    "/swarm.v1.Logs/Publish": NODES,
    "/swarm.v1.Relay/Connect": NODES,
    "/swarm.v1.Relay/Detour": NODES,
    "/swarm.v1.Managers/Join": MANAGERS,
    "/swarm.v1.Managers/Leave": MANAGERS,
}
"""Every RPC of the node port, and the roles that may call it."""

_RAFT = "/swarm.v1.Raft/"

if TYPE_CHECKING:  # generic for the type checker only
    Handler = grpc.RpcMethodHandler[Any, Any]
    Context = aio.ServicerContext[Any, Any]
else:
    Handler, Context = grpc.RpcMethodHandler, aio.ServicerContext
Continuation = Callable[[grpc.HandlerCallDetails], Awaitable[Handler]]


def check_role(
    identity: CertificateIdentity, method: str, cluster_id: ClusterID, now: float
) -> None:
    """Refuse a caller whose certificate does not allow it to make a call. Pure.

    Args:
        identity: what the caller's certificate says.
        method: the full name of the RPC.
        cluster_id: the ID of this cluster.
        now: seconds since the epoch.

    Raises:
        DeniedError: the caller may not make this call; the message has the reason.
        NotImplementedYetError: this RPC does not exist.
    """
    roles = AUTHORIZED.get(method)
    if roles is None:
        raise NotImplementedYetError(f"{method} is not supported on this port")
    check_identity(identity, cluster_id, now, roles=roles, action=f"call {method}")


class Authorizer(Guard):
    """The interceptor that checks callers; see `authorizing_interceptor`."""

    def __init__(
        self,
        cluster_id: ClusterID,
        store: Callable[[], Store | None],
        clock: Clock,
        knows_members: Callable[[], bool],
        is_promoted: Callable[[Calls], bool] = lambda _context: False,
    ) -> None:
        """See `authorizing_interceptor`."""
        self._cluster_id = cluster_id
        self._store = store
        self._clock = clock
        self._knows_members = knows_members
        self._is_promoted = is_promoted
        self._throttle = Throttle()
        self._calls = OpenCalls(clock)

    @override
    def check_methods(self, methods: Collection[str]) -> None:
        for method in sorted(methods):
            if method not in AUTHORIZED:
                raise InvariantViolationError(f"AUTHORIZED does not say who may call {method}")

    @override
    async def intercept_service(
        self, continuation: Continuation, handler_call_details: grpc.HandlerCallDetails
    ) -> Handler:
        handler = await continuation(handler_call_details)
        if handler is None:
            return handler
        method = handler_call_details.method
        lasts = handler.request_streaming or handler.response_streaming

        @asynccontextmanager
        async def guard(context: Context) -> AsyncIterator[None]:
            try:
                identity = await self._admitted(context, method)
                if not lasts:
                    yield
                    return
                with self._calls.opened(
                    identity, lambda: self._check_again(context, identity, method)
                ):
                    yield
            except SwarmError as error:
                await abort(context, error)

        return _guarded(handler, guard)

    async def run(self) -> None:
        """End the streams of callers that may not make the call any more, until cancelled."""
        store = self._store()
        assert store is not None
        await self._calls.follow(store.watch(Node))

    async def _admitted(self, context: Context, method: str) -> CertificateIdentity:
        """Return the caller's identity, or raise the reason why it may not make the call."""
        caller = "unknown"
        try:
            identity = identity_of(context)
            caller = identity.node_id
            check_role(identity, method, self._cluster_id, self._clock.wall())
            store = self._store()
            if store is None:
                return identity
            if method.startswith(_RAFT):
                self._check_peer(context, store, caller)
            else:
                await _check_row(store, caller, as_manager=_is_of_managers(method))
        except SwarmError as error:
            if self._throttle.is_due((caller, error.message), self._clock.monotonic()):
                log.warning("call_refused", peer_id=caller, method=method, reason=error.message)
            raise
        return identity

    def _check_peer(self, context: Context, store: Store, node_id: NodeID) -> None:
        if not self._is_promoted(context):
            _check_member(store, node_id, knows_members=self._knows_members())

    def _check_again(self, context: Context, identity: CertificateIdentity, method: str) -> None:
        """Raise an error if a caller that was admitted before may not go on."""
        check_role(identity, method, self._cluster_id, self._clock.wall())
        store = self._store()
        if store is None:
            return
        if method.startswith(_RAFT):
            self._check_peer(context, store, identity.node_id)
            return
        view = store.view()
        # The caller was in the cluster when it was admitted. So if the state refuses it now, the
        # state is not too old, and the refusal is final.
        check_row(
            view,
            identity.node_id,
            as_manager=_is_of_managers(method),
            is_newest=identity.node_id in view.nodes,
        )


def _is_of_managers(method: str) -> bool:
    return AUTHORIZED[method] == MANAGERS


async def _check_row(store: Store, node_id: NodeID, *, as_manager: bool) -> None:
    """Refuse a node as `check_row` does, but only by a state that is proven to be the newest.

    A node that is told that it was removed stops its tasks, so this must be true. Another manager
    may have become the leader, and let the node in or promoted it. A manager that does not lead
    therefore only answers that it does not know the node.
    """
    view = store.view()
    try:
        # A recorded removal is committed and final, however old the state is.
        check_row(view, node_id, as_manager=as_manager, is_newest=False)
    except UnavailableError:
        if not store.term:
            raise
    else:
        if node_id in view.nodes or not store.term:
            return
    check_row(await store.newest(), node_id, as_manager=as_manager, is_newest=True)


def _check_member(store: Store, node_id: NodeID, *, knows_members: bool) -> None:
    """Refuse a node that sends messages of the replicated log and is not a manager.

    These messages are how a manager gets the newest state. Until its state is as new as what it
    knows of the log's members, it accepts every member that is not recorded as removed.
    """
    view = store.view()
    if knows_members and node_id not in view.nodes:
        check_row(view, node_id, as_manager=False, is_newest=False)
        raise DeniedError(f"node {node_id} is not in this cluster, as far as this manager knows")
    check_row(view, node_id, as_manager=knows_members, is_newest=knows_members)


Admission = Callable[[Context], AbstractAsyncContextManager[None]]


def _guarded(handler: Handler, guard: Admission) -> Handler:
    """Wrap a handler of any of gRPC's four kinds, so that it runs inside of `guard`."""
    if handler.response_streaming:
        kind = handler.stream_stream if handler.request_streaming else handler.unary_stream
        make = (
            grpc.stream_stream_rpc_method_handler
            if handler.request_streaming
            else grpc.unary_stream_rpc_method_handler
        )
        return make(
            _streaming(kind, guard), handler.request_deserializer, handler.response_serializer
        )
    behaviour = handler.stream_unary if handler.request_streaming else handler.unary_unary
    make_unary = (
        grpc.stream_unary_rpc_method_handler
        if handler.request_streaming
        else grpc.unary_unary_rpc_method_handler
    )

    async def answer(request: Any, context: Any) -> Any:
        async with guard(context):
            return await _awaited(behaviour, request, context)

    return make_unary(answer, handler.request_deserializer, handler.response_serializer)


async def _awaited(behaviour: Any, request: Any, context: Any) -> Any:
    return await behaviour(request, context)


def _streaming(behaviour: Any, guard: Admission) -> Any:
    """Wrap a handler that streams answers; gRPC allows async generators and coroutines."""
    if inspect.isasyncgenfunction(behaviour):

        async def generate(request: Any, context: Context) -> AsyncIterator[Any]:
            async with guard(context):
                async for response in behaviour(request, context):
                    yield response

        return generate

    async def write(request: Any, context: Context) -> None:
        async with guard(context):
            await behaviour(request, context)

    return write


def authorizing_interceptor(
    cluster_id: ClusterID,
    store: Callable[[], Store | None],
    clock: Clock,
    *,
    knows_members: Callable[[], bool] = lambda: False,
    is_promoted: Callable[[Calls], bool] = lambda _context: False,
) -> Authorizer:
    """Make the interceptor that checks all calls on the node port; its `run` ends streams.

    Args:
        cluster_id: the ID of this cluster.
        store: returns the store with the cluster's state; None while there is none yet.
        clock: the clock by which certificates expire.
        knows_members: returns whether the store is as new as what is known of the log's members,
            so that it contains all of them. It is called often and must be quick.
        is_promoted: returns whether a caller is a manager whose promotion this one has missed.
    """
    return Authorizer(cluster_id, store, clock, knows_members, is_promoted)
