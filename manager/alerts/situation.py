"""What the rules judge: the cluster's state, and the few facts that are not stored in it."""

from __future__ import annotations

from collections.abc import Mapping
from functools import cached_property
from typing import NamedTuple

from manager.alerts.health import Health, find_unhealthy, is_stopped_on_purpose
from manager.health.judge import select_failing_routes
from manager.store import View
from proto.ids import NodeID, ServiceID
from proto.monitoring.checks import Check
from proto.objects import Alert


class Checkup(NamedTuple):
    """The failures of `swarm doctor` that cut tasks off, and when they were found."""

    faults: tuple[Check, ...]
    at: float


class Facts(NamedTuple):
    """What the leader has observed.

    Attributes:
        voters: the managers with a vote.
        unreachable: those of them that it does not hear.
        locked: the managers that wait for the unlock key.
        advisories: by service name, the IDs of its critical vulnerabilities; None until known.
        silent: the unreachable managers that it does not even hear now and then.
        failing_routes: the routes on which most requests fail, with the time of the last failure.
        rejected_routes: by service, its routes that the proxies do not serve, with the reasons.
        flapping_routes: those that keep going down for short times.
        unanswered: the services whose version has failed requests, and never answered one.
        checkup: None until this leader has run one.
    """

    voters: frozenset[NodeID] = frozenset()
    unreachable: frozenset[NodeID] = frozenset()
    locked: frozenset[NodeID] = frozenset()
    advisories: Mapping[str, tuple[str, ...]] | None = None
    silent: frozenset[NodeID] = frozenset()
    failing_routes: Mapping[str, float] = {}
    rejected_routes: Mapping[ServiceID, Mapping[str, str]] = {}
    checkup: Checkup | None = None
    flapping_routes: frozenset[str] = frozenset()
    unanswered: frozenset[ServiceID] = frozenset()


class Situation:
    """The argument of a rule; `now` is in seconds since the epoch."""

    def __init__(self, view: View, facts: Facts, now: float) -> None:
        """Keep the parts."""
        self.view = view
        self.facts = facts
        self.now = now

    @cached_property
    def unhealthy(self) -> list[Health]:
        """The services that may have a problem."""
        return find_unhealthy(self.view)

    @cached_property
    def open_alerts(self) -> dict[str, Alert]:
        """The alerts that are not resolved, by their keys."""
        return {row.key: row for row in self.view.table(Alert) if not row.resolved_at}

    @cached_property
    def failing(self) -> dict[ServiceID, dict[str, float]]:
        """The failing routes by service."""
        view, found = self.view, dict[ServiceID, dict[str, float]]()
        rejected = {route for routes in self.facts.rejected_routes.values() for route in routes}
        for route, failed_at in select_failing_routes(view, self.facts.failing_routes).items():
            ids = [s.id for s in view.services.find("route", route) if not is_stopped_on_purpose(s)]
            if ids and route not in rejected:
                found.setdefault(min(ids), {})[route] = failed_at
        return found

    @cached_property
    def flapping(self) -> dict[ServiceID, list[str]]:
        """The routes that keep going down, by service."""
        found = dict[ServiceID, list[str]]()
        for route in sorted(self.facts.flapping_routes):
            services = self.view.services.find("route", route)
            if ids := [row.id for row in services if not is_stopped_on_purpose(row)]:
                found.setdefault(min(ids), []).append(route)
        return found

    @cached_property
    def down(self) -> frozenset[ServiceID]:
        """The services that fail their clients, whatever the reason."""
        ids = (row.service.id for row in self.unhealthy if row.is_down(self.now))
        return frozenset((*ids, *self.failing))
