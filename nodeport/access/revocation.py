"""Refuses calls of nodes that were removed or demoted, although their certificates are still valid.

A certificate says which role its node had when it was issued. A node that was removed or demoted
keeps its certificate until that expires. So every call is checked against the node's row in the
cluster's state when the call begins. A stream is checked again whenever the row changes, and when
the certificate expires.

`check_row` is pure. `OpenCalls` keeps the streams of one server and belongs to one event loop. This
module does not import grpc, as the API port uses it, too, which a single manager also has.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Iterable, Iterator
from types import TracebackType
from typing import Protocol, runtime_checkable

import structlog

from pki.identity import CertificateIdentity
from proto.clock import Clock
from proto.errors import DeniedError, RemovedError, SwarmError, UnavailableError, copy_error
from proto.ids import NodeID
from proto.objects import ClientCertificate, Cluster, Node, NodeRole

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

LOOK_SECONDS_MAX = 5.0
"""How many seconds after the end of its certificate a stream is ended at the latest."""


class Nodes(Protocol):
    """The table of nodes."""

    def get(self, row_id: str) -> Node | None:
        """Return the node with this ID."""

    def __contains__(self, row_id: str) -> bool: ...

    def __len__(self) -> int: ...


class View(Protocol):
    """The part of the cluster's state that says who belongs to it."""

    @property
    def cluster(self) -> Cluster | None:
        """The cluster's row; None on a manager that has not received the state yet."""

    @property
    def nodes(self) -> Nodes:
        """Its nodes."""


@runtime_checkable
class Change(Protocol):
    """The change of a row. Any other event of a watch says that changes were missed."""

    old: object
    new: object


class Watch(Protocol):
    """The events of the store, from when its context is entered."""

    async def __aenter__(self) -> object: ...

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None: ...

    async def __anext__(self) -> Iterable[object]: ...

    def drain(self) -> Iterable[object]:
        """Return the events that are queued, without waiting."""


class Store(Protocol):
    """What the node port needs of a manager's store."""

    @property
    def term(self) -> int:
        """The term in which this manager leads; 0 if it does not."""

    def view(self) -> View:
        """Return the committed state as this manager knows it."""

    async def newest(self) -> View:
        """Return a state with all that was committed before this call; only on the leader."""

    def watch(self, kind: type[Node], /) -> Watch:
        """Return a watch on the nodes."""


def check_row(view: View, node_id: NodeID, *, as_manager: bool, is_newest: bool) -> None:
    """Refuse a node that is not in the cluster, or a worker if only managers may make the call.

    Only the leader has the newest state. On another manager a new node's row may still be missing,
    or may not show yet that the node was promoted.

    Args:
        view: the cluster's state.
        node_id: the caller's node ID, from its certificate.
        as_manager: whether only managers may make this call.
        is_newest: whether `view` contains everything that was committed before the call.

    Raises:
        RemovedError: the node is not in the cluster.
        DeniedError: the node is not a manager.
        UnavailableError: the node is not a manager by this state, which may be too old.
    """
    node = view.nodes.get(node_id)
    if node is None:
        removed = view.cluster.removed_nodes if view.cluster is not None else ()
        if any(other.id == node_id for other in removed):
            raise RemovedError(node_id, is_known=True)
        if is_newest:
            # The node has a certificate of this cluster, so it was in the cluster once.
            raise RemovedError(node_id)
        return
    if as_manager and node.role is not NodeRole.MANAGER:
        sentence = f"node {node_id} is not a manager of this cluster"
        if not is_newest:
            raise UnavailableError(f"{sentence}, as far as this manager knows")
        raise DeniedError(
            f"{sentence} any more: its manager certificate is not accepted, and will be replaced "
            "when the node renews it"
        )


def check_candidate(view: View, node_id: NodeID) -> None:
    """Refuse a node that must not join the group of managers that replicate the log.

    Unlike `check_row`, this function also checks the role in the node's spec. A manager that is
    being demoted is a manager until it has left the group, but it must not join the group again.

    Raises:
        RemovedError: the node is not in the cluster.
        DeniedError: the node is not a manager, or is being demoted.
    """
    check_row(view, node_id, as_manager=True, is_newest=True)
    node = view.nodes.get(node_id)
    if node is not None and node.spec.role is not NodeRole.MANAGER:
        raise DeniedError(f"node {node_id} is being demoted: it cannot join the managers again")


