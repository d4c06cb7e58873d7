"""Forwards requests that only the leader can answer, and waits while there is no leader.

A manager that does not lead sends such a request to the leader's API port, with its own
certificate. During a fail-over it repeats the request until there is a new leader, if `attempts.py`
finds that safe. So clients see a pause and not an error. A request that was forwarded is never
forwarded again.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Mapping
from contextlib import AbstractAsyncContextManager

import aiohttp
import msgspec
import structlog
from aiohttp import web
from aiohttp.typedefs import Handler

from engine.consistency.attempts import (
    AttemptHistory,
    Destination,
    Ended,
    Kind,
    NextStep,
    in_doubt,
    next_attempt,
    no_leader,
    place_of,
)
from engine.consistency.freshness import Patience
from engine.consistency.leader import LeaderSession, LeaderWatch
from engine.fairness.admission import identify_caller
from engine.fairness.slots import Slots
from engine.gate.call import CALL, Call, declared
from engine.gate.middleware import NOT_LEADER, REFUSAL, UNKNOWN
from engine.gate.route import Audience, Place
from engine.http.requests import ATTEMPT, CALLER, RNG, Attempt, backend_of, body_bytes
from engine.images.trust.hooks import has_policies
from engine.interfaces.peers import Peers
from proto.deployments.gitwire import READING_SECONDS_MAX, REVIEW_PATH, SIGNATURE_HEADERS
from proto.errors import LockedError, NotLeaderError, ResourceExhaustedError, UnavailableError
from proto.ids import NodeID, new_id
from proto.parsing.json_text import JsonError, decode_json
from proto.sessions.managers import ManagerPeer
lazy from proto.images.trust import REVIEW_SECONDS_MAX

# Source: moby daemon/cluster/cluster.go (swarmRequestTimeout).
PAUSE_SECONDS_MAX = 20.0
# This is short, as the user who runs `swarm join` waits for it, and the joining node can ask
# another manager.
JOIN_PAUSE_SECONDS_MAX = 4.0
ANSWER_SECONDS_MAX = 30.0
WAITING_MAX = 4096
# How many connections of a pool to the leader one caller may use for one endpoint.
_READ_CONNECTIONS, _WRITE_CONNECTIONS = 4, 40

FORWARDED_BY = "Swarm-Forwarded-By"
OBJECT_ID = "Swarm-Object-Id"
REPEAT = "Swarm-Repeat"
SELF = "self"

_REVIEWED = ("service.create", "service.update", "stack.deploy", "stack.rollback")
_SENT_HEADERS = ("Content-Type", "User-Agent", "X-Registry-Auth", *SIGNATURE_HEADERS)
_PASSED_HEADERS = ("Content-Type", "Warning", "Retry-After")

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


class _Unsettled(msgspec.Struct, frozen=True):
    """An attempt that gave no answer; `sentence` is the reason."""

    ended: Ended
    sentence: str = ""


class _ErrorBody(msgspec.Struct, frozen=True):
    """The body of an error."""

    message: str = ""


class Forwarder:
    """Forwards the requests of one application to the leader."""

    def __init__(
        self, peers: Peers, patience: Patience, pause_seconds_max: float = PAUSE_SECONDS_MAX
    ) -> None:
        """Create the forwarder.

        A request waits for a leader for `pause_seconds_max` at most; for reads, `patience` decides.
        """
        self._peers = peers
        self._pause_seconds_max = pause_seconds_max
        self._watch = LeaderWatch(peers.leader, lambda: peers.is_majority_lost)
        self._session = LeaderSession(peers.credentials)
        self._waiting = 0
        self._read_slots, self._write_slots = Slots(_READ_CONNECTIONS), Slots(_WRITE_CONNECTIONS)
        self._patience = patience
        self._is_closing = False

    async def serve(self, request: web.Request, handler: Handler, kind: Kind) -> web.StreamResponse:
        """Let the leader answer a request, be it this manager or another one.

        Raises:
            SwarmError: the handler has raised it, or there is no leader.
        """
        loop = asyncio.get_running_loop()
        started = loop.time()
        limit = self._limit_of(request, kind)
        object_id = new_id(request.app[RNG])
        progress = AttemptHistory()
        lost_after = math.inf
        if self._waiting >= WAITING_MAX:
            raise ResourceExhaustedError(
                f"{self._waiting} requests are already waiting for the leader: try again later"
            )
        self._waiting += 1
        try:
            while True:
                # This raises if the node is not a manager, or is locked.
                backend_of(request).control()
                attempt = Attempt(object_id, is_repeat=progress.is_in_doubt)
                done = await self._try(request, handler, kind, attempt)
                if isinstance(done, web.StreamResponse):
                    return done
                waited, is_lost = loop.time() - started, self._peers.is_majority_lost
                lost_after = min(lost_after, waited) if is_lost else math.inf
                step, progress = next_attempt(
                    done.ended,
                    kind,
                    progress,
                    waited=waited,
                    limit=limit,
                    is_majority_lost=is_lost,
                    lost_after=lost_after,
                )
                if step is NextStep.STOP_WITHOUT_LEADER and kind is Kind.READ:
                    self._patience.failed(loop.time())
                    # The answer has this manager's own state, and a header that it may be stale.
                    return await handler(request)
                if step is not NextStep.REPEAT:
                    if _is_for_joining(request) and done.sentence:
                        # Joining again is harmless, so the reason is enough.
                        raise UnavailableError(done.sentence)
                    raise self._given_up(step, done.sentence)
                await self._watch.tick()
                if self._is_closing:
                    raise UnavailableError("this daemon is stopping: use another manager")
        finally:
            self._waiting -= 1

    def _limit_of(self, request: web.Request, kind: Kind) -> float:
        if kind is Kind.READ:
            # This manager can answer reads itself, from a state that may be stale.
            pause = self._patience.seconds(asyncio.get_running_loop().time())
            return min(pause, self._pause_seconds_max)
        if _is_for_joining(request):
            return min(JOIN_PAUSE_SECONDS_MAX, self._pause_seconds_max)
        return self._pause_seconds_max

    def _given_up(self, step: NextStep, sentence: str) -> UnavailableError:
        if step is NextStep.STOP_IN_DOUBT and sentence and not self._peers.is_majority_lost:
            return UnavailableError(in_doubt(sentence))
        reason = no_leader(self._peers.quorum())
        return UnavailableError(in_doubt(reason) if step is NextStep.STOP_IN_DOUBT else reason)

    async def _try(
        self, request: web.Request, handler: Handler, kind: Kind, attempt: Attempt
    ) -> web.StreamResponse | _Unsettled:
        is_leader = self._peers.is_leader
        if is_leader:
            return await _answer_here(request, handler, attempt)
        leader = self._peers.leader()
        own = self._session.own().node_id
        if leader is None or place_of(own, leader, is_leader=is_leader) is not Destination.THERE:
            return _Unsettled(Ended.NOTHING_DONE)
        async with self._find_slots(request):
            if self._peers.leader() != leader:
                return _Unsettled(Ended.NOTHING_DONE)
            return await self._ask_leader(request, leader, kind, attempt)

    def _find_slots(self, request: web.Request) -> asyncio.Semaphore:
        route = declared(request)
        slots = self._read_slots if route.is_read else self._write_slots
        return slots.get((identify_caller(request[CALL]), route.endpoint))

    async def _ask_leader(
        self, request: web.Request, leader: ManagerPeer, kind: Kind, attempt: Attempt
    ) -> web.StreamResponse | _Unsettled:
        """Send the request to another manager, which leads."""
        body = await body_bytes(request)
        own = self._session.own()
        headers = {name: request.headers[name] for name in _SENT_HEADERS if name in request.headers}
        headers |= {FORWARDED_BY: own.node_id, OBJECT_ID: attempt.object_id}
        headers |= request[CALL].voucher(own.node_id)
        if attempt.is_repeat:
            headers[REPEAT] = "1"
        lost = f"lost the connection to the leader {leader.node_id} ({leader.address})"
        try:
            async with (
                self._watch.while_leading(leader, _answer_seconds(request)),
                self._session.ask(
                    leader,
                    request.method,
                    _path_for_leader(request, own.node_id),
                    body=body,
                    headers=headers,
                    # If an older connection of the pool breaks, it is not known whether the
                    # request was carried out.
                    is_pooled=kind is not Kind.ONCE and request.method != "DELETE",
                ) as answer,
            ):
                refusal = answer.headers.get(REFUSAL, "")
                if refusal == NOT_LEADER:
                    return _Unsettled(Ended.NOTHING_DONE)
                if refusal == UNKNOWN:
                    return _Unsettled(Ended.UNKNOWN, _sentence_in(await answer.read()))
                return _answered(answer, await answer.read())
        except (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError) as error:
            log.debug("leader_not_reached", node_id=leader.node_id, error=type(error).__name__)
            return _Unsettled(Ended.NOTHING_DONE)
        except (aiohttp.ClientError, OSError) as error:  # Time-outs are OSErrors.
            log.debug("leader_lost", node_id=leader.node_id, error=type(error).__name__)
            return _Unsettled(Ended.UNKNOWN, lost)

    def passed_on(
        self,
        call: Call,
        manager: ManagerPeer,
        method: str,
        raw_path: str,
        *,
        body: bytes | AsyncIterator[bytes],
        headers: Mapping[str, str],
    ) -> AbstractAsyncContextManager[aiohttp.ClientResponse]:
        """Send a request to any manager once, on behalf of the caller of another request."""
        own = self._session.own().node_id
        headers = {**headers, FORWARDED_BY: own, **call.voucher(own)}
        return self._session.ask(
            manager, method, raw_path, body=body, headers=headers, is_pooled=False
        )

    def stop_waiting(self) -> None:
        """Refuse the requests that wait for a leader, as the server stops."""
        self._is_closing = True
        self._watch.wake()

    async def close(self) -> None:
        """Close the connections to the leader."""
        await self._session.close()


FORWARDER: web.AppKey[Forwarder] = web.AppKey("forwarder", Forwarder)


async def _answer_here(
    request: web.Request, handler: Handler, attempt: Attempt
) -> web.StreamResponse | _Unsettled:
    """Answer the request on this manager, which leads."""
    request[ATTEMPT] = attempt
    try:
        return await handler(request)
    except NotLeaderError:
        return _Unsettled(Ended.NOTHING_DONE)
    except LockedError:
        raise
    except UnavailableError as error:
        return _Unsettled(Ended.UNKNOWN, error.message)


def _answer_seconds(request: web.Request) -> float:
    """Give the leader time for slow work, such as checking images if there is a policy."""
    if declared(request).path == REVIEW_PATH:
        return ANSWER_SECONDS_MAX + READING_SECONDS_MAX
    is_reviewed = declared(request).action in _REVIEWED and has_policies(request)
    extra_seconds = REVIEW_SECONDS_MAX if is_reviewed else declared(request).extra_seconds
    return ANSWER_SECONDS_MAX + extra_seconds


def _is_for_joining(request: web.Request) -> bool:
    return declared(request).audience is not Audience.AUTHORIZED


def _sentence_in(body: bytes) -> str:
    """Return the message in the leader's error response."""
    try:
        return decode_json(body, _ErrorBody).message
    except JsonError:
        return "the leader failed"


