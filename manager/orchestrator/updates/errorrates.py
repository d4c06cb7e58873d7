"""Decides whether the new version of a routed service fails its requests. Pure.

The new version is compared with the best of the service's other versions in the last minute, so an
update that is to fix a failing service is not held to a standard that the service did not meet.
"""

from __future__ import annotations

import math
from collections.abc import Iterable

from manager.health.probation import describe_unanswered
from manager.orchestrator.rollout import is_judged
from manager.proxy.reports import read_outcome
from proto.objects import Service, Task, UpdateState, UpdateStatus
from proto.routing.outcomes import FAILURES_MIN, Outcome
from proto.routing.routes import TIMEOUT_SECONDS_DEFAULT, read_routes
from proto.routing.traffic import KEPT_SECONDS, Traffic, TrafficLog
from proto.services.choices import MAX_ERROR_RISE, UPDATE_TIMEOUT
from proto.states import TaskState

ERRORS_MIN = FAILURES_MIN
_TIMEOUT_MARGIN_SECONDS = 30.0
DEVIATIONS_MIN = 2.0
"""By how many standard deviations the errors must exceed those that the allowed rate explains."""
BASELINE_REQUESTS_MIN = 20
"""An earlier version with fewer requests is no standard by itself."""


def _judged_status(service: Service) -> UpdateStatus | None:
    """Return the status of an update that a failure would stop."""
    status, config = service.update_status, service.spec.update
    if status is None or status.state is not UpdateState.UPDATING or status.failure:
        return None
    return None if config is not None and config.failure_action == "continue" else status


def fails_alone(service: Service, traffic: TrafficLog, now: float) -> bool:
    """Tell whether the new version has answered nothing, while the old one has failed nothing.

    Both get the same kinds of requests, so then no visitor or dependency is to blame.
    """
    seconds = now - read_outcome(traffic, service, now).first_failed_at
    versions = traffic.by_version(service.id, seconds, now).items()
    old = [sums for key, sums in versions if key not in {0, service.spec_version}]
    return sum(s.requests for s in old) >= ERRORS_MIN and not any(s.errors for s in old)


def error_rise(service: Service, traffic: TrafficLog, *, now: float, wall: float) -> str:
    """Return why the service's update has to fail; "" if it does not.

    Args:
        service: a service with routes.
        traffic: what the proxies have reported.
        now: the monotonic time.
        wall: the time in seconds since the epoch.
    """
    status = _judged_status(service)
    if status is None:
        return ""
    # After a resumption only the requests from then on count.
    since_start = traffic.by_version(service.id, wall - (status.started_at or 0.0), now)
    new = since_start.get(service.spec_version, Traffic())
    if not fails_alone(service, traffic, now):
        excused = min(read_outcome(traffic, service, now).excused, new.errors)
        new = Traffic(new.requests - excused, new.errors - excused)
    versions = traffic.by_version(service.id, KEPT_SECONDS, now)
    old = _baseline(
        [sums for key, sums in versions.items() if key not in {0, service.spec_version}]
    )
    allowed = min(old + MAX_ERROR_RISE.of(service.spec.labels), 1.0)
    deviation = math.sqrt(new.requests * allowed * (1 - allowed))
    if new.errors < ERRORS_MIN or new.errors <= new.requests * allowed + DEVIATIONS_MIN * deviation:
        return ""
    return (
        f"the error rate rose from {old:.0%} to {new.error_ratio:.0%}: the new "
        f"version failed {new.errors} of {new.requests} requests"
    )


def explain_silence(service: Service, outcome: Outcome) -> str:
    """Return why an update has to fail whose version has answered no request; else ""."""
    if _judged_status(service) is None or not is_judged(service):
        return ""
    if outcome.failed >= ERRORS_MIN:
        return describe_unanswered(outcome.failed)
    # By then the proxies would have timed a request out, had its client not left before.
    routes = read_routes(service.spec.labels)[0]
    timeouts = (route.options.timeout_seconds or TIMEOUT_SECONDS_DEFAULT for route in routes)
    seconds = max(timeouts, default=0.0) + _TIMEOUT_MARGIN_SECONDS
    seconds = min(seconds, UPDATE_TIMEOUT.of(service.spec.labels) or seconds)
    if outcome.waited_seconds < seconds:
        return ""
    return f"the new version has left its requests waiting for {seconds:g} s, and answered none"


def _baseline(versions: list[Traffic]) -> float:
    total = Traffic()
    for sums in versions:
        total = total.plus(sums)
    known = (sums for sums in versions if sums.requests >= BASELINE_REQUESTS_MIN)
    return min(sums.error_ratio for sums in (total, *known))


def closed_port(service: Service, tasks: Iterable[Task]) -> str:
    """Return why the update has to fail if a new task lacks a port that an old one has, else ""."""
    status = _judged_status(service)
    running = [task for task in tasks if task.status.state is TaskState.RUNNING]
    old = [task for task in running if task.spec_version != service.spec_version]
    if status is None or all(task.status.closed_ports for task in old):
        return ""
    for task in running:
        is_new = task.spec_version == service.spec_version
        ports = task.status.closed_ports
        if ports and is_new and task.created_at >= (status.started_at or 0.0):
            return (
                f"task {task.id} does not listen on routed port {min(ports)} at 0.0.0.0; if it "
                "only starts slowly, give it a health check with a start period"
            )
    return ""
