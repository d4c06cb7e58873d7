"""Finds the routes on which most requests fail, from the proxies' reports. Pure.

A route has a record only from a failed request until most recent ones succeed, so a healthy route
costs one lookup for each report. Silence ends no failure. Times are monotonic.
"""

from __future__ import annotations

from collections import deque
from math import inf

from proto.routing.outcomes import FAILURES_MIN

_WINDOW_SECONDS = 20
_WINDOW_REQUESTS_MIN = 5
"""On a quiet route, the window reaches back to this many requests."""
_FAILED_MIN = 2
_CERTAIN_SECONDS = 30.0
"""Fewer errors than `FAILURES_MIN`, or clients that give up, count once they span this time."""
GAPS_MIN, GAPS_SECONDS = 3, 900.0
"""So many separate times without a task within this period are a route that keeps going down."""
_APART_SECONDS = 10.0
"""Failures are of one gap unless there were answers, and this much time, between them."""


class _Window:
    """The recent requests of a route."""

    def __init__(self, now: float) -> None:
        self.requests = self.failed = self.errors = 0
        self.began_at = self.failed_at = now
        self._reports: deque[tuple[int, int, int]] = deque()

    def add(self, requests: int, failed: int, now: float) -> None:
        self.requests += requests
        self.failed += failed
        if 2 * failed > requests:
            self.failed_at = now
        if self._reports and self._reports[-1][0] == int(now):
            _, earlier_requests, earlier_failed = self._reports.pop()
            requests, failed = requests + earlier_requests, failed + earlier_failed
        self._reports.append((int(now), requests, failed))
        while True:
            second, requests, failed = self._reports[0]
            if now - second <= _WINDOW_SECONDS or self.requests - requests < _WINDOW_REQUESTS_MIN:
                return
            self._reports.popleft()
            self.requests -= requests
            self.failed -= failed


class _Gaps:
    """When a route's last gaps began. Once it keeps going down, it does until they are all old."""

    def __init__(self) -> None:
        self.began: deque[float] = deque(maxlen=GAPS_MIN)
        self.failed_at = -inf
        self.has_served = True
        self.is_flapping = False


class RouteFailures:
    """The leader's record of failing routes."""

    def __init__(self) -> None:
        """Start without any."""
        self._windows: dict[str, _Window] = {}
        self._gaps: dict[str, _Gaps] = {}

    def add(self, route: str, requests: int, errors: int, now: float, abandoned: int = 0) -> None:
        """Take what a proxy has counted."""
        failed = min(errors + abandoned, requests)
        if not failed and (gaps := self._gaps.get(route)) is not None:
            gaps.has_served = True
        window = self._windows.get(route)
        if window is None and 2 * failed > requests:
            window = self._windows[route] = _Window(now)
        if window is not None and not failed and now - window.failed_at > _WINDOW_SECONDS:
            self.forget(route)
        elif window is not None:
            window.add(requests, failed, now)
            window.errors += errors

    def forget(self, route: str) -> None:
        """Forget the failed requests of a route."""
        self._windows.pop(route, None)

    def note_gap(self, route: str, now: float) -> None:
        """Note that a proxy has just found no task for a request."""
        gaps = self._gaps.setdefault(route, _Gaps())
        if gaps.has_served and now - gaps.failed_at >= _APART_SECONDS:
            gaps.began.append(now)
            gaps.is_flapping |= len(gaps.began) == GAPS_MIN and now - gaps.began[0] <= GAPS_SECONDS
        gaps.failed_at, gaps.has_served = now, False

    def forget_gaps(self, route: str) -> None:
        """Forget the gaps of a route that something else explains."""
        self._gaps.pop(route, None)

    def list_gapped(self, now: float) -> dict[str, bool]:
        """Return the routes with recent gaps, and whether each keeps going down."""
        self._gaps = {k: g for k, g in self._gaps.items() if now - g.failed_at <= GAPS_SECONDS}
        return {route: gaps.is_flapping for route, gaps in self._gaps.items()}

    def assume(self, route: str, now: float) -> None:
        """Count a route as failing, since the previous leader has found it so."""
        if route not in self._windows:
            self.add(route, FAILURES_MIN, FAILURES_MIN, now)

    def find_failing(self, now: float) -> dict[str, float]:
        """Return the failing routes with the times of their last failures; forget the others."""
        failing = {}
        for route, window in list(self._windows.items()):
            if 2 * window.failed <= window.requests:
                if now - window.failed_at > _WINDOW_SECONDS:
                    self.forget(route)
            elif window.failed >= _FAILED_MIN:
                failing[route] = window.failed_at
        return failing

    def is_certain(self, route: str) -> bool:
        """Tell whether a failing route's record is more than a few clients' bad luck."""
        window = self._windows[route]
        is_lasting = window.failed_at - window.began_at >= _CERTAIN_SECONDS
        return is_lasting or window.errors >= FAILURES_MIN