def _answered(answer: aiohttp.ClientResponse, body: bytes) -> web.Response:
    """Convert the leader's response to one for the client."""
    headers = {name: answer.headers[name] for name in _PASSED_HEADERS if name in answer.headers}
    return web.Response(status=answer.status, body=body, headers=headers)


def _path_for_leader(request: web.Request, own: NodeID) -> str:
    """Return the request's path for the leader, with this node's ID in place of `self`."""
    path = request.rel_url.raw_path_qs
    if declared(request).resource.kind == "node" and request.match_info.get("id") == SELF:
        return path.replace(f"/{SELF}", f"/{own}", 1)
    return path


@web.middleware
async def sent_to_leader(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Forward requests that only the leader can answer; answer all others here."""
    from engine.nodes.forwarding.ownnetworks import concerns_this_node  # noqa: PLC0415 -- late

    forwarder = request.app.get(FORWARDER)
    if forwarder is None:
        return await handler(request)
    if CALLER in request and FORWARDED_BY in request.headers:
        # Another manager has forwarded this request. To forward it again could go in circles.
        request[ATTEMPT] = Attempt(
            request.headers.get(OBJECT_ID, ""), is_repeat=REPEAT in request.headers
        )
        return await handler(request)
    route = declared(request)
    if route.place is not Place.LEADER or await concerns_this_node(request):
        return await handler(request)
    return await forwarder.serve(request, handler, route.retry_for(request.query))