class OpenCall:
    """An open call; `refusal` is the reason if it was ended by `OpenCalls`."""

    def __init__(self, identity: CertificateIdentity, check: Callable[[], None]) -> None:
        """Create the record of a call that the current task of asyncio serves."""
        task = asyncio.current_task()
        assert task is not None
        self.task = task
        self.identity = identity
        self.check = check
        self.refusal: SwarmError | None = None


class OpenCalls:
    """The open streams of a server; ends each when its caller may not make the call any more."""

    def __init__(self, clock: Clock) -> None:
        """Begin without streams; `clock` is the clock by which certificates expire."""
        self._clock = clock
        self._calls: dict[NodeID, list[OpenCall]] = {}

    @contextlib.contextmanager
    def opened(
        self, identity: CertificateIdentity, check: Callable[[], None]
    ) -> Iterator[OpenCall]:
        """Register the call that the current task serves, as long as the block runs.

        Args:
            identity: the caller's identity.
            check: raises a `SwarmError` if the caller may not make the call now. It must be quick.

        Raises:
            SwarmError: the call was ended meanwhile; this is the error that `check` raised.
        """
        call = OpenCall(identity, check)
        calls = self._calls.setdefault(identity.node_id, [])
        calls.append(call)
        try:
            yield call
        except asyncio.CancelledError:
            if call.refusal is None:
                raise
            call.task.uncancel()
            raise call.refusal from None
        finally:
            calls.remove(call)
            if not calls and self._calls.get(identity.node_id) is calls:
                del self._calls[identity.node_id]

    @property
    def count(self) -> int:
        """The number of open calls."""
        return sum(len(calls) for calls in self._calls.values())

    async def follow(self, watch: Watch) -> None:
        """Check calls again when a caller's row changes or a certificate expires, until cancelled.

        Args:
            watch: a watch of the callers' rows, which is not entered yet: of nodes, and on the API
                port of clients and the cluster as well.
        """
        async with watch:
            looked_at = self._clock.monotonic()
            while True:
                try:
                    async with asyncio.timeout(LOOK_SECONDS_MAX):
                        self._sort((*await anext(watch), *watch.drain()))
                except TimeoutError:
                    pass
                except StopAsyncIteration:
                    return
                if self._clock.monotonic() - looked_at >= LOOK_SECONDS_MAX:
                    self.look_at_dates()
                    looked_at = self._clock.monotonic()

    def _sort(self, events: Iterable[object]) -> None:
        for event in events:
            if not isinstance(event, Change):
                self.look()
                return
            row = event.old if event.new is None else event.new
            match row:
                case Node() if event.new is None:
                    for call in list(self._calls.get(row.id, ())):
                        _end(call, RemovedError(row.id, is_known=True))
                case Node():
                    self.look(row.id)
                case ClientCertificate():
                    self.look(NodeID(row.id))
                case Cluster():  # It may not trust a root certificate any more.
                    self.look()
                case _:
                    pass

    def look(self, node_id: NodeID | None = None) -> None:
        """End the calls of a node, or of all nodes, that are not allowed any more."""
        named = list(self._calls) if node_id is None else [node_id]
        for name in named:
            for call in list(self._calls.get(name, ())):
                _look_at(call)

    def snapshot(self) -> list[OpenCall]:
        """Return the calls that are open now."""
        return [call for calls in self._calls.values() for call in calls]

    def end(self, calls: list[OpenCall], reason: SwarmError) -> None:
        """End those of some calls that are still open."""
        for call in calls:
            if any(call is other for other in self._calls.get(call.identity.node_id, ())):
                _end(call, copy_error(reason))

    def look_at_dates(self) -> None:
        """Check the calls whose certificates have expired."""
        now = self._clock.wall()
        for calls in list(self._calls.values()):
            for call in list(calls):
                if now >= call.identity.valid_until:
                    _look_at(call)


def _look_at(call: OpenCall) -> None:
    try:
        call.check()
    except SwarmError as error:
        _end(call, error)


def _end(call: OpenCall, reason: SwarmError) -> None:
    if call.refusal is None:
        call.refusal = reason
        call.task.cancel()
        log.warning("call_ended", peer_id=call.identity.node_id, reason=reason.message)
