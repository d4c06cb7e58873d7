"""The gate's step that counts a request, chooses its lane, or rejects it with status 429."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Awaitable, Callable
from http import HTTPStatus

from aiohttp import hdrs, web
from aiohttp.typedefs import Handler

from engine.fairness.lanes import Lane, Ticket
from engine.fairness.limits import Flow, RequestCounts
from engine.fairness.priority import WritePriority
from engine.fairness.slots import Slots
from engine.gate.call import CALL, Call
from engine.gate.route import Route
from engine.gate.targets import Scope
from engine.http.monitoring.figures import ApiFigures
from engine.http.requests import json_response
from proto.errors import TooManyRequestsError
from proto.system.shares import Shares

BULK_SLICE_SECONDS = 0.001
_BULK_GAP_ITERATIONS = 4
# Long enough for concurrent writes to share a sync of the log.
_PROMPT_SLICE_SECONDS = 0.02
# Beyond this many reads in progress, those of single objects are treated like lists.
_PROMPT_READS = 64
# What the start of a stream or a failed authentication is charged.
_FLAT_SECONDS = 0.001
_RETRY_SECONDS = 1
_REJECTIONS_PER_SECOND = 500
_THREADS_PER_FLOW = 2
STREAMS_MAX = 240
"""Of all restricted callers: fewer than the connections of a port, or those to a node."""

_TICKET: web.RequestKey[Ticket] = web.RequestKey("ticket", Ticket)
_HAS_STREAM: web.RequestKey[bool] = web.RequestKey("has stream", bool)


class Admission:
    """The requests in progress on the listeners of one daemon."""

    def __init__(self, figures: ApiFigures) -> None:
        """Report to `figures`."""
        self.threads = Slots(_THREADS_PER_FLOW)
        self.streams = Shares(STREAMS_MAX)
        self.task_logs: dict[str, Shares] = {}
        self._figures = figures
        self._counts = RequestCounts()
        self._priority = WritePriority()
        self._prompt = Lane(_PROMPT_SLICE_SECONDS, 1)
        self._bulk = Lane(BULK_SLICE_SECONDS, _BULK_GAP_ITERATIONS, self._priority)
        self._numbers = itertools.count()
        self._reads = 0
        self._resume_at = 0.0

    async def serve(
        self, request: web.Request, route: Route, handler: Handler
    ) -> web.StreamResponse:
        """Run the rest of the gate for an authenticated request, when it is its turn."""
        is_list = route.is_read and route.resource.scope is Scope.LISTED
        is_bulk = is_list or (route.is_read and self._reads >= _PROMPT_READS)
        ticket = request[_TICKET] = self._create_ticket(
            request[CALL], self._bulk if is_bulk else self._prompt, route.endpoint
        )
        try:
            if not route.is_stream and not route.body.is_streamed:
                return await self._serve_counted(request, route, handler, ticket)
            await ticket.take_turn()
            if is_list:
                return await ticket.measure(handler(request))
            ticket.charge(_FLAT_SECONDS)
            return await handler(request)
        finally:
            ticket.close()
            if request.pop(_HAS_STREAM, False):
                self.streams.release(ticket.flow.caller)

    async def delay_error(self, call: Call) -> None:
        """Let a request that reaches no handler wait for a turn before it gets its error."""
        ticket = self._create_ticket(call, self._bulk, "")
        try:
            await ticket.take_turn()
            ticket.charge(_FLAT_SECONDS)
        finally:
            ticket.close()

    def _create_ticket(self, call: Call, lane: Lane, endpoint: str) -> Ticket:
        flow = Flow(identify_caller(call), endpoint)
        return Ticket(lane, next(self._numbers), flow, call.principal.source)

    async def _serve_counted(
        self, request: web.Request, route: Route, handler: Handler, ticket: Ticket
    ) -> web.StreamResponse:
        if reason := self._counts.admit(ticket.flow):
            return self._reject(request, reason)
        self._figures.in_progress += 1
        if route.is_read:
            self._reads += 1
        else:
            self._priority.begin_write(ticket.number, asyncio.get_running_loop().time())
        try:
            await ticket.take_turn()
            return await ticket.measure(handler(request))
        finally:
            self._counts.release(ticket.flow)
            self._figures.in_progress -= 1
            if route.is_read:
                self._reads -= 1
            else:
                self._priority.end_write(ticket.number)

    def _reject(self, request: web.Request, reason: str) -> web.Response:
        self._figures.rejections += 1
        # Rejections cost time too, so a client that retries at once is read at a limited rate.
        # A manager's connection carries the requests of other callers as well.
        if request.transport is not None and not request[CALL].via:
            loop = asyncio.get_running_loop()
            due = max(self._resume_at, loop.time()) + 1 / _REJECTIONS_PER_SECOND
            self._resume_at = min(due, loop.time() + _RETRY_SECONDS)
            request.transport.pause_reading()
            loop.call_at(self._resume_at, _resume_reading, request.transport)
        response = json_response({"message": reason}, HTTPStatus.TOO_MANY_REQUESTS)
        response.headers[hdrs.RETRY_AFTER] = str(_RETRY_SECONDS)
        return response


ADMISSION: web.AppKey[Admission] = web.AppKey("admission", Admission)


def _resume_reading(transport: asyncio.Transport) -> None:
    if not transport.is_closing():
        transport.resume_reading()


def identify_caller(call: Call) -> str:
    """Name whose share a request uses. All credentials of an account have the same."""
    principal = call.principal
    if principal.kind == "local":
        return f"local:{principal.id}@{call.via}"  # Each machine has its own users.
    if principal.id or ":" not in principal.source:
        return f"{principal.kind}:{principal.id or principal.source}"
    from engine.gate.credentials.throttle import network_of  # noqa: PLC0415 -- only with IPv6

    return f"{principal.kind}:{network_of(principal.source)}"


def is_limited(call: Call) -> bool:
    """Tell whether a caller gets only a share of the streams; administrators and nodes do not."""
    return call.is_restricted and call.principal.kind in {"user", "anonymous"}


def count_stream(request: web.Request, route: Route | None = None) -> None:
    """Count a request that keeps its connections for as long as its client likes, until it ends.

    With a route, it counts only if that is a stream or an upload.

    Raises:
        TooManyRequestsError: the caller has its share of these already.
    """
    is_short = route is not None and not (route.is_stream or route.body.is_streamed)
    if is_short or _HAS_STREAM in request or not is_limited(request[CALL]):
        return
    streams, caller = request.app[ADMISSION].streams, request[_TICKET].flow.caller
    if not streams.take(caller):
        raise TooManyRequestsError(
            f"too many streams: you already have {streams.held[caller]} open on this node, such as "
            "logs, exec commands and uploads: close some"
        )
    request[_HAS_STREAM] = True


async def take_turn(request: web.Request) -> None:
    """Let other work go first if it is due; a handler calls this between the steps of long work."""
    ticket = request.get(_TICKET)
    await (asyncio.sleep(0) if ticket is None else ticket.take_turn())


async def run_in_thread[T](
    request: web.Request,
    work: Callable[[], T],
    begin: Callable[[Callable[[], T]], Awaitable[T]] = asyncio.to_thread,
) -> T:
    """Run the work of a read in a thread, of which a caller has only a few for each endpoint."""
    ticket = request[_TICKET]
    slots = request.app[ADMISSION].threads.get(ticket.flow)
    await slots.acquire()
    try:
        await ticket.take_turn()
        running = asyncio.ensure_future(begin(work))
    except BaseException:
        slots.release()
        raise
    # The thread goes on if the client disconnects, so it keeps its slot.
    running.add_done_callback(lambda _: slots.release())
    return await asyncio.shield(running)
