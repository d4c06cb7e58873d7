"""Reads the proxy's counters regularly, for this node's metrics and for the leader."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Container, Sequence

import structlog

from proto.errors import SwarmError
from proto.monitoring.metrics import Family, by_label
from proto.routing.proxy import RouteCounters
from proto.routing.traffic import REPORT_SECONDS, Traffic

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

Report = Callable[[Sequence[RouteCounters]], Awaitable[None]]


class TrafficMeter:
    """Sums the requests of each route since the daemon started."""

    def __init__(
        self,
        read: Callable[[], Awaitable[list[RouteCounters]]],
        routes: Callable[[], Container[str] | None],
        report: Report,
    ) -> None:
        """Count nothing yet.

        Args:
            read: returns the counts since its previous call.
            routes: returns the names of the present routes; None while they are not known.
            report: sends counts to the leader.
        """
        self._read = read
        self._routes = routes
        self._report = report
        self._totals: dict[str, Traffic] = {}

    async def run(self) -> None:
        """Count until cancelled."""
        while True:
            await asyncio.sleep(REPORT_SECONDS)
            counted = [
                found
                for found in await self._read()
                if found.requests or found.waiting or found.is_avoided
            ]
            for counters in (found for found in counted if found.requests):
                traffic = Traffic(counters.requests, counters.errors, counters.seconds)
                self._totals[counters.route] = traffic.plus(
                    self._totals.get(counters.route, Traffic())
                )
            if (routes := self._routes()) is not None:
                self._totals = {name: sums for name, sums in self._totals.items() if name in routes}
            try:
                if counted:
                    await self._report(counted)
            except SwarmError as error:
                log.debug("traffic_not_reported", error=error.message)

    def count_requests(self) -> dict[str, tuple[int, int]]:
        """Return the requests and the errors of each route that has had any."""
        return {route: (sums.requests, sums.errors) for route, sums in self._totals.items()}

    def families(self) -> list[Family]:
        """Return the metrics of the routes that have had requests."""
        totals = sorted(self._totals.items())
        return [
            by_label(
                f"swarm_route_{name}_total",
                "counter",
                text,
                "route",
                [(route, traffic[position]) for route, traffic in totals],
            )
            for position, (name, text) in enumerate(
                (
                    ("requests", "Requests through this node's proxy."),
                    ("errors", "Requests with a status of 500 or more, or without a response."),
                    ("response_seconds", "Sum of the times until the responses began."),
                )
            )
        ]
