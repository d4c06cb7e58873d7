"""The requests that the proxies have reported lately. Pure.

Traffic is never stored: it is in the leader's memory, and a new leader starts without any.
"""

from __future__ import annotations

from collections import deque
from typing import NamedTuple

from proto.ids import ServiceID
from proto.routing.outcomes import RATE_SECONDS, Outcomes
from proto.routing.routefailures import RouteFailures

REPORT_SECONDS = 1.0
"""How often a proxy that has had requests reports them."""
KEPT_SECONDS = 60.0
"""How long reports are remembered."""


class Traffic(NamedTuple):
    """A number of requests, how many of them failed, and the sum of their response times."""

    requests: int = 0
    errors: int = 0
    seconds: float = 0.0

    def plus(self, other: Traffic) -> Traffic:
        """Return the sum of both."""
        return Traffic(
            self.requests + other.requests, self.errors + other.errors, self.seconds + other.seconds
        )

    @property
    def error_ratio(self) -> float:
        """The share of the requests that failed."""
        return self.errors / self.requests if self.requests else 0.0

    @property
    def latency_seconds(self) -> float:
        """The mean response time."""
        return self.seconds / self.requests if self.requests else 0.0


class Source(NamedTuple):
    """A route, and the spec version of the tasks that answered; 0 if the proxy itself did."""

    route: str
    spec_version: int


class TrafficLog:
    """The traffic of each service in the last minute, by second."""

    def __init__(self) -> None:
        """Start without any."""
        self._seconds: dict[ServiceID, deque[tuple[int, dict[Source, Traffic]]]] = {}
        self._swept_at = 0.0
        self.failures = RouteFailures()
        self.outcomes = Outcomes()

    def add(self, service_id: ServiceID, source: Source, traffic: Traffic, now: float) -> None:
        """Take a report; `now` is monotonic, here and below."""
        seconds = self._seconds.setdefault(service_id, deque(maxlen=int(KEPT_SECONDS) + 1))
        if not seconds or seconds[-1][0] != int(now):
            seconds.append((int(now), {}))
        sums = seconds[-1][1]
        sums[source] = sums.get(source, Traffic()).plus(traffic)
        if now - self._swept_at > KEPT_SECONDS:
            self._swept_at = now
            self._seconds = {
                key: kept for key, kept in self._seconds.items() if now - kept[-1][0] < KEPT_SECONDS
            }

    def by_version(self, service_id: ServiceID, seconds: float, now: float) -> dict[int, Traffic]:
        """Return a service's traffic that was reported in the last seconds, by spec version."""
        found: dict[int, Traffic] = {}
        for source, traffic in self._reported(service_id, min(seconds, KEPT_SECONDS), now):
            found[source.spec_version] = found.get(source.spec_version, Traffic()).plus(traffic)
        return found

    def recent(self, service_id: ServiceID, now: float) -> dict[str, Traffic]:
        """Return a service's traffic in the last `RATE_SECONDS`, by route."""
        found: dict[str, Traffic] = {}
        for source, traffic in self._reported(service_id, RATE_SECONDS, now):
            found[source.route] = found.get(source.route, Traffic()).plus(traffic)
        return found

    def _reported(
        self, service_id: ServiceID, seconds: float, now: float
    ) -> list[tuple[Source, Traffic]]:
        kept = self._seconds.get(service_id, ())
        return [pair for second, sums in kept if second >= now - seconds for pair in sums.items()]
