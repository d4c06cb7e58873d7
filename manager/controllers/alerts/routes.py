"""Gathers the facts about routes. It sends no request, and is loaded once there is a proxy."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Mapping

from manager.alerts.rules.routes import find_rejected_routes
from manager.alerts.situation import Facts
from manager.controllers.context import Context
from manager.health.judge import select_failing_routes
from manager.proxy.reports import find_rollout
from manager.proxy.table import KINDS
from manager.store import View
from proto.ids import ServiceID
from proto.objects import Alert
from proto.objects.alerts import ERRORS_RULE, FLAPPING_RULE
from proto.routing.routes import read_routes

_TABLE_SECONDS = 10.0
"""The least time between two computations of the route table."""


class RouteObserver:
    """Knows the routes whose requests fail, and those that the proxies are not given."""

    def __init__(self, context: Context, view: View) -> None:
        """Resume from the open alerts, since a new leader has seen no requests."""
        self._failures = context.manager.route_failures
        self._outcomes = context.manager.outcomes
        self._clock = context.clock
        self._tables: list[object] = [None] * len(KINDS)
        self._judged_at = -math.inf
        self._rejected: Mapping[ServiceID, Mapping[str, str]] = {}
        alerts = (r for r in view.table(Alert) if r.rule == ERRORS_RULE and r.is_present)
        for service in filter(None, (view.services.get(key) for r in alerts for key in r.items)):
            for route in read_routes(service.spec.labels)[0]:
                self._failures.assume(route.name, self._clock.monotonic())

    async def add_facts(self, view: View, facts: Facts) -> Facts:
        """Return the facts with those about routes."""
        now = self._clock.monotonic()
        offset = self._clock.wall() - now
        if now >= self._judged_at + _TABLE_SECONDS:
            tables: list[object] = [view.table(kind) for kind in KINDS]
            if any(new is not old for new, old in zip(tables, self._tables, strict=True)):
                self._rejected = await asyncio.to_thread(find_rejected_routes, view)
            self._tables, self._judged_at = tables, now
        failing = {key: round(at + offset) for key, at in self._failures.find_failing(now).items()}
        for route in failing.keys() - select_failing_routes(view, failing).keys():
            self._failures.forget(route)
        services = (row for route in failing for row in view.services.find("route", route))
        return facts._replace(
            failing_routes=failing,
            rejected_routes=self._rejected,
            flapping_routes=self._list_flapping(view, now),
            unanswered=frozenset(
                row.id
                for row in services
                if self._outcomes.read(row.id, find_rollout(row), now).failed
            ),
        )

    def _list_flapping(self, view: View, now: float) -> frozenset[str]:
        """Leave out the gaps of which another alert has told, so that none follows it."""
        if not (gapped := self._failures.list_gapped(now)):
            return frozenset()
        alerts = [row for row in view.table(Alert) if not row.resolved_at]
        own = {row.key.partition("/")[2] for row in alerts if row.rule == FLAPPING_RULE}
        told = {key for row in alerts for key in (row.key.partition("/")[2], *row.items)} - own
        for route in list(gapped):
            services = view.services.find_ids("route", route)
            if not services or not told.isdisjoint(services):
                self._failures.forget_gaps(route)
                del gapped[route]
        return frozenset(route for route, is_flapping in gapped.items() if is_flapping)
