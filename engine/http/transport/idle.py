"""Closes connections that send no complete request in time.

The time counts from the beginning of the connection or from the end of the last answer. It does not
count while a request is being answered, so answers may take any time.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from aiohttp import web
from aiohttp.typedefs import Handler, Middleware
from aiohttp.web_protocol import RequestHandler


class IdleGuard:
    """Watches the connections of one listener that have no request in work."""

    def __init__(
        self, seconds: float, between: Callable[[web.Request], float] | None = None
    ) -> None:
        """Create the guard.

        Args:
            seconds: how long to wait for a complete request.
            between: how long to wait for the request after an answer, if that is not `seconds`.
        """
        self._seconds = seconds
        self._between = between
        # The connections without a request, and until when each may be so, in seconds of the event
        # loop. One timer serves all, since most connections have their next request long before.
        self._waiting: dict[RequestHandler, float] = {}
        self._alarm: asyncio.TimerHandle | None = None
        self._is_closed = False

    def watch(self, protocol: RequestHandler, seconds: float | None = None) -> None:
        """Begin to wait for a connection's next request."""
        self.forget(protocol)
        loop = asyncio.get_running_loop()
        if self._is_closed:
            # The connection was accepted just before the listener closed. It gets its transport in
            # the next iteration of the event loop, and can be closed then.
            loop.call_soon(loop.call_soon, protocol.force_close)
            return
        due = loop.time() + (self._seconds if seconds is None else seconds)
        self._waiting[protocol] = due
        self._wake_at(due, loop)

    def _wake_at(self, due: float, loop: asyncio.AbstractEventLoop) -> None:
        if self._alarm is not None:
            if self._alarm.when() <= due:
                return
            self._alarm.cancel()
        self._alarm = loop.call_at(due, self._expire)

    def forget(self, protocol: RequestHandler) -> None:
        """Stop waiting for a connection's request: it has arrived, or the connection has ended."""
        self._waiting.pop(protocol, None)

    @property
    def waiting_count(self) -> int:
        """The number of connections that have no request in work."""
        return len(self._waiting)

    def longest_waiting(self) -> RequestHandler | None:
        """Return the connection that has been without a request for the longest time, if any."""
        return next(iter(self._waiting), None)

    def close(self) -> None:
        """Close all connections that have no request in work."""
        self._is_closed = True
        if self._alarm is not None:
            self._alarm.cancel()
        for protocol in self._waiting:
            protocol.force_close()
        self._waiting.clear()

    def _expire(self) -> None:
        """Close the connections whose time has passed, and set the timer for the next one."""
        loop = asyncio.get_running_loop()
        assert self._alarm is not None
        now, self._alarm = max(loop.time(), self._alarm.when()), None
        for protocol in [one for one, due in self._waiting.items() if due <= now]:
            del self._waiting[protocol]
            protocol.force_close()
        if self._waiting:
            self._wake_at(min(self._waiting.values()), loop)

    def middleware(self) -> Middleware:
        """Return the middleware that tells the guard when a request begins and ends."""

        @web.middleware
        async def guarded(request: web.Request, handler: Handler) -> web.StreamResponse:
            self.forget(request.protocol)
            try:
                return await handler(request)
            finally:
                if request.transport is not None:
                    seconds = None if self._between is None else self._between(request)
                    self.watch(request.protocol, seconds)

        return guarded
